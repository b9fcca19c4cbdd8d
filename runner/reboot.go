package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/units"
	"fediversity.eu/tf-hosts/runner/guard"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

const profileLink = "/nix/var/nix/profiles/system"

// Reboot restarts a host into the system of its profile if only a boot starts all of that, or if Settings.Reboot is set.
// Nothing is sent, because the host has named that system. The reboot is a trial, as in Deploy.
func (r *Runner) Reboot(ctx context.Context, req Request) tfhosts.Verdict {
	req.Settings.RebootIfNeeded = new(true)
	req.Settings.Goal = system.Switch
	h := r.host(req)
	defer h.Close()
	v := tfhosts.Verdict{Node: req.Name, OnlyReboot: req.OnlyReboot, Started: time.Now()}
	err := r.rebootIntoProfile(ctx, h, &v)
	return finish(ctx, h, v, err)
}

func (r *Runner) rebootIntoProfile(ctx context.Context, h *host.Host, v *tfhosts.Verdict) error {
	if err := checkSources(ctx, h); err != nil { // the reboot would remove keys that cannot be brought back
		return err
	}
	s, err := observe(ctx, h, system.Wanted{Path: profileLink}, v)
	if err != nil {
		return err
	}
	if s.Profile == "" || s.Default != "" && s.Default != s.Profile {
		return &failure{
			status: tfhosts.CheckRefused, err: fmt.Errorf("the host would boot %q, but its profile is %q; nothing was changed", s.Default, s.Profile),
			hint: tfhosts.Advise("deploy the node again", tfhosts.Cmd("apply", "--on", h.Name, "--redeploy", h.Name)),
		}
	}
	if _, err := r.repairUnbooted(ctx, h, system.Wanted{Path: s.Profile, Goal: system.Boot}, s); err != nil {
		return err
	}
	h.Entry.System = s.Profile
	v.Status = tfhosts.Unchanged
	v.Message = "needs no reboot"
	if s.Running != s.Profile {
		v.Status = tfhosts.RebootPending
		v.Message = "the next boot starts the new system"
	}
	return rebootIfNeeded(ctx, h, system.Wanted{Path: s.Profile, Goal: system.Switch}, s.Pending, v)
}

// rebootReason returns why the host should restart, or "" if it should not. pending are the parts of the system that only
// a boot starts. staged means that the system does not run before the boot.
func rebootReason(h *host.Host, goal string, pending []string, staged bool) string {
	switch {
	case !mayReboot(h, goal):
		return ""
	case staged:
		return "the new system"
	case len(pending) == 0 && h.Settings.Reboot:
		return "--reboot"
	}
	return strings.Join(pending, " ")
}

// mayReboot reports whether the settings ask for a reboot. This machine never gets one, because the run would end with it.
func mayReboot(h *host.Host, goal string) bool {
	return goal != system.Test && !h.Settings.Local && (h.Settings.Reboot || h.Settings.RebootIfNeeded != nil && *h.Settings.RebootIfNeeded)
}

// canTry reports whether the reboot can be a trial. If it cannot, it fails unless the settings allow the reboot anyway.
func canTry(ctx context.Context, h *host.Host, boot guard.Boot) (bool, error) {
	if boot.Proven || !h.Settings.Guarded() {
		return false, nil
	}
	own := false
	if err := h.Step(ctx, "reboot.check", h.Limits.Command, func(ctx context.Context) (err error) {
		own, err = h.RunsDeployer(ctx)
		return err
	}); err != nil || own { // reboot refuses such a host
		return false, err
	}
	if boot.Obstacle == "" || h.Settings.Allows(tfhosts.AllowUnguardedReboot) {
		return boot.Obstacle == "", nil
	}
	return false, &failure{
		status: tfhosts.CheckRefused, err: fmt.Errorf("refusing to reboot a host that cannot roll back if the boot fails: %s", boot.Obstacle),
		hint: tfhosts.Advise("if you can reach its console, add", tfhosts.Allow(tfhosts.AllowUnguardedReboot, h.Name)),
	}
}

