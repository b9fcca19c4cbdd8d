package bootstrap

import (
	"context"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// rollBack runs "tf-hosts rollback prod.app0".
func (r *rig) rollBack(code int, to string) outcome {
	r.tb.Helper()
	out := r.runBy(tfhosts.Verb{}, nil, func(ctx context.Context, cfg Config) error {
		hosts := cfg.Driver.(*modelHosts)
		hosts.observe = r.observe
		hosts.rollback = func(_ context.Context, req runner.Request) tfhosts.Verdict {
			v := tfhosts.Verdict{Node: req.Name, Status: tfhosts.Restored, Rollback: true, OldPath: r.observe(req).Running, NewPath: req.Built}
			r.remember(req, v)
			return v
		}
		cfg.On = []string{app0}
		return Rollback(ctx, cfg, to)
	})
	if out.code != code {
		r.tb.Fatalf("rollback: code %d (%v), want %d\n%s", out.code, out.err, code, tail(out.stderr))
	}
	return out
}

// newRollbackRig returns a host that ran version 1, and then got version 2 with the given result. It has neither a state nor an OpenTofu.
func newRollbackRig(t *testing.T, result tfhosts.Status) *rig {
	r := &rig{tb: t, dir: t.TempDir(), changed: &sync.Map{}}
	r.setup = &tfhosts.Setup{Nodes: map[string]tfhosts.SetupNode{app0: {Node: tfhosts.Node{Host: "app0.test"}}}}
	r.remember(runner.Request{Name: app0, Built: systemOf("1")}, tfhosts.Verdict{Status: tfhosts.Deployed})
	r.remember(runner.Request{Name: app0, Built: systemOf("2")}, tfhosts.Verdict{Status: result})
	return r
}

// A second rollback does not return to a system whose deploy failed, unless the user names it.
func TestRollbackToABrokenSystem(t *testing.T) {
	t.Parallel()
	r := newRollbackRig(t, tfhosts.Degraded)
	runs := func(version string) {
		t.Helper()
		if got := r.observe(runner.Request{Name: app0}).Running; got != systemOf(version) {
			t.Errorf("the host runs %q, want version %s", got, version)
		}
	}
	r.rollBack(0, "")
	runs("1")
	if out := r.rollBack(tfhosts.ExitFailed, ""); !strings.Contains(hintOf(out.err), "--to") {
		t.Errorf("hint %q, want one with --to", hintOf(out.err))
	}
	runs("1")
	r.rollBack(0, systemOf("2")) // it works now
	runs("2")
	r.rollBack(0, "")
	r.rollBack(0, "")
	runs("2")
}

func TestTerminalGoldenOfARollback(t *testing.T) {
	t.Parallel()
	r := newRollbackRig(t, tfhosts.Deployed)
	golden(t, "rollback", r.rollBack(0, "").stderr)
}

func TestRollbackPausesAnOlderSavedPlan(t *testing.T) {
	t.Parallel()
	r := newDiffRig(t)
	r.looking(nil)
	r.remember(runner.Request{Name: app0, Built: systemOf("0")}, tfhosts.Verdict{Status: tfhosts.Deployed})
	r.want(0, "apply")
	r.setup.Nodes[app1] = tfhosts.SetupNode{Node: tfhosts.Node{ConfigIdentity: systemOf("1") + ".drv", NixosConf: "a.nix", Host: "app1.test", SSHOpts: "[]"}}
	r.want(0, "plan", "-out=saved")
	r.rollBack(0, "")
	if out := r.want(tfhosts.ExitFailed, "apply", "saved"); len(out.deployed) > 0 || !strings.Contains(hintOf(out.err), "--allow resume") {
		t.Errorf("deployed %q: %v, with the hint %q", out.deployed, out.err, hintOf(out.err))
	}

	looking := r.configure
	r.configure = func(c *Config) {
		looking(c)
		c.Allow = consent.Allowed{"resume"}
	}
	r.work = "fresh"
	wantDeployed(t, r.want(0, "apply"), app0, app1)
}
