package bootstrap

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"sync"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// walker has a fleet of model hosts, and records what happened on them.
type walker struct {
	*rig
	mu          sync.Mutex
	ops         []string
	running     map[string]string // node → what it runs
	activations map[string]int    // node and system → how often it was activated

	saved saved
}

// fleets lends the fleets on which the scenarios begin. It uses them again, because preparing one takes as long as a run.
type fleets struct {
	t    *testing.T // ends after the tests that borrow the fleets
	mu   sync.Mutex
	idle map[string][]*walker // by scenario
}

// lend returns a fleet for a scenario. Give it back if the test has not failed.
func (f *fleets) lend(t *testing.T, sc scenario) *walker {
	t.Helper()
	var w *walker
	f.mu.Lock()
	if idle := f.idle[sc.name]; len(idle) > 0 {
		w, f.idle[sc.name] = idle[len(idle)-1], idle[:len(idle)-1]
	}
	f.mu.Unlock()
	if w != nil {
		w.tb = t
		w.restore(t)
	} else {
		w = newWalker(f.t)
		w.tb = t
		sc.prepare(t, w)
		w.save(t, f.t.TempDir())
	}
	return w
}

func (f *fleets) giveBack(w *walker, sc scenario) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.idle[sc.name] = append(f.idle[sc.name], w)
}

// saved is a fleet as a scenario found it.
type saved struct {
	dir         string
	serves      bool
	running     map[string]string
	activations map[string]int
}

func (w *walker) save(t *testing.T, dir string) {
	t.Helper()
	conn, err := net.Dial("tcp", strings.TrimPrefix(w.host.URL(), "http://"))
	if err == nil {
		_ = conn.Close()
	}
	w.saved = saved{dir, err == nil, maps.Clone(w.running), maps.Clone(w.activations)}
	copyFiles(t, w.dir, dir)
}

func (w *walker) restore(t *testing.T) {
	t.Helper()
	w.host.Stop()
	if err := os.RemoveAll(w.dir); err != nil {
		t.Fatal(err)
	}
	copyFiles(t, w.saved.dir, w.dir)
	if w.saved.serves {
		w.host.Start()
	}
	w.running, w.activations = maps.Clone(w.saved.running), maps.Clone(w.saved.activations)
}

func copyFiles(t *testing.T, from, to string) {
	t.Helper()
	if out, err := exec.Command("cp", "-a", from+"/.", to).CombinedOutput(); err != nil {
		t.Fatalf("copying the files of a fleet: %v\n%s", err, out)
	}
}

func newWalker(t *testing.T) *walker {
	w := &walker{rig: newSelfRig(t, 2), running: map[string]string{}, activations: map[string]int{}}
	w.onOp = func(op string) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.ops = append(w.ops, op)
	}
	w.deploy = func(_ context.Context, req runner.Request) tfhosts.Verdict {
		w.mu.Lock()
		defer w.mu.Unlock()
		v := tfhosts.Verdict{Status: tfhosts.Unchanged}
		if system := req.Node.ConfigIdentity; w.running[req.Name] != system {
			v.Status = tfhosts.Deployed
			w.running[req.Name] = system
			w.activations[req.Name+" "+system]++
		}
		if req.Name == "prod.state" {
			w.host.Start()
		}
		return v
	}
	return w
}

// walk runs a verb in a process to its end.
func (w *walker) walk(t *testing.T, change func(*order)) (int, string) {
	t.Helper()
	return w.process(t, "", change)
}

// scenario is one command and the preparation for it.
type scenario struct {
	name    string
	prepare func(*testing.T, *walker)
	run     func(*order)
	// nodes is how many nodes the state must contain at the end.
	nodes int
	// detached: at the end, the state must be in the local file.
	detached bool
	// local: a restore must end with a local state.
	local bool
	// inStore: there is no state server.
	inStore bool
	// all lists prefixes of operations to stop at, even if an earlier scenario has stopped at them,
	// too.
	all []string
	// after has more commands to run.
	after func(*testing.T, *walker)
}

