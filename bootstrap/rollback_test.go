package bootstrap

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

// rollBack runs "tf-hosts rollback prod.app0" on hosts that remember what they run.
func (r *rig) rollBack(code int, to string) outcome {
	r.tb.Helper()
	r.configure = func(c *Config) {
		c.Hosts.(*modelHosts).observe = func(req runner.Request) tfhosts.Observed {
			return tfhosts.Observed{Node: req.Name, Running: r.running[req.Name], History: r.history}
		}
		c.Hosts.(*modelHosts).rollback = func(ctx context.Context, req runner.Request, changing func(context.Context) error) tfhosts.Verdict {
			if err := changing(ctx); err != nil {
				return tfhosts.Verdict{Node: req.Name, Status: tfhosts.CheckRefused, Rollback: true, Sentence: err.Error()}
			}
			v := tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed, Rollback: true, OldPath: r.running[req.Name], NewPath: req.Built}
			r.running[req.Name] = req.Built
			r.addToHistory(req, v)
			return v
		}
	}
	defer func() { r.configure = nil }()
	out := r.runBy(VerbRollback(), nil, func(ctx context.Context, cfg Config) error { return Rollback(ctx, cfg, "prod.app0", to) })
	if out.code != code {
		r.tb.Fatalf("rollback: code %d (%v), want %d\n%s", out.code, out.err, code, tail(out.stderr))
	}
	return out
}

func (r *rig) addToHistory(req runner.Request, v tfhosts.Verdict) {
	r.history = append(r.history, tfhosts.HistoryEntry{
		Rollback: v.Rollback, Before: v.OldPath, System: req.Built, Identity: req.Node.ConfigIdentity, Verdict: v.Status,
	})
}

// newRollbackRig returns a host that ran version 1, and then got version 2 with the given result.
func newRollbackRig(t *testing.T, result tfhosts.Status) *diffRig {
	t.Helper()
	r := newDiffRig(t)
	r.running = map[string]string{}
	r.deploy = func(_ context.Context, req runner.Request) tfhosts.Verdict {
		v := tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed, OldPath: r.running[req.Name], NewPath: req.Built}
		if req.Built == systemOf("2") {
			v.Status = result
		}
		r.running[req.Name] = req.Built
		r.addToHistory(req, v)
		return v
	}
	r.want(0, "apply")
	r.version("2")
	r.want(map[bool]int{true: 0, false: tfhosts.ExitNodesFailed}[result == tfhosts.Deployed], "apply")
	return r
}

