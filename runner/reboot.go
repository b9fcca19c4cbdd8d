package runner

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/guard"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// rebootReason returns why the host should restart after a good deploy, or "" if it should not.
// pending are the parts of the system that only a boot starts.
func rebootReason(h *host.Host, goal string, pending []string, v *tfhosts.Verdict) string {
	switch allowed := h.Settings.RebootIfNeeded; {
	case allowed == nil || !*allowed || goal == system.Test:
		return ""
	case v.Status == tfhosts.RebootPending:
		return "the new system"
	}
	return strings.Join(pending, " ")
}

// rebootIfNeeded restarts the host after a good deploy if only that starts all of the system, and
// judges the host again. failedBefore are the units that had failed before the system was
// activated.
func rebootIfNeeded(ctx context.Context, h *host.Host, want system.Wanted, pending, failedBefore []string, v *tfhosts.Verdict) error {
	reason := rebootReason(h, want.Goal, pending, v)
	if reason == "" {
		return nil
	}
	if ctx.Err() != nil {
		v.Status = tfhosts.RebootPending
		v.Sentence += "; interrupted before the reboot"
		return nil
	}
	ctx = context.WithoutCancel(ctx)
	bootID, err := reboot(ctx, h)
	if err == nil && len(h.Keys) > 0 {
		if err = waitForBoot(ctx, h, bootID, v.OldPath, (*remote.Conn).WaitForLogin); err == nil {
			err = keysAfterReboot(ctx, h, want.Path, failedBefore, v)
		}
	}
	if err == nil {
		err = waitForBoot(ctx, h, bootID, v.OldPath, (*remote.Conn).WaitForRestart)
	}
	if err != nil {
		return err
	}
	var after system.State
	err = system.WatchUnits(ctx, h, failedBefore)
	if err == nil {
		after, err = system.Observe(ctx, h, "verify", want.Path)
	}
	if err != nil {
		return &failure{status: tfhosts.Degraded, err: fmt.Errorf("the host has rebooted, but could not be checked: %w", err), hint: "apply again"}
	}
	if v.Specialisation != "" && v.Specialisation != after.Specialisation {
		h.Warn("verify", fmt.Sprintf("the reboot has ended the specialisation %q, because it is not the boot default", v.Specialisation))
	}
	v.NewPath, v.Generation, v.Specialisation = after.Running, after.Generation, after.Specialisation
	failed := after.FailedSince(failedBefore)
	if wrong := after.Differences(system.Wanted{Path: want.Path, Goal: system.Switch}); len(wrong) > 0 {
		return &failure{
			status: tfhosts.Degraded, err: errors.New("the host has rebooted, but not into the new system: " + joined(wrong)),
			hint: "see what it booted: " + h.SSH(printSystems), units: failed,
		}
	}
	if len(failed) > 0 {
		if after.Unproven != want.Path {
			guard.RememberFailures(ctx, h, want.Path, failedBefore)
		}
		return degraded(h, failed, "the host has rebooted into the new system")
	}
	if after.Unproven != "" {
		guard.ForgetFailures(ctx, h)
	}
	if err := checkHealth(ctx, h, tfhosts.HealthAfter, v); err != nil {
		return unhealthyHost(err, "the host has rebooted into the new system")
	}
	v.Status, v.Hint = tfhosts.Deployed, ""
	v.Sentence = "runs the new system, rebooted for: " + reason
	if len(after.Failed) > 0 {
		v.Sentence += "; units that had failed before: " + strings.Join(after.Failed, " ")
	}
	return nil
}

// reboot restarts the host, and returns the boot that it ends.
func reboot(ctx context.Context, h *host.Host) (bootID string, _ error) {
	if err := h.Step(ctx, "reboot.start", h.Limits.Command, func(ctx context.Context) error {
		own, err := system.RunsDeployer(ctx, h)
		if err != nil {
			return err
		}
		if own {
			return errors.New("tf-hosts runs on this host, and would end before it has saved the state")
		}
		if bootID, err = h.Conn().BootID(ctx); err != nil {
			return err
		}
		return h.Conn().Restart(ctx)
	}); err != nil {
		return "", &failure{
			status: tfhosts.Degraded, err: fmt.Errorf("the new system needs a reboot, but the reboot could not be started: %w", err),
			hint: "reboot the host yourself: " + h.SSHRoot("systemctl reboot"),
		}
	}
	return bootID, nil
}

// waitForBoot waits until somebody can log in again. oldSystem is for the hint if nobody can.
func waitForBoot(ctx context.Context, h *host.Host, bootID, oldSystem string, wait func(*remote.Conn, context.Context, string) (*remote.Conn, error)) error {
	if err := h.Step(ctx, "reboot.wait", h.Limits.Reboot, func(ctx context.Context) error {
		return h.WaitForRestart(ctx, bootID, wait)
	}); err != nil {
		return notBack(err, oldSystem)
	}
	return nil
}

// notBack describes a host that nobody can log in to after its restart.
func notBack(err error, oldSystem string) error {
	f := &failure{status: tfhosts.Timeout, err: fmt.Errorf("the host has not come back after the reboot: %w", err)}
	switch {
	case errors.As(err, new(*remote.HostKeyError)):
		f.status = tfhosts.HostKeyChanged
		f.hint = "if the host is waiting for its disk password, its initrd shows another host key: unlock the disk, then apply again; otherwise check the host's console"
	case errors.Is(err, remote.ErrAuth):
		f.status = tfhosts.AuthFailed
		f.hint = "check the host's console: it refuses a login that it accepted before the reboot"
	default:
		f.hint = "check the host's console, where you can boot the old system, " + oldSystem + "; if the host just boots slowly, raise runner.limits.reboot"
	}
	return f
}
