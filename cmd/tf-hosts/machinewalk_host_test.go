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

	"fediversity.eu/tf-hosts/internal/fleettest"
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
func TestImportedAndRenamedMachinesAreNotInstalled(t *testing.T) {
	t.Parallel()
	c := newCloudRig(t)
	c.add("old", cloudMachine{address: 11, image: "debian"})
	c.allowInstall("old")
	c.nodes["old"]["runner"] = map[string]any{"limits": map[string]any{"first_contact": 1}}
	c.setMishap("old", fleettest.Silent)
	c.want(tfhosts.ExitNodesFailed, "apply") // the machine stays new
	c.setMishap("old", fleettest.NoMishap)

	if err := c.cloud.Create(t.Context(), "by-hand", "imported", 12, "debian"); err != nil {
		t.Fatal(err)
	}
	c.remove("old")
	c.add("renamed", cloudMachine{address: 11, image: "debian"})
	imported := c.add("imported", cloudMachine{address: 12, image: "debian"})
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
	c.want(tfhosts.ExitNodesFailed, "apply", "-auto-approve", "--accept-machines")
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
	name    string      // of the node that is being added
	running *os.Process // nil after it was killed
	killed  []string
}

// walked reports whether the walk stops at an operation. TestSlowFaultWalk and the walks of the runner stop at the others. Of the
// steps that replace a file, it is enough to stop before and after the one that makes the new file visible.
func walked(op string) bool {
	if strings.HasSuffix(op, ".write") || strings.HasSuffix(op, ".sync") {
		return false
	}
	return slices.Contains([]string{"plan", "apply", "apply.done"}, op) ||
		slices.ContainsFunc([]string{"cloud", "machine", "contact", "install"}, func(word string) bool { return strings.Contains(op, word) })
}

func (w *machineWalk) at(op string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.running == nil || !walked(op) {
		return
	}
	progress := "no machine"
	switch entry := w.file().Get(w.name); {
	case entry.Get("host_key").Exists():
		progress = "pinned"
	case entry.Exists():
		progress = "in the file"
	case w.cloud.Machine(w.name) != nil:
		progress = "created"
	}
	if point := progress + ": " + op; !slices.Contains(w.killed, point) {
		w.killed = append(w.killed, point)
		if err := w.running.Signal(syscall.SIGKILL); err != nil {
			w.t.Error(err)
		}
		w.running = nil
	}
}

// apply runs one apply, and reports whether it was killed. Otherwise it must succeed.
func (w *machineWalk) apply(name string) (killed bool) {
	w.t.Helper()
	w.mu.Lock()
	cmd, stderr := w.start("apply")
	w.name, w.running = name, cmd.Process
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

// TestSlowMachineWalk kills an apply that creates, meets and installs a machine, and runs it again until it succeeds. A run that
// continues may skip some points, so the walk adds machines until one is finished without a kill.
func TestSlowMachineWalk(t *testing.T) {
	t.Parallel()
	w := &machineWalk{cloudRig: newCloudRig(t)}
	w.rig = w.asking(w.at).with(asksAll+"=1", "TF_RECLAIM_OWN_LOCK=1")
	w.cloud.OnCreate = func(string) { w.at("cloud.create") }
	once := map[string]int{}
	defer func() { t.Logf("%d machines, %d kills:\n%s", len(once), len(w.killed), strings.Join(w.killed, "\n")) }()
	for interrupted := true; interrupted; {
		name := fmt.Sprint("n", len(once))
		system := w.add(name, cloudMachine{address: 11 + len(once), image: "debian"})
		w.allowInstall(name)
		for interrupted = false; w.apply(name); {
			interrupted = true
		}
		once[name] = 1
		w.wantCreated(once)
		w.wantInFile(name)
		w.wantRuns(w.host(name), system, "1")
		w.wantErased(once)
	}
	w.want(0, "plan", "-detailed-exitcode")
	for _, part := range []string{"no machine: apply", "created: cloud", "created: machines", "in the file: contact", "pinned: install"} {
		if !slices.ContainsFunc(w.killed, func(point string) bool { return strings.HasPrefix(point, part) }) {
			t.Errorf("no kill at %q", part)
		}
	}
}
