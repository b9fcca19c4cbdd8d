package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"fediversity.eu/tf-hosts/bootstrap/deploy"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/survey"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// RunGroups is groups.Run, which this package cannot import.
var RunGroups func(context.Context, Config, []string, func(context.Context, Config) error) error

// all runs a verb on the named groups; nil is all of them.
func (r *rig) all(verb string, groups []string, args ...string) outcome {
	r.tb.Helper()
	v, ok := tfhosts.LookupVerb(verb)
	if !ok {
		r.tb.Fatalf("no verb %q", verb)
	}
	return r.runBy(v, args, func(ctx context.Context, cfg Config) error { return RunGroups(ctx, cfg, groups, Run) })
}

func (r *rig) wantAll(code int, verb string, args ...string) outcome {
	r.tb.Helper()
	out := r.all(verb, nil, args...)
	if out.code != code {
		r.tb.Fatalf("all %s %q: code %d (%v), want %d\n%s\n%s", verb, args, out.code, out.err, code, out.stdout, out.stderr)
	}
	return out
}

func (r *rig) wantGroup(code int, group, verb string, args ...string) outcome {
	r.tb.Helper()
	out := r.all(verb, []string{group}, args...)
	if out.code != code {
		r.tb.Fatalf("all --group %s %s %q: code %d (%v), want %d\n%s\n%s", group, verb, args, out.code, out.err, code, out.stdout, out.stderr)
	}
	return out
}

// newGroupRig has three groups of two nodes: g0 with app0 and app3, and so on.
func newGroupRig(tb testing.TB) *rig {
	tb.Helper()
	r := newRig(tb, 6)
	for i := range 6 {
		r.changeNode(fmt.Sprintf("prod.app%d", i), func(n *tfhosts.SetupNode) { n.Group = fmt.Sprintf("g%d", i%3) })
	}
	return r
}

func TestAllSharesOneLimit(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		args []string
		want int32
	}{{nil, 3}, {[]string{"-parallelism=1"}, 1}} {
		synctest.Test(t, func(t *testing.T) {
			var running atomic.Int32
			enough := make(chan struct{})
			setup := &tfhosts.Setup{Backend: tfhosts.HTTPBackend{Address: "http://h/s"}, Nodes: map[string]tfhosts.SetupNode{}}
			setup.Runner.Parallelism = 3
			for i := range 6 {
				setup.Nodes[fmt.Sprint("app", i)] = tfhosts.SetupNode{Group: fmt.Sprint("g", i%3)}
			}
			verb, _ := tfhosts.LookupVerb("apply")
			cfg := Config{
				Loaded: Loaded{
					Setup: setup,
					Driver: &modelHosts{
						deploy: func(_ context.Context, req runner.Request) tfhosts.Verdict {
							running.Add(1)
							<-enough
							return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
						},
					},
				},
				Request:     Request{Verb: verb, Args: row.args},
				Environment: Environment{StateDir: t.TempDir()},
			}
			cfg.Display = terminal.Tables{}
			done := make(chan error, 1)
			go func() {
				done <- RunGroups(t.Context(), cfg, nil, func(ctx context.Context, cfg Config) error {
					set := cfg.graphNodes(cfg.Setup)
					d := deploy.New(deploy.Config{
						Failures: cfg.Failures, Silence: survey.New(nil, nil).Silence,
						Runner: cfg.Driver, Nodes: set, Slots: cfg.DeploySlots, Copies: deploy.NewCopies(cfg.CopySlots), Report: &schedule.Report{},
						Built:     func(string) nix.BuildResult { return nix.BuildResult{} },
						Authorize: func(context.Context, *runner.Request) *tfhosts.Verdict { return nil },
					})
					names := tfhosts.SortedNames(set)
					tfhosts.Each(len(names), len(names), func(i int) { d.HandedOver(ctx, names[i], tfhosts.Node{Host: names[i]}) })
					return nil
				})
			}()
			synctest.Wait()
			if n := running.Load(); n != row.want {
				t.Errorf("%q: %d deploys run at once, want %d", row.args, n, row.want)
			}
			close(enough)
			if err := <-done; err != nil || running.Load() != 6 {
				t.Errorf("%q: %d deploys, %v; want 6", row.args, running.Load(), err)
			}
		})
	}
}

func TestSlowAddressIsUsedPlainOrByAll(t *testing.T) {
	t.Parallel()
	r := newGroupRig(t)
	inUse := func(plain, groups bool) {
		t.Helper()
		p, g, err := state.AddressesInUse(r.setup, r.stateDir())
		if p != plain || g != groups || err != nil {
			t.Errorf("AddressesInUse = %v, %v, %v, want %v, %v", p, g, err, plain, groups)
		}
	}
	r.want(0, "plan")
	r.wantAll(0, "plan")
	inUse(false, false)
	r.want(0, "apply")
	inUse(true, false)
	for _, verb := range []string{"apply", "plan", "state-list"} {
		if out := r.wantAll(tfhosts.ExitUsage, verb); len(out.deployed) != 0 || !strings.Contains(out.err.Error(), `without "all"`) {
			t.Errorf("all %s on a plain address: deployed %q, %v", verb, out.deployed, out.err)
		}
	}
	r.want(0, "destroy")
	r.wantAll(0, "apply")
	inUse(false, true)
	own, err := setup.ForGroup(r.setup, "g1")
	if err != nil {
		t.Fatal(err)
	}
	e, err := state.Examine(t.Context(), state.Config{Setup: own, StateDir: r.stateDir()})
	if err != nil || e.State == nil || e.State.Resources == 0 || e.Tried[0].Address != r.setup.Backend.Address+"-g1" {
		t.Errorf("Examine for g1 = %+v, %v, want its state", e, err)
	}
	if err := e.Close(); err != nil {
		t.Error(err)
	}
	var exit *tfhosts.ExitError
	if out := r.want(tfhosts.ExitUsage, "state-list"); !errors.As(out.err, &exit) || !strings.Contains(exit.Hint.String(), "tf-hosts all") {
		t.Errorf("%v; the hint does not name the verb all", out.err)
	}
	for _, verb := range []string{"apply", "plan"} {
		if out := r.want(tfhosts.ExitUsage, verb); len(out.deployed) != 0 || !strings.Contains(out.err.Error(), `"g0"`) {
			t.Errorf("%s on an address of all: deployed %q, %v", verb, out.deployed, out.err)
		}
	}
	// A group that was removed from the setup keeps its state, and the error names it.
	for name, n := range r.setup.Nodes {
		if n.Group == "g2" {
			delete(r.setup.Nodes, name)
		}
	}
	if out := r.wantAll(0, "plan", "-detailed-exitcode"); !out.says(`"g2"`) {
		t.Error("the group that left is not named")
	}
	r.wantAll(0, "destroy")
	r.want(tfhosts.ExitUsage, "apply")
}

