package bootstrap

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

const app2 = "prod.app2"

// rebootHosts are model hosts that can need a reboot.
type rebootHosts struct {
	r *rig
	// needs are the hosts with a new kernel, and ends has the results of reboots that fail.
	needs []string
	ends  map[string]tfhosts.Status
	// on is --on, and during is called in each reboot.
	on     []string
	during func()

	mu sync.Mutex
	// rebooted are the hosts that the last run has tried to reboot, in order. Those of deploys begin with "+".
	rebooted []string
}

func withReboots(r *rig) *rebootHosts {
	b, deploy := &rebootHosts{r: r, during: func() {}}, r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		b.mu.Lock()
		defer b.mu.Unlock()
		if req.Settings.Reboot {
			b.rebooted = append(b.rebooted, "+"+req.Name)
		}
		return deploy(ctx, req)
	}
	r.configure = func(cfg *Config) {
		b.rebooted, cfg.On = nil, b.on
		m := cfg.Driver.(*modelHosts)
		m.observe = func(req runner.Request) tfhosts.Observed {
			seen := tfhosts.Observed{Node: req.Name, Running: r.setup.Nodes[req.Name].ConfigIdentity + "-out"}
			if b.ends[req.Name] == tfhosts.Unreachable {
				return tfhosts.Observed{Node: req.Name, Status: tfhosts.Unreachable}
			} else if slices.Contains(b.needs, req.Name) {
				seen.RebootFor = []string{"kernel"}
			}
			return seen
		}
		m.reboot = func(req runner.Request) tfhosts.Verdict {
			if !b.mu.TryLock() {
				r.tb.Errorf("%s reboots together with another host", req.Name)
				b.mu.Lock()
			}
			defer b.mu.Unlock()
			b.during()
			b.rebooted = append(b.rebooted, req.Name)
			v := tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed, OldPath: "/nix/store/old"}
			if end, fails := b.ends[req.Name]; fails {
				v.Status = end
			}
			if v.Status == tfhosts.Unreachable {
				v.OldPath = ""
			}
			return v
		}
	}
	return b
}

// want runs a verb, and compares the hosts that it has tried to reboot.
func (b *rebootHosts) want(rebooted []string, code int, verb string, args ...string) outcome {
	b.r.tb.Helper()
	v, ok := tfhosts.LookupVerb(verb)
	if !ok {
		v = VerbReboot()
	}
	o := b.r.runBy(v, args, Run)
	if diff := cmp.Diff(rebooted, b.rebooted); diff != "" || o.code != code {
		b.r.tb.Fatalf("%s %q: code %d (%v), want %d; reboots (-want +got):\n%s\n%s", verb, args, o.code, o.err, code, diff, tail(o.stderr))
	}
	return o
}

func (b *rebootHosts) allow(always, ifNeeded bool) {
	for name := range b.r.setup.Nodes {
		b.r.changeNode(name, func(n *tfhosts.SetupNode) { n.Runner.Reboot, n.Runner.RebootIfNeeded = always, &ifNeeded })
	}
}

func (b *rebootHosts) wantTainted(want ...string) {
	b.r.tb.Helper()
	stored, err := state.Nodes(b.r.state(b.r.tb))
	got := slices.DeleteFunc(tfhosts.SortedNames(stored), func(name string) bool { return !stored[name].Tainted })
	if err != nil || !slices.Equal(got, want) {
		b.r.tb.Fatalf("tainted: %q, want %q (%v)", got, want, err)
	}
}

func TestRebootStopsAtTheFirstFailure(t *testing.T) {
	t.Parallel()
	r := newRig(t, 3)
	b := withReboots(r)
	r.want(0, "apply")
	b.want(nil, 0, "reboot")

	b.needs, r.ask = []string{app0, app2}, func(string) (bool, error) { return false, nil }
	if o := b.want(nil, tfhosts.ExitFailed, "reboot"); !strings.Contains(o.stderr, "kernel") {
		t.Errorf("the question comes without the reasons:\n%s", o.stderr)
	}
	r.ask, b.during = nil, func() {
		if r.lockHolder(t) == "" {
			t.Error("a host reboots without the lock of the state")
		}
	}
	b.want([]string{app0, app2}, 0, "reboot")
	r.setup.Runner.Waves = [][]string{{app2}}
	b.ends, b.during = nil, func() { r.interrupt() }
	b.want([]string{app2}, tfhosts.ExitInterrupted, "reboot")
	r.whole(t)

	b.ends, b.during = map[string]tfhosts.Status{app2: tfhosts.RolledBack}, func() {}
	r.fault = func(op string) error {
		return map[string]error{"job.taint": errors.New("the test fails this operation")}[op]
	}
	if o := r.runBy(VerbReboot(), nil, Run); o.code == 0 || !strings.Contains(o.err.Error(), "the test fails") {
		t.Errorf("without the taint: code %d, %v", o.code, o.err)
	}
	r.fault = nil
	b.want([]string{app2}, tfhosts.ExitNodesFailed, "reboot")
	if got := r.record().NotBegun; !slices.Equal(got, []string{app0}) {
		t.Errorf("not begun: %q", got)
	}
	b.wantTainted(app2)
	r.onMachine("colleague").want(tfhosts.ExitChanges, "plan", "-detailed-exitcode")
}

func TestSlowApplyRebootsUnchangedNodes(t *testing.T) {
	t.Parallel()
	r := newRig(t, 3)
	b := withReboots(r)
	r.want(0, "apply")
	b.needs = []string{app1}
	b.want(nil, 0, "apply")

	b.allow(false, true)
	b.want(nil, tfhosts.ExitChanges, "plan", "-detailed-exitcode")
	b.want(nil, 0, "apply", "-refresh-only")
	b.want([]string{app1}, 0, "apply", "-refresh=false")

	b.allow(true, false)
	r.change()
	b.ends, r.setup.Runner.Waves = nil, [][]string{{app2}}
	b.want([]string{app2, "+" + app0, app1}, 0, "apply")
	r.change()
	b.ends = map[string]tfhosts.Status{app2: tfhosts.RolledBack}
	b.want([]string{app2}, tfhosts.ExitNodesFailed, "apply")
	b.wantTainted(app2)
}

func TestSlowSavedPlanHasItsReboots(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.environ = []string{encryption(rightPassphrase)}
	b := withReboots(r)
	r.want(0, "apply")
	b.allow(false, true)
	b.needs = []string{app1}
	b.want(nil, 0, "plan", "-out=saved")
	b.needs = []string{app0, app1}
	b.want(nil, tfhosts.ExitFailed, "apply", "saved")

	b.allow(false, false) // the flag was given only to the plan
	b.ends = map[string]tfhosts.Status{app1: tfhosts.RolledBack}
	b.want([]string{app1}, tfhosts.ExitNodesFailed, "apply", "saved")
	b.want(nil, tfhosts.ExitChanges, "plan", "-detailed-exitcode")
}

func TestSlowRebootsOfAFleetThatServesItsState(t *testing.T) {
	t.Parallel()
	r := newSelfRig(t, 1)
	b := withReboots(r)
	b.allow(true, false)
	r.boot = true
	b.want([]string{"+prod.state", "+" + app0}, 0, "apply")
	b.want([]string{app0, "prod.state"}, 0, "apply")

	r.boot, b.on, b.during = false, []string{"prod.state"}, r.host.Stop
	r.fault = func(op string) error {
		if op == "run.unlock" { // the state server is back only at the end
			r.host.Start()
		}
		return nil
	}
	b.want([]string{"prod.state"}, 0, "reboot")
	r.whole(t)
}