// A second rollback does not return to a system whose deploy failed, unless the user names it.
func TestRollbackToABrokenSystem(t *testing.T) {
	t.Parallel()
	r := newRollbackRig(t, tfhosts.Degraded)
	runs := func(version string) {
		t.Helper()
		if r.running["prod.app0"] != systemOf(version) {
			t.Errorf("the host runs %q, want version %s", r.running["prod.app0"], version)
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

// A plan gives the true reason why it deploys a node again.
func TestReasonOfARedeploy(t *testing.T) {
	t.Parallel()
	reason := func(t *testing.T, r *diffRig, want string, args ...string) {
		t.Helper()
		got := "no diff"
		for _, e := range r.want(0, "plan", args...).eventsOfTheRun {
			if e.Kind == tfhosts.EventDiff {
				got = e.Diff.Reason
			}
		}
		if got != want {
			t.Errorf("reason %q, want %q", got, want)
		}
	}
	r := newRollbackRig(t, tfhosts.Deployed)
	reason(t, r, "requested", "-replace=prod.app0")
	r.want(0, "taint", "prod.app0")
	reason(t, r, "tainted")
	r.rollBack(0, "")
	r.rollBack(0, "")
	if r.running["prod.app0"] != systemOf("2") {
		t.Errorf("after two rollbacks, the host runs %q", r.running["prod.app0"])
	}
	reason(t, r, "restored")
	reason(t, newRollbackRig(t, tfhosts.Degraded), "failed")
}

func TestStatusAfterADeploy(t *testing.T) {
	t.Parallel()
	for result, want := range map[tfhosts.Status]string{tfhosts.RolledBack: "failed", tfhosts.Timeout: "failed"} {
		r := newRollbackRig(t, result)
		for _, machine := range []struct{ work, want string }{{"", want}, {"other-machine", "tainted"}} {
			r.work = machine.work
			r.looking(nil)
			seen, err := Status(t.Context(), r.config(tfhosts.Verb{Name: "status"}, nil, nil, nil), []string{"prod.app0"})
			if err != nil {
				t.Fatal(err)
			}
			if got := stateWord(t, seen.Nodes[0]); got != machine.want || seen.Code() != tfhosts.ExitChanges {
				t.Errorf("after %s, on %q: %s and exit %d, want %s and 2", result, r.work, got, seen.Code(), machine.want)
			}
		}
	}
}

// A fresh machine has the derivation of the deployed system only after it has evaluated the setup.
func TestStatusOnAFreshMachine(t *testing.T) {
	t.Parallel()
	r := newRollbackRig(t, tfhosts.Deployed)
	r.work = "other-machine"
	r.looking(nil, "prod.app0")
	cfg := r.config(tfhosts.Verb{Name: "status"}, nil, nil, nil)
	cfg.Hosts = &freshHosts{Hosts: cfg.Hosts}
	if seen, err := Status(t.Context(), cfg, []string{"prod.app0"}); err != nil || seen.Code() != tfhosts.ExitChanges {
		t.Errorf("status = %+v, %v; want drift", seen, err)
	}
}

// A machine that has neither verdicts nor derivations takes the deployed system and the cause of a taint from the host.
func TestStatusFromTheHistory(t *testing.T) {
	t.Parallel()
	for result, want := range map[tfhosts.Status]string{tfhosts.Deployed: "ok", tfhosts.RolledBack: "failed", tfhosts.Degraded: "failed", tfhosts.CopyFailed: "failed"} {
		r := newRollbackRig(t, result)
		if result == tfhosts.CopyFailed { // the host has no entry for it
			r.history = r.history[:1]
		}
		r.work = "other-machine"
		cfg := r.config(tfhosts.Verb{Name: "status"}, nil, nil, nil)
		cfg.Hosts = &modelHosts{
			outputs: func([]string) map[string]string { return nil },
			observe: func(req runner.Request) tfhosts.Observed {
				return tfhosts.Observed{Node: req.Name, Wanted: req.Built, History: r.history}
			},
		}
		seen, err := Status(t.Context(), cfg, []string{"prod.app0"})
		if err != nil {
			t.Fatal(err)
		}
		if got := stateWord(t, seen.Nodes[0]); got != want {
			t.Errorf("after %s: %s, want %s", result, got, want)
		}
	}
}

// freshHosts has no derivations before the first evaluation, like an empty Nix store.
type freshHosts struct {
	Hosts
	evaluated atomic.Bool
}

func (h *freshHosts) Identities(ctx context.Context, set nodes.Set, found func(node, identity string)) (map[string]string, map[string]error) {
	defer h.evaluated.Store(true)
	return h.Hosts.Identities(ctx, set, found)
}

func (h *freshHosts) Outputs(_ context.Context, identities []string) (map[string]string, error) {
	if !h.evaluated.Load() {
		return map[string]string{}, nil
	}
	return map[string]string{identities[0]: strings.TrimSuffix(identities[0], ".drv")}, nil
}

func TestReasonAfterAFailedRollback(t *testing.T) {
	t.Parallel()
	record := &workdir.Record{Nodes: map[string]workdir.NodeRecord{"a": {Verdict: tfhosts.Verdict{Status: tfhosts.CheckRefused, Rollback: true}}}}
	if got := reason(tofu.NodeChange{Name: "a", Reason: "tainted"}, nil, record); got != "failed" {
		t.Errorf("reason %q, want failed", got)
	}
	history := []tfhosts.HistoryEntry{{Rollback: true, Verdict: tfhosts.RolledBack}}
	if got := reason(tofu.NodeChange{Name: "a", Reason: "tainted"}, history, &workdir.Record{}); got != "failed" {
		t.Errorf("on another machine: reason %q, want failed", got)
	}
}