func scenarios() []scenario {
	bootstrapped := func(t *testing.T, w *walker) {
		t.Helper()
		if code, out := w.walk(t, func(o *order) { o.Verb, o.Bootstrap = "apply", true }); code != 0 {
			t.Fatalf("bootstrap: %d\n%s", code, out)
		}
	}
	// withServer deploys a fleet without a state server, and adds one to the setup.
	withServer := func(t *testing.T, w *walker) {
		t.Helper()
		addServer := w.withoutServer()
		if code, out := w.walk(t, func(o *order) { o.Verb = "apply" }); code != 0 {
			t.Fatalf("apply without a server: %d\n%s", code, out)
		}
		addServer()
	}
	moved := func(t *testing.T, w *walker) {
		t.Helper()
		l, err := state.ReadLedger(workdir.Path(w.stateDir(), w.setup.LocalAddress))
		if err != nil || l.MovedTo != w.setup.Backend.Address {
			t.Errorf("the old ledger is %+v, %v", l, err)
		}
	}
	return []scenario{
		{
			name: "bootstrap", nodes: 3, prepare: func(*testing.T, *walker) {},
			run: func(o *order) { o.Verb, o.Bootstrap = "apply", true },
		},
		{
			name: "apply", nodes: 3,
			prepare: func(t *testing.T, w *walker) {
				bootstrapped(t, w)
				w.changeNode("prod.app0", func(n *tfhosts.SetupNode) { n.ConfigIdentity = "/nix/store/new-app0.drv" })
			},
			run: func(o *order) { o.Verb = "apply" },
		},
		{
			name: "root module", nodes: 3, all: []string{"apply"},
			prepare: func(t *testing.T, w *walker) {
				bootstrapped(t, w)
				w.inProject("main.tf", `resource "terraform_data" "own" {}`)
			},
			run: func(o *order) { o.Verb = "apply" }, after: func(t *testing.T, w *walker) { w.wantProject(t, "main.tf") },
		},
		{
			name: "copy of a root module", nodes: 3,
			prepare: func(t *testing.T, w *walker) {
				bootstrapped(t, w)
				w.inProject("a.tofu", `circuit "a" { hosts = {} }`)
				w.inProject("main.tf", `output "own" { value = 1 }`)
			},
			run: func(o *order) { o.Verb = "apply" },
			after: func(t *testing.T, w *walker) {
				if !w.onBackend().Get("outputs.own").Exists() {
					t.Error("the copy lacks a file")
				}
			},
		},
		{
			name: "waves", nodes: 3,
			prepare: func(t *testing.T, w *walker) {
				bootstrapped(t, w)
				w.setup.Runner.Waves = [][]string{{"prod.app1"}}
				w.changeAll("new")
			},
			run: func(o *order) { o.Verb = "apply" },
		},
		{
			name: "migrate over a superseded copy", nodes: 3,
			prepare: func(t *testing.T, w *walker) {
				bootstrapped(t, w)
				if code, out := w.walk(t, func(o *order) { o.Verb = "destroy" }); code != 0 {
					t.Fatalf("destroy: %d\n%s", code, out)
				}
				w.mu.Lock()
				defer w.mu.Unlock()
				w.running, w.activations = map[string]string{}, map[string]int{}
			},
			run: func(o *order) { o.Verb, o.Bootstrap = "apply", true },
		},
		{
			name: "salvage", nodes: 3,
			prepare: func(t *testing.T, w *walker) {
				bootstrapped(t, w)
				// A run whose last state never arrived.
				state := []byte(w.onBackend().Raw)
				serial := gjson.GetBytes(state, "serial").Int()
				state = bytes.Replace(state, fmt.Appendf(nil, `"serial":%d`, serial), fmt.Appendf(nil, `"serial":%d`, serial+1), 1)
				dir := filepath.Join(w.workDir(), "runs", w.ledger(t).Run.RunID)
				if err := os.MkdirAll(dir, 0o700); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(filepath.Join(dir, workdir.ErroredState), state, 0o600); err != nil {
					t.Fatal(err)
				}
			},
			run: func(o *order) { o.Verb = "apply" },
		},
		{
			name: "restore", nodes: 3,
			prepare: func(t *testing.T, w *walker) {
				bootstrapped(t, w)
				w.loseStates(t)
			},
			run: func(o *order) { o.Verb = "state-restore" },
		},
		{
			name: "restore to the local state", nodes: 3, local: true,
			prepare: func(t *testing.T, w *walker) { bootstrapped(t, w); w.host.Stop() },
			run:     func(o *order) { o.Verb, o.RestoreLocal = "state-restore", true },
		},
		{
			name: "rollback", nodes: 3, prepare: bootstrapped,
			run: func(o *order) { o.Verb = "rollback" },
			after: func(t *testing.T, w *walker) {
				t.Helper()
				if got := w.running[rolledBack]; got != rolledBackTo {
					t.Errorf("%s runs %s", rolledBack, got)
				}
				code, out := w.walk(t, func(o *order) { o.Verb = "apply" })
				if want := rolledBackTo; code != 0 || w.running[rolledBack] != want {
					t.Errorf("the next apply: %d, %s runs %s, want %s\n%s", code, rolledBack, w.running[rolledBack], want, out)
				}
			},
		},
		{name: "reboot", nodes: 3, prepare: bootstrapped, run: func(o *order) { o.Verb = "reboot" }},
		{
			name: "no state server", nodes: 2, inStore: true, prepare: func(_ *testing.T, w *walker) { w.withoutServer() },
			run: func(o *order) { o.Verb = "apply" },
		},
		{
			name: "move to a server", nodes: 2, all: []string{"takeover", "migrate", "ledger"},
			prepare: func(t *testing.T, w *walker) {
				t.Helper()
				withServer(t, w)
				w.host.Start()
				backend := w.setup.Backend
				w.withoutServer()
				w.setup.Backend = backend
			},
			run: func(o *order) { o.Verb = "state-migrate" }, after: moved,
		},
		{
			name: "bootstrap with the state of this machine", nodes: 3, all: []string{"takeover"},
			prepare: withServer, run: func(o *order) { o.Verb, o.Bootstrap = "apply", true }, after: moved,
		},
		{
			name: "destroy", nodes: 0, detached: true, prepare: bootstrapped,
			run: func(o *order) { o.Verb = "destroy" },
		},
	}
}