// activateOrBoot is activate. If the host would have to reboot afterwards, it boots the system on trial instead of switching
// to it. Services then restart only once, and the boot loader does not change before the system has booted.
func activateOrBoot(ctx context.Context, h *host.Host, a guard.Activation, before system.State, v *tfhosts.Verdict) error {
	if !mayReboot(h, a.Goal) {
		return activate(ctx, h, a, v)
	}
	boot, err := guard.CheckBoot(ctx, h, a.Path)
	if err != nil {
		return err
	}
	if len(boot.Inhibitors) > 0 {
		a.OnInhibitor = system.Boot
	}
	reason := rebootReason(h, a.Goal, slices.Concat(boot.Pending, boot.Inhibitors), a.Goal == system.Boot && before.Running != a.Path)
	if reason != "" {
		possible, err := canTry(ctx, h, boot)
		if err != nil {
			return err
		}
		if possible {
			a.Guarded = true
			a.Trial = reason
		}
	}
	return activate(ctx, h, a, v)
}

// rebootIfNeeded restarts a host that has the system if only that starts all of it, and judges the host again.
func rebootIfNeeded(ctx context.Context, h *host.Host, want system.Wanted, pending []string, v *tfhosts.Verdict) error {
	reason := rebootReason(h, want.Goal, pending, v.Status == tfhosts.RebootPending)
	if reason == "" {
		return nil
	}
	if ctx.Err() != nil {
		v.Status = tfhosts.RebootPending
		v.Message += "; interrupted before the reboot"
		return nil
	}
	ctx = context.WithoutCancel(ctx)
	boot, err := guard.CheckBoot(ctx, h, want.Path)
	possible := false
	if err == nil {
		possible, err = canTry(ctx, h, boot)
	}
	if f, ok := errors.AsType[*failure](err); ok && v.Unit != "" {
		f.status, f.err = tfhosts.Degraded, fmt.Errorf("%s; %w", v.Message, f.err)
	}
	if err != nil {
		return err
	}
	if !possible {
		return rebootUnguarded(ctx, h, want, boot, reason, v)
	}
	h.NewID() // an earlier activation of this deploy has used its record
	a := activationOf(h, want, system.State{}, false)
	a.Goal = system.Switch
	a.Guarded = true
	a.Trial = reason
	a.Rollback = v.Rollback
	return activate(ctx, h, a, v)
}

// rebootUnguarded restarts the host into its boot default.
func rebootUnguarded(ctx context.Context, h *host.Host, want system.Wanted, boot guard.Boot, reason string, v *tfhosts.Verdict) error {
	if boot.Obstacle != "" {
		h.Warn("reboot.start", "rebooting although the host cannot roll back if the boot fails: "+boot.Obstacle)
	}
	bootID, err := reboot(ctx, h)
	if err == nil {
		v.NewPath = "" // unknown until the next observation
		v.Message = "runs the new system, rebooted for: " + reason
		err = judgeBoot(ctx, h, want.Path, bootID, boot.Booted, v)
	}
	return err
}

// judgeBoot waits for the boot after bootID, brings back the keys, and checks that the host runs the system at path and is healthy.
func judgeBoot(ctx context.Context, h *host.Host, path, bootID, oldSystem string, v *tfhosts.Verdict) (err error) {
	wait := (*remote.Conn).WaitForRestart
	if len(h.Keys) > 0 {
		wait = (*remote.Conn).WaitForLogin // services may hold up the end of the boot until they have their keys
	}
	if err = waitForBoot(ctx, h, bootID, oldSystem, wait); err == nil {
		err = activateAfterReboot(ctx, h, path, v.Rollback)
	}
	if err == nil && len(h.Keys) > 0 {
		err = waitForBoot(ctx, h, bootID, oldSystem, (*remote.Conn).WaitForRestart)
	}
	if err != nil {
		return err
	}
	after, err := verifyBoot(ctx, h, path)
	if err != nil {
		return err
	}
	defer guard.MarkChecked(ctx, h, after) // after the health checks
	if v.Specialisation != "" && v.Specialisation != after.Specialisation {
		h.Warn("verify", fmt.Sprintf("the reboot has ended the specialisation %q, because it is not the boot default", v.Specialisation))
	}
	v.NewPath = after.Running
	v.Generation = after.Generation
	v.Specialisation = after.Specialisation
	warnOfUnits(ctx, h, after, guard.Outcome{})
	failed := after.Units.Broken
	if wrong := after.Differences(system.Wanted{Path: path, Goal: system.Switch}); len(wrong) > 0 {
		return &failure{
			status: tfhosts.Degraded, err: errors.New("the host has rebooted, but not into the new system: " + joined(wrong)),
			hint: tfhosts.Advise("see what it booted", h.SSH(printSystems)), units: failed,
		}
	}
	if len(failed) > 0 {
		return degraded(h, failed, "the host has rebooted into the new system")
	}
	if err := checkHealth(ctx, h, tfhosts.HealthAfter, v); err != nil {
		return unhealthyHost(err, "the host has rebooted into the new system")
	}
	v.Status = tfhosts.Deployed
	v.Hint = nil
	v.Message += describeUnits(after)
	return nil
}

