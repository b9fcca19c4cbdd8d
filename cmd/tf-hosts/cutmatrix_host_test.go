package main

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os/exec"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// cutKind is what happens to an apply at an operation.
type cutKind string

const (
	dies     cutKind = "program and tofu killed"
	cutShort cutKind = "link down for 5 s"
	cutLong  cutKind = "link down for good"
	fails    cutKind = "the operation fails"
)

// cutOps are the operations of a deploy with a health check.
var cutOps = []string{
	"connect", "root.link", "copy.verify", "space.check", "copy", "observe", "health.before", "copy.sync", "copy.check", "activate.start",
	"activate.wait", "units.watch", "activate.reconnect", "health.after", "activate.confirm", "activate.result", "verify", "root.release",
}

// cutCell describes an apply to which something happened at an operation.
type cutCell struct {
	op    string
	kind  cutKind
	code  int            // exit code of that apply; -1 means killed
	first tfhosts.Status // its verdict
	whole string         // old or new: what the host had afterwards, without any help
	next  tfhosts.Status // of the next apply; empty if it had nothing to do
}

func (c cutCell) String() string { return fmt.Sprintf("%s at %q", c.kind, c.op) }

// TestSlowApplyCutMatrix disturbs a redeploy at each of its operations. It kills the program and its tofu, cuts the
// network for 5 s or for good, or lets the operation fail. The host must then have either the old or the new system
// everywhere, without any help. The next apply must end with a correct verdict, and the host, the state and the setup must
// then agree. With -v, it prints the table.
func TestSlowApplyCutMatrix(t *testing.T) {
	t.Parallel()
	cuts := make(chan cutCell, 3*len(cutOps))
	for i, op := range slices.Backward(cutOps) { // the long waits first
		for j, kind := range []cutKind{dies, cutShort, cutLong} {
			if rotation.IsDue(i + j) {
				cuts <- cutCell{op: op, kind: kind}
			}
		}
	}
	close(cuts)
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1 + len(cuts)/8)})
	show := func(c cutCell) {
		t.Logf("%-18s %-24s exit %2d %-14s host %s, next apply: %s", c.op, c.kind, c.code, c.first, c.whole, cmp.Or(c.next, "-"))
	}
	// The hosts mostly wait, and t.Parallel would run only one test for each core.
	var wg sync.WaitGroup
	for i, h := range fleet.Hosts {
		wg.Go(func() {
			r := newCutRig(t, fleet, h)
			if seen := r.first(); !slices.Equal(seen, cutOps) {
				t.Errorf("operations of a deploy = %q, want %q: the matrix needs its row", seen, cutOps)
				return
			}
			if i == 0 { // each failed apply starts with what the last one has left
				var c cutCell
				for j, op := range cutOps {
					if rotation.IsDue(j + 3) {
						c = r.disturb(cutCell{op: op, kind: fails})
						show(c)
					}
				}
				r.applyAgain(c)
			}
			for c := range cuts {
				show(r.applyAgain(r.disturb(c)))
			}
		})
	}
	wg.Wait()
}

// cutRig is a deployer whose graph has one node.
type cutRig struct {
	*rig
	host     *fleettest.Host
	wanted   *fleettest.Closure
	versions int
}

const cutNode = "prod.app1"

func newCutRig(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) *cutRig {
	t.Helper()
	r := &cutRig{rig: newRig(t, fleet), host: h}
	r.onHost(cutNode, h)
	r.nodes[cutNode]["ssh_opts"] = []string{"ConnectTimeout=2", "ServerAliveInterval=1"}
	r.runner["health"] = []map[string]any{{"name": "true", "command": []string{"true"}, "when": tfhosts.HealthBoth, "retries": 0}}
	return r
}

