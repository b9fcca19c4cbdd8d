package rollout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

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
	var errs []error
	untouched := []tfhosts.Status{tfhosts.CheckRefused, tfhosts.Locked, tfhosts.NotStarted}
	for _, name := range names {
		if v := o.cfg.Report.Nodes()[name]; !v.Failed() || v.OldPath == "" || slices.Contains(untouched, v.Status) {
			continue
		}
		err := o.cfg.Fault.At("reboot.taint")
		if err == nil {
			err = o.session.Taint(context.WithoutCancel(ctx), name)
		}
		if err != nil {
			err = fmt.Errorf("recording the failed reboot of %q in the state: %w", name, err)
			errs = append(errs, tfhosts.WithExit(tfhosts.ExitFailed, schedule.RedeployHint(name), err))
		}
	}
	return errors.Join(append(errs, tfhosts.Interrupted(ctx, "during the reboots"))...)
}

// warnNotRebooted warns about reboots that have not begun.
func warnNotRebooted(events tfhosts.Events, reboots []proposal.Change) {
	names := proposal.HostsOf(reboots)
	again := tfhosts.Cmd("reboot", "--on", strings.Join(names, ","))
	if reboots[0].Digest == decide.RebootAlways {
		again = tfhosts.Cmd("apply", "--reboot", "--on", strings.Join(names, ","))
	}
	events.Send(tfhosts.Event{
		Kind: tfhosts.EventWarning, Op: "reboot", Message: "not rebooted, because the run has stopped: " + tfhosts.ListHosts(names),
		Hint: tfhosts.Advise("if it is safe to continue with them", again),
	})
}
