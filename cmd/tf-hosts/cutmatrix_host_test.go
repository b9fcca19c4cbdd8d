package main

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// cutKind is what happens to an apply at an operation.
type cutKind string

const (
	dies     cutKind = "program and tofu killed"
	cutShort cutKind = "link down for 5 s"
	cutLong  cutKind = "link down for good"
)

// cutCell describes an apply to which something happened at an operation.
type cutCell struct {
	op    string
	kind  cutKind
	code  int            // exit code of that apply; -1 means killed
	first tfhosts.Status // its verdict
	whole string         // old or new: what the host had afterwards, without any help
	next  tfhosts.Status // of the next apply; empty if it had nothing to do
}

// TestSlowApplyCutMatrix is TestSlowCutMatrix of package runner with the whole program, a state server and
// a real OpenTofu. At each operation of a redeploy, it kills the program and its tofu, or cuts the
// network for 5 s or for good. The next apply must end with a correct verdict, and the host, the
// state and the setup must then agree. With -v, it prints the table.
func TestSlowApplyCutMatrix(t *testing.T) {
	t.Parallel()
	ops := []string{
		"connect", "observe", "root.link", "copy.verify", "space.check", "copy", "copy.sync", "copy.check", "activate.start",
		"activate.wait", "activate.reconnect", "activate.confirm", "activate.result", "verify", "root.release",
	}
	kinds := []cutKind{dies, cutShort, cutLong}
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(len(ops))})
	cells := make([][]cutCell, len(ops))
	// The hosts mostly wait, and t.Parallel would run only one test for each core.
	var wg sync.WaitGroup
	for i, op := range ops {
		wg.Go(func() {
			r := newCutRig(t, fleet, fleet.Hosts[i])
			if seen := r.first(); !slices.Equal(seen, ops) {
				t.Errorf("operations of a deploy = %q, want %q: the matrix needs its row", seen, ops)
				return
			}
			for n, kind := range kinds {
				cells[i] = append(cells[i], r.cell(n+2, op, kind))
			}
		})
	}
	wg.Wait()
	t.Logf("%-18s %-24s %4s %-14s %-6s %s", "operation", "what happens", "exit", "verdict", "host", "next apply")
	for _, row := range cells {
		for _, c := range row {
			next := string(c.next)
			if next == "" {
				next = "nothing to do"
			}
			t.Logf("%-18s %-24s %4d %-14s %-6s %s", c.op, c.kind, c.code, c.first, c.whole, next)
		}
	}
}

// cutRig is a deployer whose graph has one node.
type cutRig struct {
	*rig
	host   *fleettest.Host
	wanted *fleettest.Closure
}

const cutNode = "prod.app1"

func newCutRig(t *testing.T, fleet *fleettest.Fleet, h *fleettest.Host) *cutRig {
	t.Helper()
	r := &cutRig{rig: newRig(t, fleet), host: h}
	r.onHost(cutNode, h)
	r.nodes[cutNode]["ssh_opts"] = []string{"ConnectTimeout=2", "ServerAliveInterval=1"}
	return r
}

// version changes the system of the node.
func (r *cutRig) version(n int) {
	r.t.Helper()
	// The system needs some data, so that the copy takes time.
	r.wanted = r.system(cutNode, fleettest.ClosureSpec{
		Version: fmt.Sprintf("%d-%s", n, strings.ReplaceAll(r.host.Addr(), ".", "-")), Marker: fmt.Sprint(n), PayloadPaths: 1, PayloadBytes: 1000,
	})
	if err := r.wanted.Build(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
	r.nodes[cutNode]["nixos_conf"] = r.wanted.Out
}

// first deploys version 1, and returns the operations of that deploy, each once.
func (r *cutRig) first() []string {
	r.t.Helper()
	var ops []string
	var mu sync.Mutex
	r.version(1)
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

// cell redeploys the node while something happens at the operation.
func (r *cutRig) cell(version int, op string, kind cutKind) cutCell {
	t := r.t
	t.Helper()
	c := cutCell{op: op, kind: kind}
	where := fmt.Sprintf("%s at %q", kind, op)
	old := r.now(where)
	r.version(version)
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
	r.runner["limits"] = map[string]any{"connect": 4, "command": 12, "copy": 15, "activate": 20, "guard": 8}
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
		eventually(t, time.Minute, "the end of tofu", func() bool { return len(tofusIn(r.folder())) == 0 })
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
	if err := r.host.Restore(ctx); err != nil {
		t.Errorf("%s: %v", where, err)
	}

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
