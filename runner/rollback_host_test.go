package runner_test

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// newDeployer returns a runner with its own connections. Closing them is part of killing it.
func newDeployer(t testing.TB, fault func(string) error) (*runner.Runner, *remote.Pool) {
	t.Helper()
	pool := remote.NewPool(remote.Config{KnownHosts: t.TempDir() + "/known_hosts", DeadAfter: 3 * time.Second})
	return runner.New(runner.Config{Dial: pool.Dial, Fault: fault, RunID: "cut"}), pool
}

var errKilled = errors.New("the deployer was killed")

// TestSlowRollbackKilled kills the deployer at each step of a rollback. The host must not change before the
// activation has begun, must have one of the two systems everywhere, and must go back if nobody confirms
// the rollback. The next deploy must report what it finds.
func TestSlowRollbackKilled(t *testing.T) {
	t.Parallel()
	quarters := rotation.Due([]int{0, 1, 2, 3}) // of the steps, each on its own host
	beds := newBeds(t, fleettest.Hosts(len(quarters))...)
	settings := tfhosts.NodeSettings{Limits: tfhosts.Limits{Connect: 4, Command: 12, Copy: 15, Activate: 20, Guard: 5}}
	settings.Health = []tfhosts.HealthCheck{{Name: "true", Command: []string{"true"}, When: tfhosts.HealthBoth}}
	one := beds[0].closure(fleettest.ClosureSpec{Name: "one", Bare: true})
	two := beds[0].closure(fleettest.ClosureSpec{Name: "two", Bare: true})
	request := func(b *bed, c *fleettest.Closure) runner.Request {
		return runner.Request{Name: "prod.h1", Node: b.node(""), Built: c.Out, Settings: settings}
	}
	deploy := func(b *bed, c *fleettest.Closure) tfhosts.Verdict {
		r, pool := newDeployer(t, nil)
		defer pool.Close()
		req := request(b, c)
		req.Settings.Limits = tfhosts.Limits{} // nothing disturbs this deploy, but a busy machine may need longer
		return r.Deploy(t.Context(), req)
	}
	var wg sync.WaitGroup
	for _, b := range beds {
		wg.Go(func() {
			for _, c := range []*fleettest.Closure{one, two} {
				if v := deploy(b, c); v.Status != tfhosts.Deployed {
					t.Errorf("%s: %s", b.host.Name, v)
				}
			}
		})
	}
	wg.Wait()

	// rollback kills the deployer at a step, unless the step is "".
	rollback := func(b *bed, at string) (v tfhosts.Verdict, ops []string) {
		var killed atomic.Bool
		var pool *remote.Pool
		var r *runner.Runner
		r, pool = newDeployer(t, func(op string) error {
			if op == at && killed.CompareAndSwap(false, true) {
				_ = pool.Close()
			}
			if killed.Load() {
				return errKilled
			}
			if !slices.Contains(ops, op) {
				ops = append(ops, op)
			}
			return nil
		})
		defer pool.Close()
		req := request(b, one)
		if at == "" {
			req.Settings.Limits = tfhosts.Limits{}
		}
		v = r.Rollback(t.Context(), req)
		return v, ops
	}
	v, ops := rollback(beds[0], "")
	if v.Status != tfhosts.Restored || v.OldPath != two.Out || v.NewPath != one.Out {
		t.Fatalf("an undisturbed rollback: %+v", v)
	}
	want := strings.Fields("connect observe root.link copy.verify copy.sync copy.check activate.start activate.wait units.watch activate.reconnect activate.confirm activate.result verify root.release health.after")
	if !slices.Equal(ops, want) {
		t.Errorf("operations = %v, want %v", ops, want)
	}
	if v := deploy(beds[0], two); v.Status != tfhosts.Deployed {
		t.Fatalf("deploying the newer system again: %s", v)
	}

	for i, b := range beds {
		wg.Go(func() {
			for n := quarters[i]; n < len(ops); n += 4 {
				op := ops[n]
				began := slices.Index(ops, "activate.start")
				v, _ := rollback(b, op)
				if !v.IsError() && n < slices.Index(ops, "root.release") { // the later steps only warn
					t.Errorf("killed at %s: %s", op, v)
				}
				if err := b.host.WaitForUnits(t.Context(), "tf-hosts-prod*"); err != nil {
					t.Error(err)
					return
				}
				s := b.system()
				whole := s.Running
				if s.Profile != whole || s.Default != whole || whole != one.Out && whole != two.Out || n < began && whole != two.Out {
					t.Errorf("killed at %s: the host has a mix of systems: %+v", op, s)
				}
				if expired := n > began && n <= slices.Index(ops, "activate.confirm"); expired {
					reported := b.shell("sed -n 's/^verdict //p' /nix/var/tf-hosts-run.*")
					if whole != two.Out || reported != "rolled_back no confirmation within 5 s" {
						t.Errorf("killed at %s: the host runs %s and says %q", op, whole, reported)
					}
				}
				b.waitUnread()
				next := deploy(b, two)
				status := tfhosts.Deployed
				if whole == two.Out {
					status = tfhosts.Unchanged
				}
				t.Logf("killed at %-18s %-14s host %s, then %s", op, v.Status, map[string]string{one.Out: "one", two.Out: "two"}[whole], next.Status)
				if next.OldPath != whole {
					t.Errorf("killed at %s: the next verdict says that %s ran, it was %s", op, next.OldPath, whole)
				}
				b.want(next, status, two.Out)
			}
		})
	}
	wg.Wait()
}
