package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func (c *cloudRig) allowInstall(name string) {
	c.nodes[name]["install"] = map[string]any{"command": fleettest.InstallCommand(filepath.Join(c.dir, "phases"))}
}

// wantErased requires how often the installer has erased the host of each node.
func (c *cloudRig) wantErased(want map[string]int) {
	c.t.Helper()
	got := map[string]int{}
	for line := range strings.Lines(readFile(c.t, filepath.Join(c.dir, "phases"))) {
		if name, erases := strings.CutSuffix(line, " disko\n"); erases {
			got[name]++
		}
	}
	if !maps.Equal(got, want) {
		c.t.Fatalf("erased hosts = %v, want %v", got, want)
	}
}

// Only a machine that we have created for a node is installed without --install.
// The host keys come from the output, because the age of a host alone would prevent its installation otherwise.
func TestSlowImportedAndRenamedMachinesAreNotInstalled(t *testing.T) {
	t.Parallel()
	c := newCloudRig(t)
	c.add("old", cloudMachine{address: 11, image: "debian", keyInOutput: true})
	c.allowInstall("old")
	c.nodes["old"]["runner"] = map[string]any{"limits": map[string]any{"first_contact": 1}}
	c.setMishap("old", fleettest.Silent)
	c.want(tfhosts.ExitNodesFailed, "apply") // the machine stays new
	c.setMishap("old", fleettest.NoMishap)

	if err := c.cloud.Create(t.Context(), "by-hand", "imported", 12, "debian"); err != nil {
		t.Fatal(err)
	}
	c.remove("old")
	c.add("renamed", cloudMachine{address: 11, image: "debian", keyInOutput: true})
	imported := c.add("imported", cloudMachine{address: 12, image: "debian", keyInOutput: true})
	created := c.add("created", cloudMachine{address: 13, image: "debian", keyInOutput: true})
	for name := range c.nodes {
		c.allowInstall(name)
	}
	c.writeFile("infra/more.tf", `moved {
  from = module.server["old"]
  to   = module.server["renamed"]
}
import {
  to = `+machineAddress("imported")+`
  id = "by-hand"
}
# A new resource that has the ID of an old machine, like the attachment of a volume.
resource "terraform_data" "attachment" {
  for_each = module.server
  input    = each.value.id
}
`)
	c.want(tfhosts.ExitNodesFailed, "apply", "-auto-approve", allowMachines)
	c.wantErased(map[string]int{"created": 1})
	c.wantVerdicts(map[string]tfhosts.Status{"created": tfhosts.Installed, "renamed": tfhosts.CheckRefused, "imported": tfhosts.CheckRefused})
	c.wantRuns(c.host("created"), created, "1")

	c.want(tfhosts.ExitNodesFailed, "apply", "--install", "imported")
	c.wantRuns(c.host("imported"), imported, "1")
	c.wantErased(map[string]int{"created": 1, "imported": 1})
	c.wantCreated(map[string]int{"old": 1, "imported": 1, "created": 1})
}

// machineWalk kills the program once at each point. A point is an operation together with how far the machine has come, because
// both rounds have operations of the same names.
type machineWalk struct {
	*cloudRig

	mu      sync.Mutex
	name    string          // of the node that gets a machine
	old     *fleettest.Host // the machine that it had before, or nil
	oldID   string
	running *os.Process // nil after it was killed
	killed  []string
}

// walk returns a walk that begins with the setup of the rig.
func (c *cloudRig) walk() *machineWalk {
	w := &machineWalk{cloudRig: c}
	c.rig = c.asking(w.at).with(asksAll+"=1", "TF_RECLAIM_OWN_LOCK=1")
	image, prepare := fleettest.FileSystem(c.t, "debian"), c.cloud.OnCreate
	c.cloud.OnCreate = func(name string) {
		if prepare != nil {
			prepare(name)
		}
		c.attach(name, "sda", image)
		w.at("cloud.create")
	}
	c.t.Cleanup(func() { c.t.Logf("%d kills:\n%s", len(w.killed), strings.Join(w.killed, "\n")) })
	return w
}

