package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// reboot reboots nodes that are not deployed. It taints those that a failed reboot may have changed, as a failed deploy would. Otherwise the
// state would have a system that the host has left, and a plan would show no change.
func (o *Rollout) reboot(ctx context.Context, names []string) error {
	if o.cfg.OnlyReboots {
		o.cfg.Events.Step("reboot", "rebooting the hosts")
	}
	o.cfg.Deployer.Reboot(ctx, names)
	return errors.Join(o.taintFailed(ctx, names), tfhosts.Interrupted(ctx, "during the reboots"))
}

// deployKeys deploys the keys of nodes that get no system. Usually only their histories record a failure, but the next run cannot read
// the history of a host that a key has cut off.
func (o *Rollout) deployKeys(ctx context.Context, names []string) error {
	o.cfg.Deployer.Keys(ctx, names)
	verdicts := o.cfg.Report.Nodes()
	cutOff := slices.DeleteFunc(names, func(name string) bool {
		v := verdicts[name]
		return !v.IsFailure() || v.Status == tfhosts.Degraded || v.Status == tfhosts.RolledBack
	})
	return o.taintFailed(ctx, cutOff)
}

// restoreLostKeys follows a stop. It brings back the keys that the remaining nodes have lost, because their services are down without them.
func (o *Rollout) restoreLostKeys(ctx context.Context) {
	report := o.cfg.Report
	verdicts := report.Nodes()
	names := slices.DeleteFunc(proposal.HostsOf(o.approved.Of(proposal.Key)), func(name string) bool {
		_, hadItsTurn := verdicts[name]
		return hadItsTurn || !o.approved.Decisions[name].LacksKeys
	})
	hasStopped := len(o.cfg.Deployer.Failed()) > 0 || len(report.NotBegun) > 0 || slices.ContainsFunc(o.stages, schedule.Stage.IsBlocked)
	if len(names) == 0 || !hasStopped || ctx.Err() != nil {
		return
	}
	o.cfg.Deployer.LostKeys(ctx, names)
	report.NotBegun = slices.DeleteFunc(report.NotBegun, func(name string) bool {
		d := o.approved.Decisions[name]
		neededNoMore := d.Action == decide.DeployKeys && !d.IsRelease && d.Reboot == ""
		return neededNoMore && slices.Contains(names, name)
	})
}

// taintFailed records in the state which of some nodes have failed outside of the graph.
func (o *Rollout) taintFailed(ctx context.Context, names []string) error {
	failed := among(o.cfg.Deployer.Failed(), names)
	if len(failed) == 0 {
		return nil
	}
	err := o.cfg.Fault.At("job.taint")
	if err == nil {
		err = o.session.RecordFailure(context.WithoutCancel(ctx), nil, failed, nil)
	}
	if err != nil {
		return tfhosts.WithExit(tfhosts.ExitFailed, schedule.RedeployHint(failed...), fmt.Errorf("recording the failure of %s in the state: %w", tfhosts.ListHosts(failed), err))
	}
	return nil
}