// TestSlowFaultWalk stops tf-hosts at every named operation of bootstrap, apply, migration, salvage,
// restore and destroy: by SIGKILL, and by an error. The same command must then end with the same
// lineage and without a lock. No resource may be lost or duplicated, no system activated twice, and
// no file left over. With -v, it prints the table.
func TestSlowFaultWalk(t *testing.T) {
	if testing.Short() {
		t.Skip("takes minutes")
	}
	type point struct {
		scenario scenario
		op       string
	}
	all := fleets{t: t, idle: map[string][]*walker{}}
	seen := map[string]bool{}
	var points []point
	for _, sc := range scenarios() {
		w := all.lend(t, sc)
		w.mu.Lock()
		w.ops = nil
		w.mu.Unlock()
		if code, out := w.walk(t, sc.run); code != 0 {
			t.Fatalf("%s without a fault: %d\n%s", sc.name, code, out)
		}
		w.check(t, sc)
		for _, op := range w.ops {
			if own := sc.name + " " + op; !seen[op] || !seen[own] && slices.ContainsFunc(sc.all, func(prefix string) bool { return strings.HasPrefix(op, prefix) }) {
				seen[op], seen[own] = true, true
				points = append(points, point{sc, op})
			}
		}
		all.giveBack(w, sc)
	}
	if len(points) < 40 {
		t.Errorf("%d named operations, want at least 40", len(points))
	}
	var mu sync.Mutex
	var table []string
	t.Run("points", func(t *testing.T) {
		for i, p := range points {
			for j, fail := range []bool{false, true} {
				if !rotation.IsDue(i + 2*j) {
					continue
				}
				how := "SIGKILL"
				if fail {
					how = "error"
				}
				t.Run(fmt.Sprintf("%s/%s/%s", p.scenario.name, p.op, how), func(t *testing.T) {
					t.Parallel()
					w := all.lend(t, p.scenario)
					code, first := w.walk(t, func(o *order) { p.scenario.run(o); o.Op, o.Fail = p.op, fail })
					if !fail && code != -1 {
						t.Fatalf("not killed: code %d\n%s", code, first)
					}
					again, out := w.walk(t, func(o *order) { p.scenario.run(o); o.Reclaim = true })
					if again != 0 {
						t.Fatalf("the same command again: %d\n%s\nthe first run, code %d:\n%s", again, out, code, first)
					}
					w.check(t, p.scenario)
					if p.scenario.after != nil {
						p.scenario.after(t, w)
					}
					if t.Failed() {
						t.Fatalf("first run, code %d:\n%s\nsecond run:\n%s", code, first, out)
					}
					all.giveBack(w, p.scenario)
					mu.Lock()
					defer mu.Unlock()
					table = append(table, fmt.Sprintf("%-32s %-20s %-8s %4d -> %d", p.scenario.name, p.op, how, code, again))
				})
			}
		}
	})
	sort.Strings(table)
	t.Logf("%d operations:\n%s", len(points), strings.Join(table, "\n"))
}

