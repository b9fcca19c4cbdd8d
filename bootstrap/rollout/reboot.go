package rollout

import (
	"context"
	"errors"
	"fmt"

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
	var err error
	if failed := among(o.cfg.Deployer.Failed(), names); len(failed) > 0 {
		if err = o.cfg.Fault.At("reboot.taint"); err == nil {
			err = o.session.RecordFailure(context.WithoutCancel(ctx), nil, failed, nil)
		}
		if err != nil {
			err = tfhosts.WithExit(tfhosts.ExitFailed, schedule.RedeployHint(failed...), fmt.Errorf("recording the failed reboot of %s in the state: %w", tfhosts.ListHosts(failed), err))
		}
	}
	return errors.Join(err, tfhosts.Interrupted(ctx, "during the reboots"))
}