// walked reports whether the walk stops at an operation. TestSlowFaultWalk and the walks of the runner stop at the others. Of the
// steps that replace a file, it is enough to stop before and after the one that makes the new file visible.
func walked(op string) bool {
	if strings.HasSuffix(op, ".write") || strings.HasSuffix(op, ".sync") {
		return false
	}
	return slices.Contains([]string{"plan", "apply", "apply.done", "migrate.sent"}, op) ||
		slices.ContainsFunc([]string{"cloud", "machine", "contact", "install"}, func(word string) bool { return strings.Contains(op, word) })
}

func (w *machineWalk) at(op string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.running == nil || !walked(op) {
		return
	}
	var progress string
	switch entry, h := w.file().Get(w.name), w.cloud.Machine(w.name); {
	case h == nil || h == w.old:
		progress = "no machine"
	case entry.Get("id").Str == w.oldID || !entry.Exists():
		progress = "created"
	case !entry.Get("host_key").Exists():
		progress = "in the file"
	default:
		progress = "with its key"
	}
	if point := progress + ": " + op; !slices.Contains(w.killed, point) {
		w.killed = append(w.killed, point)
		if err := w.running.Signal(syscall.SIGKILL); err != nil {
			w.t.Error(err)
		}
		w.running = nil
	}
}

// run runs the program once, and reports whether it was killed. Otherwise it must succeed.
func (w *machineWalk) run(args []string) (killed bool) {
	w.t.Helper()
	w.mu.Lock()
	cmd, stderr := w.start(args...)
	w.running = cmd.Process
	w.mu.Unlock()
	_ = cmd.Wait() // the exit code is the result
	w.mu.Lock()
	defer w.mu.Unlock()
	killed, w.running = w.running == nil, nil
	if code := cmd.ProcessState.ExitCode(); !killed && code != 0 {
		w.t.Fatalf("exit %d:\n%s", code, stderr)
	}
	return killed
}

// finishMachine repeats a command until it succeeds, and reports whether it was ever killed. The node must then run its system
// on one more machine, which was erased once.
func (w *machineWalk) finishMachine(name string, system *fleettest.Closure, args ...string) (interrupted bool) {
	w.t.Helper()
	w.allowInstall(name)
	want := w.cloud.Created()
	want[name]++
	w.mu.Lock()
	w.name, w.old, w.oldID = name, w.cloud.Machine(name), w.file().Get(name+".id").Str
	w.mu.Unlock()
	for w.run(args) {
		interrupted = true
	}
	w.wantCreated(want)
	w.wantErased(want)
	w.wantInFile(name)
	w.wantRuns(w.host(name), system, "1")
	w.with("BOOTSTRAP=").want(0, "plan", "-detailed-exitcode")
	for _, point := range []string{"no machine: apply", "created: cloud.create", "created: machines.rename", "with its key: install.disko", "with its key: apply.done"} {
		if !slices.Contains(w.killed, point) {
			w.t.Errorf("no kill at %q", point)
		}
	}
	return interrupted
}

// TestSlowMachineWalk kills an apply that creates, meets and installs a machine, and runs it again until it succeeds.
func TestSlowMachineWalk(t *testing.T) {
	t.Parallel()
	due := rotation.Due([]string{"new machines", "replacement", "bootstrap"})
	run := func(name string, walk func(*testing.T)) {
		if slices.Contains(due, name) {
			t.Run(name, walk)
		}
	}
	run("new machines", func(t *testing.T) {
		t.Parallel()
		w := newCloudRig(t).walk()
		// A run that continues may skip some points, so add machines until one is finished without a kill.
		for i, interrupted := 0, true; interrupted; i++ {
			name := fmt.Sprint("n", i)
			interrupted = w.finishMachine(name, w.add(name, cloudMachine{address: 11 + i, image: "debian"}), "apply")
		}
	})
	run("replacement", func(t *testing.T) {
		t.Parallel()
		c := newCloudRig(t)
		system := c.add("a", cloudMachine{address: 11, image: "debian"})
		c.allowInstall("a")
		c.want(0, "apply")
		c.machines["a"].revision++
		c.writeGraph()
		c.walk().finishMachine("a", system, "apply", allowMachines)
	})
	run("bootstrap", func(t *testing.T) {
		t.Parallel()
		st := buildStage(t)
		c := newCloudRig(t)
		system := c.withStateServer(st, cloudMachine{address: 11, image: "debian", keyInOutput: true})
		c.environ = append(c.environ, "BOOTSTRAP=1")
		c.walk().finishMachine("state", system, "apply")
		c.wantNodes(c.servedState(), "state")
	})
}