// verifyBoot watches the units of a host that has booted, and returns what it runs then.
func verifyBoot(ctx context.Context, h *host.Host, path string) (system.State, error) {
	after, err := system.Verify(ctx, h, path, system.NewWatch(h, units.Change{}))
	if err != nil {
		return after, &failure{status: tfhosts.Degraded, err: fmt.Errorf("the host has rebooted, but could not be checked: %w", err), hint: tfhosts.Say("apply again")}
	}
	return after, nil
}

// reboot restarts the host, and returns the boot that it ends.
func reboot(ctx context.Context, h *host.Host) (bootID string, _ error) {
	if err := h.Step(ctx, "reboot.start", h.Limits.Command, func(ctx context.Context) error {
		err := h.WithConn(ctx, func(conn *remote.Conn) (err error) {
			bootID, err = conn.PrepareRestart(ctx, true)
			return err
		})
		if err == nil {
			err = guard.MarkUnchecked(ctx, h)
		}
		if err != nil {
			return err
		}
		return h.Conn().Restart(ctx)
	}); err != nil {
		return "", &failure{
			status: tfhosts.Degraded, err: fmt.Errorf("the new system needs a reboot, but the reboot could not be started: %w", err),
			hint: tfhosts.Advise("reboot the host yourself", h.Exec("systemctl", "reboot")),
		}
	}
	return bootID, nil
}

// waitForBoot waits until somebody can log in again. oldSystem is for the hint if nobody can.
func waitForBoot(ctx context.Context, h *host.Host, bootID, oldSystem string, wait func(*remote.Conn, context.Context, string) (*remote.Conn, error)) error {
	defer h.Waits(0, "waiting for the host to boot; it cannot roll back", time.Time{})()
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
		f.hint = tfhosts.Say("if the host is waiting for its disk password, its initrd shows another host key: unlock the disk, then apply again; otherwise check the host's console")
	case errors.Is(err, remote.ErrAuth):
		f.status = tfhosts.AuthFailed
		f.hint = tfhosts.Say("check the host's console: it refuses a login that it accepted before the reboot")
	default:
		f.hint = tfhosts.Say("check the host's console, where you can select the system that booted last, " + oldSystem + "; if the host just boots slowly, raise runner.limits.reboot")
	}
	return f
}

// afterFailedTrial completes the error of a trial boot after which the host has booted an old system. That boot has removed
// its keys in /run, too.
func afterFailedTrial(ctx context.Context, h *host.Host, o guard.Outcome, err error) error {
	f, ok := errors.AsType[*failure](err)
	if !ok || f.status != tfhosts.RolledBack {
		return err
	}
	f.hint = tfhosts.Say("watch the host's console during the next try; if the host boots slowly or asks for a password, raise runner.limits.boot_guard")
	if o.TrialBoot == "" && h.Seconds["reboot"] < h.Limits.BootGuard.Seconds() {
		f.hint = tfhosts.Say("the boot failed before its deadline, and left no journal: check the kernel, the initrd and their parameters, or watch the host's console during the next try")
	} else if o.TrialBoot != "" {
		f.hint = tfhosts.Advise("fix the system and apply again; to see the journal of the failed boot", h.SSHRoot("journalctl --boot="+tfhosts.PlainOr(o.TrialBoot, "-1")))
	}
	if o.Rejected != nil && o.Kind != guard.Rejected {
		f.err = fmt.Errorf("%w: %w", f.err, o.Rejected)
	}
	if len(h.Keys) > 0 {
		h.NewID()
		h.Entry.Kind = tfhosts.EntryKeys
		h.Entry.Identity = ""
		if err := completeBoot(context.WithoutCancel(ctx), h, o.Old, true); err != nil {
			f.err = fmt.Errorf("%w; %w", f.err, err)
		}
	}
	return f
}