// check requires a fleet that shows no trace of the interruption.
func (w *walker) check(t *testing.T, sc scenario) {
	t.Helper()
	var stored gjson.Result
	if sc.detached || sc.local {
		b, err := os.ReadFile(filepath.Join(w.workDir(), "terraform.tfstate"))
		if err != nil {
			t.Fatal(err)
		}
		stored = gjson.ParseBytes(b)
	} else if sc.inStore {
		var lock store.Lock
		if stored, lock = w.localStore(t); lock.Holder != nil {
			t.Errorf("the lock is held by %q", lock.Holder.ID)
		}
	} else {
		stored = w.onBackend()
		if w.has("terraform.tfstate") {
			t.Error("a local state is left over")
		}
	}
	instances := stored.Get(`resources.#(name=="nixos").instances`).Array()
	names := map[string]bool{}
	for _, i := range instances {
		names[i.Get("index_key").Str] = true
		if i.Get("status").Str == "tainted" {
			t.Errorf("%s is tainted", i.Get("index_key").Str)
		}
	}
	if len(instances) != sc.nodes || len(names) != sc.nodes {
		t.Errorf("the state contains %d instances of %d nodes, want %d", len(instances), len(names), sc.nodes)
	}
	for what, n := range w.activations {
		if n != 1 {
			t.Errorf("%s was activated %d times", what, n)
		}
	}
	lineages := map[string]bool{stored.Get("lineage").Str: true}
	files, err := filepath.Glob(filepath.Join(w.workDir(), "journal", "*.tfstate"))
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range append(files, filepath.Join(w.workDir(), "ledger.json"), filepath.Join(w.workDir(), "terraform.tfstate.migrated")) {
		b, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		lineage := gjson.GetBytes(b, "lineage").Str + gjson.GetBytes(b, "state.lineage").Str
		if lineage != "" {
			lineages[lineage] = true
		}
	}
	if len(lineages) != 1 {
		t.Errorf("%d lineages: %v", len(lineages), lineages)
	}
	if !sc.local && !sc.inStore {
		if id := w.lockHolder(t); id != "" {
			t.Errorf("the lock is held by %q", id)
		}
	}
	if left := w.waiting(t); len(left) > 0 {
		t.Errorf("not stored: %q", left)
	}
	err = filepath.WalkDir(w.workDir(), func(path string, d os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := d.Name()
		if d.IsDir() && (name == "runs" || name == "states") {
			return filepath.SkipDir
		}
		if strings.HasSuffix(name, ".lock.json") || strings.HasPrefix(name, ".tmp-") || strings.HasPrefix(name, ".") && strings.Contains(name, "tfstate") {
			t.Errorf("left over: %s", path)
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}