func TestSlowAllInterruptReachesEveryGroup(t *testing.T) {
	t.Parallel()
	r := newGroupRig(t)
	var begun atomic.Int32
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		if begun.Add(1) == 3 { // the canary of each group
			r.interrupt()
		}
		<-ctx.Done()
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.NotStarted}
	}
	if out := r.all("apply", nil); out.code != tfhosts.ExitInterrupted {
		t.Errorf("code %d (%v), want 130", out.code, out.err)
	}
	// No lock is left, and the next run deploys the rest.
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
	}
	if out := r.wantAll(0, "apply"); len(out.deployed) != 6 {
		t.Errorf("the next run deployed %q", out.deployed)
	}
	// A deploy that waits for its turn is dropped, too.
	for name := range r.setup.Nodes {
		r.changeNode(name, func(n *tfhosts.SetupNode) { n.ConfigIdentity += "-2.drv" })
	}
	r.deploy = func(_ context.Context, req runner.Request) tfhosts.Verdict {
		r.interrupt()
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
	}
	if out := r.all("apply", nil, "-parallelism=1"); out.code != tfhosts.ExitInterrupted || len(out.deployed) != 1 {
		t.Errorf("with one slot: code %d (%v), deployed %q, want 130 and one", out.code, out.err, out.deployed)
	}
}

func TestSlowAllBootstrapAndDestroyOrder(t *testing.T) {
	t.Parallel()
	s := newSelfRig(t, 4)
	s.changeNode("prod.state", func(n *tfhosts.SetupNode) { n.Group = "core" })
	for i := range 4 {
		s.changeNode(fmt.Sprintf("prod.app%d", i), func(n *tfhosts.SetupNode) { n.Group = []string{"core", "edge", "web"}[i%3] })
	}
	s.wantAll(tfhosts.ExitUnreachable, "apply") // without BOOTSTRAP=1
	s.boot = true
	out := s.wantAll(0, "apply")
	s.boot = false
	if len(out.deployed) != 5 || out.deployed[0] != "prod.state" {
		t.Errorf("deployed %q, want the backend's node first and each once", out.deployed)
	}
	for _, e := range out.eventsOfTheRun {
		if e.Kind == tfhosts.EventPhase && e.Op == "cycle 1/2" && e.Group != "core" {
			t.Errorf("the group %q ran cycle 1", e.Group)
		}
	}
	if core, edge, web := span(out, "core"), span(out, "edge"), span(out, "web"); core.last > min(edge.first, web.first) {
		t.Errorf("events of core %v, edge %v, web %v, want core before the others", core, edge, web)
	}
	s.wantAll(0, "plan", "-detailed-exitcode")
	if out := s.wantAll(0, "apply"); len(out.deployed) != 0 {
		t.Errorf("steady: deployed %q", out.deployed)
	}

	out = s.wantAll(0, "destroy")
	if core, edge, web := span(out, "core"), span(out, "edge"), span(out, "web"); core.first < max(edge.last, web.last) {
		t.Errorf("events of core %v, edge %v, web %v, want core after the others", core, edge, web)
	}
	dir := func(group string) string {
		return workdir.Path(filepath.Join(s.dir, "work"), s.setup.Backend.Address+"-"+group)
	}
	for group, detached := range map[string]bool{"core": true, "edge": false, "web": false} {
		if _, err := os.Stat(filepath.Join(dir(group), "terraform.tfstate")); (err == nil) != detached {
			t.Errorf("local state of the group %q after the destroy: %v, want it: %v", group, err, detached)
		}
	}
}

type interval struct{ first, last int }

// span is where the events of a group are in a run, without the summary at the end.
func span(o outcome, group string) interval {
	at := interval{-1, -1}
	for i, e := range o.eventsOfTheRun {
		if e.Group != group || e.Op == "verdict" {
			continue
		}
		if at.first < 0 {
			at.first = i
		}
		at.last = i
	}
	return at
}

// A run without "all" has locked the address, and may take a long time.
func TestAllWaitsForAPlainRunUntilItIsInterrupted(t *testing.T) {
	t.Parallel()
	r := newGroupRig(t)
	unlock, err := workdir.Lock(t.Context(), r.workDir(), workdir.Options{Verb: "apply"})
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	r.onEvent = func(tfhosts.Event) { r.interrupt() } // the run waits for the lock
	out := r.all("apply", nil, "-lock-timeout=5s")
	if out.code != tfhosts.ExitLocked || !strings.Contains(out.err.Error(), "interrupted while waiting") {
		t.Errorf("code %d, %v; want %d, interrupted", out.code, out.err, tfhosts.ExitLocked)
	}
}
