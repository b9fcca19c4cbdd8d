package bootstrap

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/checkout/checkouttest"
	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// askedHosts are model hosts that keep a history, as activate.sh does.
type askedHosts struct {
	*rig
	origin     tfhosts.Origin
	allowStale bool
	// silent is a node that answers only when it is deployed. afterAnswer is called once.
	silent      string
	afterAnswer func()

	hostsMu sync.Mutex
	hosts   map[string]tfhosts.Observed
	asked   []string
}

func withHistories(r *rig) *askedHosts {
	a, deploy := &askedHosts{rig: r, hosts: map[string]tfhosts.Observed{}}, r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		hasChanged := req.Expected == "" || req.Expected != a.host(req.Name).Running
		if hasChanged && req.Check != nil && req.Check(a.host(req.Name)) != nil {
			return tfhosts.Verdict{Node: req.Name, Status: tfhosts.CheckRefused}
		}
		a.activate(req.Name, tfhosts.HistoryEntry{Origin: req.Origin, System: req.Built, Identity: req.Node.ConfigIdentity, Verdict: tfhosts.Deployed})
		return deploy(ctx, req)
	}
	r.configure = func(c *Config) {
		a.asked, c.Origin = nil, a.origin
		if a.allowStale {
			c.Allow = consent.Allowed{"stale-checkout"}
		}
		c.Driver.(*modelHosts).observe = func(req runner.Request) tfhosts.Observed {
			seen := a.host(req.Name)
			a.hostsMu.Lock()
			then := a.afterAnswer
			a.asked, a.afterAnswer = append(a.asked, req.Name), nil
			a.hostsMu.Unlock()
			if then != nil {
				then()
			}
			if req.Name == a.silent {
				return tfhosts.Observed{Node: req.Name, Status: tfhosts.Unreachable}
			}
			return seen
		}
	}
	return a
}

func (a *askedHosts) host(name string) tfhosts.Observed {
	a.hostsMu.Lock()
	defer a.hostsMu.Unlock()
	return a.hosts[name]
}

func (a *askedHosts) activate(name string, e tfhosts.HistoryEntry) {
	a.hostsMu.Lock()
	defer a.hostsMu.Unlock()
	h := a.hosts[name]
	e.Kind = tfhosts.EntryDeploy
	e.Before = h.Running
	switch e.Verdict {
	case tfhosts.RolledBack:
	case tfhosts.RebootPending:
		h.Profile = e.System
	default:
		h.Running, h.Profile = e.System, e.System
	}
	h.History = append(slices.Clip(h.History), e)
	a.hosts[name] = h
}

// deploys runs an apply, and requires its exit code and the nodes whose deploys began.
func (a *askedHosts) deploys(code int, nodes string, args ...string) outcome {
	a.tb.Helper()
	o := a.want(code, "apply", args...)
	if got := strings.Join(sorted(o.deployed), " "); got != nodes {
		a.tb.Fatalf("apply %q has deployed %q, want %q", args, got, nodes)
	}
	return o
}

const app0, app1 = "prod.app0", "prod.app1"

func TestSlowOlderCheckoutIsStopped(t *testing.T) {
	t.Parallel()
	a := withHistories(newRig(t, 2))
	older := checkouttest.Run(t, a.dir, "git init -q; c older; git rev-parse HEAD")
	newer := checkouttest.Run(t, a.dir, "c newer; git rev-parse HEAD")
	a.origin.Commit = older
	a.deploys(0, app0+" "+app1)
	ann := tfhosts.HistoryEntry{Origin: tfhosts.Origin{Who: "ann", Commit: newer}, System: a.host(app1).Running, Verdict: tfhosts.Deployed}

	// Neither a host that already runs the wanted system, nor a deploy that was rolled back stops the run.
	same := ann
	same.Identity = a.host(app1).History[0].Identity
	a.activate(app1, same)
	ann.Verdict = tfhosts.RolledBack
	a.activate(app0, ann)
	a.change()
	a.deploys(0, app0+" "+app1, "-replace="+tfhosts.NodeAddress(app1))

	ann.Verdict = tfhosts.Deployed
	a.activate(app0, ann)
	a.change()
	if o := a.deploys(tfhosts.ExitFailed, "", "-refresh=false"); !strings.Contains(o.err.Error(), "ann") || !strings.Contains(hintOf(o.err), "--allow stale-checkout:") {
		t.Errorf("the error is %q, and the hint %q", o.err, hintOf(o.err))
	}
	if a.work = "fresh"; !a.want(0, "plan", "-out=plan").says(newer[:12]) {
		t.Error("the plan does not name the deploy")
	}
	a.deploys(tfhosts.ExitFailed, "", "plan")
	a.silent = app0
	a.deploys(tfhosts.ExitNodesFailed, app0)
	a.silent, a.allowStale = "", true
	a.deploys(0, app0)

	// Ann's apply ends after the host has answered, and before this one gets the lock.
	answered := make(chan struct{})
	a.allowStale, a.afterAnswer = false, func() { close(answered) }
	a.setup.Runner.Parallelism = 1
	a.fault = func(op string) error {
		if op == "plan" {
			<-answered
			a.activate(app0, ann)
			a.onMachine("ann").want(0, "taint", app0)
		}
		return nil
	}
	a.deploys(tfhosts.ExitFailed, "")
}

func TestSlowFirstApplyLooksForAnotherState(t *testing.T) {
	t.Parallel()
	a := withHistories(newSelfRig(t, 1))
	a.boot, a.origin.State = true, "node://prod.state/typo"
	a.activate(app0, tfhosts.HistoryEntry{Origin: tfhosts.Origin{State: "node://prod.state/right"}, System: "/nix/store/other"})
	a.deploys(tfhosts.ExitLostState, "")
	a.allowLost = true
	a.deploys(0, app0+" prod.state")
}
