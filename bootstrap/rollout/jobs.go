package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"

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
		return !v.FailedAfterChange() || v.Status == tfhosts.Degraded || v.Status == tfhosts.RolledBack
	})
	return o.taintFailed(ctx, cutOff)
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
