package runner

import (
	"context"
	"fmt"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/guard"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// Rollback activates req.Built, a system that the host still has. Nothing is built or sent, because the host has
// named that system. Health checks and pre-switch checks before the activation are skipped, because the current
// system may be unhealthy. The health checks and on_degraded belong to the system in the setup, so they do not
// make the host return to the system that it leaves. Otherwise it is like Deploy.
func (r *Runner) Rollback(ctx context.Context, req Request) tfhosts.Verdict {
	h := r.host(req)
	defer h.Close()
	h.Entry.Kind = tfhosts.EntryRollback
	h.Entry.Identity = ""
	v := tfhosts.Verdict{Node: req.Name, Rollback: true, Started: time.Now()}
	err := onEarlierSystem(ctx, h, &v, func() error { return r.rollback(ctx, h, req, &v) })
	return finish(ctx, h, v, err)
}

// onEarlierSystem runs a change after which the host has a system that is older than the one in the setup. Health checks then
// only warn, and failed units undo nothing. The check of the state server still decides, because no later run could do without it.
func onEarlierSystem(ctx context.Context, h *host.Host, v *tfhosts.Verdict, change func() error) error {
	deciding, advisory := splitChecks(h.Settings.Health)
	h.Settings.Health = deciding
	if h.Settings.OnDegraded == "rollback" {
		h.Settings.OnDegraded = "fail"
	}
	if err := change(); err != nil || v.Status == tfhosts.RebootPending {
		return err
	}
	h.Settings.Health = advisory
	if err := checkHealth(ctx, h, tfhosts.HealthAfter, v); err != nil { // each failed check has been a warning
		v.Message += "; " + err.Error()
	}
	return nil
}

// splitChecks returns the health check of the state server, and all others.
func splitChecks(all []tfhosts.HealthCheck) (server, others []tfhosts.HealthCheck) {
	for _, c := range all {
		if c.ServedBy != "" {
			server = append(server, c)
		} else {
			others = append(others, c)
		}
	}
	return server, others
}

func (r *Runner) rollback(ctx context.Context, h *host.Host, req Request, v *tfhosts.Verdict) error {
	want := system.Wanted{Path: req.Built, Goal: goalOf(req.Settings)}
	h.Settings = h.Settings.Allowing(tfhosts.AllowRename) // a rollback also undoes a rename
	before, err := observe(ctx, h, want, v)
	if err == nil && before.Unwrapped != "" && before.Unwrapped != want.Path {
		want.Path = before.Unwrapped
		before, err = system.Observe(ctx, h, "observe", want.Path)
	}
	if err != nil {
		return err
	}
	repaired, err := r.repairUnbooted(ctx, h, want, before)
	if err != nil {
		return err
	}
	isChanging := guard.IsActivating(before.Activations) // it may have another system by the time that this rollback gets its lock
	if before.Has(want) && !repaired && !isChanging {
		if again, err := checkExisting(ctx, h, want, before, v); !again {
			return err
		}
	}
	if !before.Complete {
		return &failure{
			status: tfhosts.CheckRefused,
			err:    fmt.Errorf("%s is no longer on the host; nothing was changed", want.Path),
			hint:   tfhosts.Advise("list the generations", tfhosts.Cmd("history", h.Name)).Say("or undo the change in your setup, then apply"),
		}
	}
	if err := r.repairExisting(ctx, h, want, before); err != nil {
		return err
	}
	if err := syncAndCheck(ctx, h, want, before); err != nil {
		return err
	}
	a := activationOf(h, want, before, isChanging)
	a.Rollback = true
	return activateOrBoot(ctx, h, a, before, v)
}
