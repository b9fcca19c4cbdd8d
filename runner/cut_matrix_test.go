package runner_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/fleettest"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// cutKind is what happens at a step.
type cutKind string

const (
	cutShort cutKind = "link down for 5 s"
	cutLong  cutKind = "link down for good"
	dies     cutKind = "deployer killed"
)

// cutCell is one step and the result of an interruption there.
type cutCell struct {
	op    string
	kind  cutKind
	first tfhosts.Status // of the deploy that was cut
	whole string         // old or new: the system that the host had everywhere before the next run
	next  tfhosts.Status // of the next run
}

// TestSlowCutMatrix interrupts a deploy at each of its steps: it cuts the network for 5 s or for good, or
// kills the deployer. The host must then have either the old or the new system everywhere, without any
// help. The next run must bring it to the new system, with a true verdict. To kill a deployer, the test
// closes its connections and lets all its further steps fail.
func TestSlowCutMatrix(t *testing.T) {
	t.Parallel()
	const hosts = 10
	beds := newBeds(t, fleettest.Hosts(hosts)...)
	// An undisturbed deploy shows which steps there are.
	ops := cutOps(beds[0])
	if len(ops) < 12 {
		t.Fatalf("only these operations were seen: %v", ops)
	}
	var cells []cutCell
	for _, op := range ops {
		for _, kind := range []cutKind{cutShort, cutLong, dies} {
			cells = append(cells, cutCell{op: op, kind: kind})
		}
	}
	// t.Parallel would run only one test for each core, but the hosts mostly wait.
	var wg sync.WaitGroup
	for i, b := range beds {
		wg.Go(func() {
			for n := i; n < len(cells); n += hosts {
				cells[n].run(b, n)
			}
		})
	}
	wg.Wait()
	t.Logf("%-18s %-20s %-14s %-6s %s", "operation", "what happens", "verdict", "host", "next run")
	for _, c := range cells {
		t.Logf("%-18s %-20s %-14s %-6s %s", c.op, c.kind, c.first, c.whole, c.next)
	}
}

// newDeployer returns a runner with its own connections. Closing them is part of killing it.
func newDeployer(t testing.TB, fault func(string) error) (*runner.Runner, *remote.Pool) {
	t.Helper()
	pool := remote.NewPool(remote.Config{KnownHosts: t.TempDir() + "/known_hosts", DeadAfter: 3 * time.Second})
	return runner.New(runner.Config{Dial: pool.Dial, Fault: fault, RunID: "cut"}), pool
}

func cutSettings() tfhosts.NodeSettings {
	return tfhosts.NodeSettings{Limits: tfhosts.Limits{Connect: 4, Command: 12, Copy: 15, Activate: 20, Guard: 8}}
}

// cutOps returns the steps of a deploy on the host.
func cutOps(b *bed) []string {
	b.t.Helper()
	var ops []string
	r, pool := newDeployer(b.t, func(op string) error {
		if op != "build" && !slices.Contains(ops, op) {
			ops = append(ops, op)
		}
		return nil
	})
	defer pool.Close()
	c := b.closure(fleettest.ClosureSpec{Name: "seen", PayloadPaths: 1, PayloadBytes: 1000})
	if v := r.Deploy(b.t.Context(), runner.Request{Name: "prod.h1", Node: b.node(""), Built: c.Out}); v.Status != tfhosts.Deployed {
		b.t.Fatalf("verdict = %s", v)
	}
	return ops
}

var errKilled = errors.New("the deployer was killed")

// run interrupts a deploy of the host and fills in the results.
func (cell *cutCell) run(b *bed, n int) {
	t := b.t
	t.Helper()
	where := fmt.Sprintf("%s at %q", cell.kind, cell.op)
	old := b.system()
	c := b.closure(fleettest.ClosureSpec{Name: fmt.Sprintf("cut%d", n), PayloadPaths: 1, PayloadBytes: 1000})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()

	var once sync.Once
	var pool *remote.Pool
	var r *runner.Runner
	restored := make(chan error, 1)
	var killed atomic.Bool
	fault := func(at string) error {
		if killed.Load() {
			return errKilled
		}
		if at != cell.op {
			return nil
		}
		var err error
		once.Do(func() {
			switch cell.kind {
			case dies:
				killed.Store(true)
				_ = pool.Close()
				err = errKilled
			default:
				if cerr := b.host.Cut(ctx); cerr != nil {
					t.Errorf("%s: %v", where, cerr)
				}
				if cell.kind == cutShort {
					time.AfterFunc(5*time.Second, func() { restored <- b.host.Restore(ctx) })
				}
			}
		})
		return err
	}
	r, pool = newDeployer(t, fault)
	req := runner.Request{Name: "prod.h1", Node: b.node(""), Built: c.Out, Settings: cutSettings()}
	cell.first = r.Deploy(ctx, req).Status
	_ = pool.Close()
	if cell.kind == cutShort {
		if err := <-restored; err != nil {
			t.Errorf("%s: %v", where, err)
		}
	}

	// The host must recover without help. These commands do not need its network.
	if err := b.host.WaitForUnits(ctx, "tf-hosts-prod*"); err != nil {
		t.Errorf("%s: %v", where, err)
		return
	}
	now := b.system()
	switch {
	case now.Running == c.Out && now.Profile == c.Out && now.Default == c.Out:
		cell.whole = "new"
	case now.Running == old.Running && now.Profile == old.Profile && now.Default == old.Default:
		cell.whole = "old"
	default:
		cell.whole = "BROKEN"
		t.Errorf("%s: the host has a mix of systems: %+v, had %+v, wanted %s", where, now, old, c.Out)
	}
	if (cell.first == tfhosts.Deployed) != (cell.whole == "new") && (cell.first == tfhosts.Deployed || cell.first == tfhosts.RolledBack) {
		t.Errorf("%s: verdict %s, and the host is the %s system", where, cell.first, cell.whole)
	}

	if err := b.host.Restore(ctx); err != nil {
		t.Errorf("%s: %v", where, err)
	}
	again, againPool := newDeployer(t, nil)
	defer againPool.Close()
	req.Settings.Limits = tfhosts.Limits{Connect: 4} // the other limits are too short for a busy machine
	v := again.Deploy(ctx, req)
	for v.Status == tfhosts.Unreachable && ctx.Err() == nil { // the kernel has not seen yet that the link is back
		v = again.Deploy(ctx, req)
	}
	cell.next = v.Status
	want := tfhosts.Deployed
	if cell.whole == "new" {
		want = tfhosts.Unchanged
	}
	now = b.system()
	t.Logf("%s: %s, host %s, then %s", where, cell.first, cell.whole, cell.next)
	if v.Status != want || now.Running != c.Out || now.Profile != c.Out || now.Default != c.Out {
		t.Errorf("%s: the next run ends %s with %+v, want %s with %s", where, v, now, want, c.Out)
	}
}
