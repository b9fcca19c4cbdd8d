package bootstrap

import (
	"context"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// failOn makes the deploys of some nodes leave them degraded.
func (r *rig) failOn(fails func(name string) bool) {
	r.deploy = func(_ context.Context, req runner.Request) tfhosts.Verdict {
		if fails(req.Name) {
			return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Degraded}
		}
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
	}
}

func (r *rig) release(version string) {
	for name := range r.setup.Nodes {
		r.changeNode(name, func(n *tfhosts.SetupNode) { n.ConfigIdentity = "/nix/store/" + version + "-" + name + ".drv" })
	}
}

func TestBadReleaseStopsTheRollout(t *testing.T) {
	t.Parallel()
	r := newRig(t, 4)
	r.looking(nil)
	r.release("good")
	r.want(0, "apply")

	r.release("bad")
	r.failOn(func(string) bool { return true })
	out := r.want(tfhosts.ExitNodesFailed, "apply")
	wantDeployed(t, out, app0)
	if hint := hintOf(out.err); !strings.Contains(hint, "rollback --before") || !strings.Contains(hint, "--on '!"+app0) {
		t.Errorf("the hint is %q", hint)
	}

	// The next release passes the canaries, and fails in the middle of a stage.
	r.release("worse")
	r.failOn(func(name string) bool { return name != app0 && name != app1 })
	begun := r.want(tfhosts.ExitNodesFailed, "apply", "-parallelism=1").deployed
	pending := r.record().NotBegun
	stored, err := state.Nodes(r.state(t))
	if len(begun) != 3 || len(pending) != 1 || err != nil {
		t.Fatalf("deployed %q, and left %q pending: %v", begun, pending, err)
	}
	if !stored[begun[2]].HasFailed {
		t.Errorf("the state does not show that %s has failed", begun[2])
	}
	for _, name := range pending {
		if n := stored[name]; n.Tainted || !strings.Contains(n.Triggers.ConfigIdentity, "good") {
			t.Errorf("%s was not begun, but the state has %+v", name, n)
		}
	}

	r.work = "fresh"
	wantDeployed(t, r.want(tfhosts.ExitNodesFailed, "apply"), begun[2])
}

func TestSlowKilledWhileNodesBecomePending(t *testing.T) {
	t.Parallel()
	r := newRig(t, 4)
	r.setup.Runner.Parallelism = 1
	r.failOn(func(string) bool { return true })
	if code, out := r.process(t, "apply.pending", func(o *order) { o.Verb = "apply" }); code != -1 {
		t.Fatalf("exit %d, want a kill\n%s", code, out)
	}
	r.failOn(func(string) bool { return false })
	r.reclaim = true
	if out := r.want(0, "apply"); len(out.deployed) != 4 {
		t.Errorf("deployed %q", out.deployed)
	}
	r.whole(t)
}