// change gives the node a system that its host does not have.
func (r *cutRig) change() {
	r.t.Helper()
	r.versions++
	r.wanted = r.system(cutNode, fleettest.ClosureSpec{Version: fmt.Sprint(r.versions), Bare: true})
	if err := r.wanted.Build(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
	r.nodes[cutNode]["nixos_conf"] = r.wanted.Out
}

// first deploys a first system, and returns the operations of that deploy, each once.
func (r *cutRig) first() []string {
	r.t.Helper()
	var ops []string
	var mu sync.Mutex
	r.change()
	r.asking(func(op string) {
		mu.Lock()
		defer mu.Unlock()
		if op != "build" && !slices.Contains(ops, op) {
			ops = append(ops, op)
		}
	}).want(0, "apply")
	r.wantVerdicts(deployed(cutNode))
	return ops
}

// disturb redeploys the node while something happens at the operation. It returns the cell with the results.
func (r *cutRig) disturb(c cutCell) cutCell {
	t := r.t
	t.Helper()
	op, kind, where := c.op, c.kind, c.String()
	old := r.now(where)
	r.change()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	var cmd *exec.Cmd
	var stderr *watched
	started := make(chan struct{})
	restored := make(chan error, 1)
	var mu sync.Mutex
	happened := false
	asked := r.asking(func(at string) {
		<-started
		mu.Lock()
		defer mu.Unlock()
		if at == op && kind == fails {
			happened = true
			panic(http.ErrAbortHandler) // without an answer, the operation fails
		}
		if at != op || happened {
			return
		}
		happened = true
		if kind == dies {
			for _, pid := range append(tofusIn(r.folder()), cmd.Process.Pid) {
				_ = syscall.Kill(pid, syscall.SIGKILL) // the exit code says it
			}
			return
		}
		if err := r.host.Cut(ctx); err != nil {
			t.Errorf("%s: %v", where, err)
		}
		if kind == cutShort {
			time.AfterFunc(5*time.Second, func() { restored <- r.host.Restore(ctx) })
		}
	})
	confirmed := slices.Index(cutOps, op) > slices.Index(cutOps, "activate.confirm")
	switch {
	case kind != fails:
		r.runner["limits"] = map[string]any{"connect": 4, "command": 12, "copy": 15, "activate": 20, "guard": 8}
	case confirmed: // a confirmation may take long on a busy machine
		r.runner["limits"] = map[string]any{}
	default: // the host waits for a confirmation that never comes
		r.runner["limits"] = map[string]any{"guard": 5}
	}
	cmd, stderr = asked.start("apply")
	r.runner["limits"] = map[string]any{"connect": 4} // the others are too short for an apply on a busy machine
	close(started)
	_ = cmd.Wait() // the exit code says it
	c.code = cmd.ProcessState.ExitCode()
	if !happened {
		t.Errorf("%s: the operation never came:\n%s", where, stderr)
	}
	switch kind {
	case dies:
		if c.code != -1 {
			t.Errorf("%s: exit %d, want it killed\n%s", where, c.code, stderr)
		}
		eventually(t, time.Minute, "the end of tofu", func() bool {
			left := tofusIn(r.folder()) // during a copy that runs ahead, it may have begun only just before the kill
			for _, pid := range left {
				_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended
			}
			return len(left) == 0
		})
		c.first = "-"
	default:
		c.first = r.verdict(where)
		want := tfhosts.ExitNodesFailed
		if c.first == tfhosts.Deployed {
			want = 0
		}
		if c.code != want {
			t.Errorf("%s: exit %d with the verdict %s, want %d\n%s", where, c.code, c.first, want, stderr)
		}
	}
	if kind == cutShort {
		if err := <-restored; err != nil {
			t.Errorf("%s: %v", where, err)
		}
	}

	// The host must recover without help. These commands do not need its network.
	if err := r.host.WaitForUnits(ctx, "tf-hosts-prod*"); err != nil {
		t.Errorf("%s: %v", where, err)
		return c
	}
	now := r.now(where)
	switch {
	case now.Running == r.wanted.Out && now.Profile == r.wanted.Out && now.Default == r.wanted.Out:
		c.whole = "new"
	case now == old:
		c.whole = "old"
	default:
		c.whole = "BROKEN"
		t.Errorf("%s: the host runs parts of two systems: %+v, was %+v, wanted %s", where, now, old, r.wanted.Out)
	}
	if c.first == tfhosts.Deployed && c.whole != "new" || c.first == tfhosts.RolledBack && c.whole != "old" {
		t.Errorf("%s: verdict %s, and the host is the %s system", where, c.first, c.whole)
	}
	if kind == fails && (confirmed != (c.whole == "new") || c.code == 0 && op != "root.release") {
		t.Errorf("%s: exit %d, and the host is the %s system", where, c.code, c.whole)
	}
	if err := r.host.Restore(ctx); err != nil {
		t.Errorf("%s: %v", where, err)
	}
	return c
}

// applyAgain runs the apply after a disturbed one. It returns the cell with its verdict.
func (r *cutRig) applyAgain(c cutCell) cutCell {
	t := r.t
	t.Helper()
	where := c.String()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	// The killed run left its own lock.
	again := r.with("TF_RECLAIM_OWN_LOCK=1")
	res := again.tfHosts("apply")
	for res.code == tfhosts.ExitNodesFailed && r.verdict(where) == tfhosts.Unreachable && ctx.Err() == nil { // the kernel has not seen yet that the link is back
		res = again.tfHosts("apply")
	}
	c.next = r.verdict(where)
	want := tfhosts.Deployed
	switch {
	case c.code == 0:
		want = ""
	case c.whole == "new":
		want = tfhosts.Unchanged
	}
	if res.code != 0 || c.next != want {
		t.Errorf("%s: exit %d, and the next apply ends with exit %d and the verdict %q, want 0 and %q\n%s", where, c.code, res.code, c.next, want, res.stderr)
	}
	r.wantSame(where)
	if c.next != "" { // otherwise the apply itself had an empty plan
		if res := r.tfHosts("plan", "--", "-detailed-exitcode"); res.code != 0 {
			t.Errorf("%s: plan after all: exit %d, want 0\n%s", where, res.code, res.stderr)
		}
	}
	return c
}

// now returns the systems of the host.
func (r *cutRig) now(where string) fleettest.System {
	r.t.Helper()
	s, err := r.host.System(r.t.Context())
	if err != nil {
		r.t.Fatalf("%s: %v", where, err)
	}
	return s
}

// verdict returns the verdict of the node in the last run. It is empty if that run had nothing to
// do.
func (r *cutRig) verdict(where string) tfhosts.Status {
	r.t.Helper()
	rec := r.record()
	n, ok := rec.Nodes[cutNode]
	if !ok {
		r.t.Fatalf("%s: verdict.json does not have the node", where)
	}
	if n.Run != rec.Run {
		return ""
	}
	return n.Status
}

// wantSame requires that the host, the state and the setup agree.
func (r *cutRig) wantSame(where string) {
	r.t.Helper()
	now := r.now(where)
	if now.Running != r.wanted.Out || now.Profile != r.wanted.Out || now.Default != r.wanted.Out {
		r.t.Errorf("%s: the host has %+v, want %s everywhere", where, now, r.wanted.Out)
	}
	state := r.backendState()
	if got := stateNodes(state); len(got) != 1 || got[0] != cutNode {
		r.t.Errorf("%s: nodes in the state = %q, want %s, not tainted", where, got, cutNode)
	}
	triggers := state.Get(`resources.#(name=="nixos").instances.0.attributes.triggers_replace.value`)
	if got := triggers.Get("2").Str; got != now.Running {
		r.t.Errorf("%s: the state has %s, and the host runs %s", where, triggers, now.Running)
	}
}
