package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/units"
	"fediversity.eu/tf-hosts/runner/guard"
	"fediversity.eu/tf-hosts/runner/health"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/keys"
	"fediversity.eu/tf-hosts/runner/system"
)

// Deploy makes the host of a node run the system of the node, and reports what the host runs afterwards.
//
// If the host is healthy and already has the system, Deploy changes nothing. Otherwise it copies the
// system to the host, which activates it. The host rolls back unless Deploy can log in again and the
// health checks pass. Finally, Deploy checks what the host runs. If a part of the system only starts
// with a reboot, such as a new kernel, and the settings of the node allow a reboot, the trial is a boot instead of a switch.
func (r *Runner) Deploy(ctx context.Context, req Request) tfhosts.Verdict {
	h := r.host(req)
	defer h.Close()
	v := tfhosts.Verdict{Node: req.Name, Started: time.Now(), BytesCopied: req.Copied.Sent, BytesArrived: req.Copied.Arrived}
	if req.Copied.seconds > 0 {
		h.Seconds["copy"] = req.Copied.seconds
	}
	err := r.deploy(ctx, h, req, &v)
	return finish(ctx, h, v, err)
}

// deploy completes v and returns nil if the host has the system. Otherwise, finish turns its error into the verdict.
func (r *Runner) deploy(ctx context.Context, h *host.Host, req Request, v *tfhosts.Verdict) error {
	if err := awaitLoginIfSkipped(ctx, h, req); err != nil {
		return err
	}
	if req.OnlyLost {
		return onEarlierSystem(ctx, h, v, func() error { return deployLostKeys(ctx, h, v) })
	}
	if req.OnlyKeys {
		return deployKeys(ctx, h, v)
	}
	want, err := r.build(ctx, h, req)
	if err == nil && want.Goal != system.DryActivate {
		err = checkSources(ctx, h)
	}
	if err != nil {
		return err
	}
	h.Entry.System = want.Path
	if h.Settings.Install != nil {
		if done, err := r.installIfNeeded(ctx, h, req, want, v); done {
			return err
		}
	}
	endTurn, err := r.waitForTurn(ctx)
	if err != nil {
		return err
	}
	defer endTurn()

	before, err := observeAnd(ctx, h, want, req.Copied.earlyCheck(want), v)
	if err != nil {
		return err
	}
	if want.Goal == system.DryActivate {
		return r.dryActivate(ctx, h, want, before, req.Copied, v)
	}
	if err := refuseInstaller(ctx, h, want, before); err != nil {
		return err
	}
	if err := checkKnown(ctx, h, want, before); err != nil {
		return err
	}
	repaired, err := r.repairUnbooted(ctx, h, want, before)
	if err != nil {
		return err
	}
	// An activation starts failed units again, and installs the boot loader and repaired files.
	activateAgain := before.HasFailures() && want.Goal != system.Boot || repaired || h.Settings.InstallBootloader
	var newKeys []tfhosts.KeyChange // another system gets all keys, and its host compares them
	if before.Has(want) {
		if newKeys, err = keys.Compare(ctx, h); err != nil {
			return err
		}
	}
	if len(newKeys) > 0 && !activateAgain {
		endTurn()
		if err := changeKeys(ctx, h, before, newKeys, v); err != nil {
			return err
		}
		succeed(h, want, before, "with new keys", v)
		return rebootIfNeeded(ctx, h, want, before.Pending, v)
	}
	if before.Has(want) && !activateAgain {
		if again, err := checkExisting(ctx, h, want, before, v); !again {
			return err
		}
	} else if err := checkHealthBefore(ctx, h, v); err != nil {
		return err
	}
	if err := r.copySystem(ctx, h, want, before, req.Copied, v); err != nil {
		return err
	}
	if req.HasStopped != nil && req.HasStopped() {
		return &failure{status: tfhosts.NotStarted, err: errors.New("the rollout has stopped; nothing was changed"), hint: tfhosts.Say("apply again to deploy the node")}
	}
	a := activationOf(h, want, before, len(newKeys) > 0)
	a.Begun = endTurn
	a.Keys = h.Keys
	a.Keep = req.Keep
	return activateOrBoot(ctx, h, a, before, v)
}

// activate has the host activate a system, observes the host again, and judges what it has.
func activate(ctx context.Context, h *host.Host, a guard.Activation, v *tfhosts.Verdict) error {
	a.LostKeys = func(ctx context.Context) ([]tfhosts.KeyFile, error) { return lostKeys(ctx, h, v.Rollback) }
	outcome, err := guard.Activate(ctx, h, a, func(ctx context.Context) error {
		return checkHealth(ctx, h, tfhosts.HealthAfter, v)
	})
	v.Unit = outcome.Unit()
	v.Log = tfhosts.LastLines(strings.Join(outcome.Log, "\n"), 20)
	v.RestartedUnits = guard.Restarts(outcome.Log)
	if outcome.Old != "" { // another activation may have ended since the first observation
		v.OldPath = outcome.Old
	}
	if a.OnlyKeys {
		a.Path = v.OldPath
	}
	v.NewPath = "" // unknown until the next observation
	if outcome.Unchanged() {
		v.NewPath = v.OldPath
	}
	switch {
	case err != nil:
		return unknownResult(h, outcome, err, v.Log)
	case !outcome.Succeeded() && outcome.Rebooted:
		v.Generation = 0 // the old system may have got a new one
		return afterFailedTrial(ctx, h, outcome, notActivated(h, a, outcome, v))
	case !outcome.Succeeded():
		return notActivated(h, a, outcome, v)
	case outcome.Rebooted:
		a.Goal = system.Switch
		outcome.Reason = "rebooted for: " + cmp.Or(a.Trial, "an earlier run")
	case outcome.Result == "reboot_pending":
		a.Goal = system.Boot
	}

	begun := context.WithoutCancel(ctx) // an interrupt must not leave the deploy without its verdict
	after, err := system.Verify(begun, h, a.Path, outcome.Watch)
	if err != nil {
		return unknownResult(h, outcome, err, v.Log)
	}
	v.NewPath = after.Running
	v.Generation = after.Generation
	v.Specialisation = after.Specialisation
	var unhealthy error
	if !outcome.Checked && after.Running == a.Path {
		if h.Settings.Guarded() { // the system was activated again, without a guard
			unhealthy = h.Step(begun, "activate.reconnect", h.Limits.Guard, h.LogInAgain)
		}
		if unhealthy == nil {
			unhealthy = checkHealth(begun, h, tfhosts.HealthAfter, v)
		}
	}
	if after.Running == a.Path { // also if a service has failed, because this may be why
		keys.WarnOfClosedDirectories(begun, h)
	}
	err = judge(h, a, after, outcome, unhealthy, v)
	if after.Running == a.Path {
		warnOfUnits(begun, h, after, outcome)
	}
	if err == nil && len(a.Keys) > 0 {
		err = verifyKeys(begun, h, after, nil)
	}
	guard.Release(begun, h, outcome.Record, guard.Settled{Rooted: a.Goal != system.Test, Judged: guard.JudgementOf(after)})
	if err == nil && outcome.Rebooted && !outcome.Checked { // the firmware has skipped the trial
		err = completeBoot(begun, h, a.Path, v.Rollback)
	}
	if err != nil || outcome.Rebooted {
		return err
	}
	return rebootIfNeeded(ctx, h, a.Wanted, after.Pending, v)
}

// build returns the system of the node. It builds the system, unless the caller or the host does.
func (r *Runner) build(ctx context.Context, h *host.Host, req Request) (system.Wanted, error) {
	want := system.Wanted{Path: req.Built, Source: req.Built, Goal: goalOf(req.Settings)}
	if req.BuildErr != nil {
		return want, &failure{status: tfhosts.BuildFailed, err: req.BuildErr}
	}
	if req.Built != "" {
		return want, nil
	}
	err := h.Step(ctx, "build", h.Limits.Build, func(ctx context.Context) error {
		id, err := r.cfg.Nix.Identity(ctx, r.cfg.Dir, req.Node.NixosConf, req.Node.ConfigIdentity)
		if err != nil {
			return err
		}
		if req.Settings.BuildOn == "target" && nix.IsDerivation(id) {
			want.Source = id
			want.Path, err = r.cfg.Nix.Output(ctx, id)
			return err
		}
		results, err := r.cfg.Nix.Build(ctx, []string{id})
		if err != nil {
			return err
		}
		want.Path = results[id].Out
		want.Source = results[id].Out
		return results[id].Err
	})
	return want, err
}

// goalOf returns the goal of a deploy with these settings.
func goalOf(s tfhosts.NodeSettings) string {
	switch s.Goal {
	case system.Boot, system.Test, system.DryActivate:
		return s.Goal
	}
	return system.Switch
}

// observe connects to the host and returns what it runs, after earlier activations have ended. A dry run leaves them as they are.
func observe(ctx context.Context, h *host.Host, want system.Wanted, v *tfhosts.Verdict) (system.State, error) {
	return observeAnd(ctx, h, want, "", v)
}

// observeAnd is observe with the script of system.ObserveAnd. Its output is dropped if an earlier activation has changed the host since.
func observeAnd(ctx context.Context, h *host.Host, want system.Wanted, script string, v *tfhosts.Verdict) (system.State, error) {
	if h.Conn() == nil {
		if err := h.Connect(ctx); err != nil {
			return system.State{}, err
		}
	}
	s, err := system.ObserveAnd(ctx, h, "observe", want.Path, script)
	if err == nil && (h.Expected == "" || s.Running != h.Expected) {
		err = checkHistory(ctx, h)
	}
	if err == nil && want.Goal != system.DryActivate {
		var changed bool
		if changed, err = guard.FinishEarlier(ctx, h, want, s.Activations); err == nil && changed {
			was := s
			s, err = system.Observe(ctx, h, "observe", want.Path)
			if err == nil && want.Path == profileLink && was.Running == was.Profile && s.Profile != was.Profile {
				err = &failure{
					status: tfhosts.RolledBack, err: fmt.Errorf("an earlier run did not confirm %s, so the host has returned to %s", was.Profile, s.Profile),
					hint: tfhosts.Advise("to deploy the node again, apply with", tfhosts.Flag("--on", h.Name, "--redeploy", h.Name)),
				}
			}
		}
	}
	if err == nil && !s.HasNix {
		err = &failure{
			status: tfhosts.CopyFailed, err: errors.New("the host has no nix-store on its PATH"),
			hint: tfhosts.Say("install Nix on the host; tf-hosts deploys NixOS systems"),
		}
	}
	if err == nil && s.LacksSystemd {
		err = &failure{
			status: tfhosts.CheckRefused, err: errors.New("the host does not run systemd, which the activation needs; nothing was changed"),
			hint: tfhosts.Say("check the address of the node; tf-hosts deploys NixOS systems"),
		}
	}
	if err == nil && want.Goal != system.DryActivate {
		guard.UpdateBroken(ctx, h, s)
	}
	v.OldPath = s.Running
	v.NewPath = s.Running
	v.Generation = s.Generation
	v.Specialisation = s.Specialisation
	return s, err
}

// checkHistory calls Request.Check.
func checkHistory(ctx context.Context, h *host.Host) error {
	if h.Check == nil {
		return nil
	}
	s, err := system.Observe(ctx, h, "status.observe", "")
	if err != nil {
		return err
	}
	if err := h.Check(tfhosts.Observed{Running: s.Running, Profile: s.Profile, History: s.History}); err != nil {
		hint := tfhosts.Say("run the same command again to see what you can do")
		if exit, ok := errors.AsType[*tfhosts.ExitError](err); ok && exit.Hint != nil {
			hint = exit.Hint
		}
		return &failure{status: tfhosts.CheckRefused, err: fmt.Errorf("%w; nothing was changed", err), hint: hint}
	}
	return nil
}

// checkExisting checks a host that already has the wanted system. Normally, this ends the deploy with a verdict or an
// error. It returns true if a health check fails and the system should be activated again, which may fix that.
func checkExisting(ctx context.Context, h *host.Host, want system.Wanted, s system.State, v *tfhosts.Verdict) (again bool, err error) {
	if s.IsUnchecked() { // its deployer has died
		if s, err = system.Verify(ctx, h, want.Path, system.NewWatch(h, units.Change{})); err != nil {
			return false, err
		}
		warnOfUnits(ctx, h, s, guard.Outcome{})
	}
	markChecked := func() {
		if s.IsUnchecked() {
			guard.MarkChecked(ctx, h, s)
		}
	}
	if s.Running != want.Path { // the next boot starts it
		markChecked()
		succeed(h, want, s, "", v)
		return false, rebootIfNeeded(ctx, h, want, s.Pending, v)
	}
	if err := checkHealth(ctx, h, tfhosts.HealthAfter, v); err != nil {
		if failed, ok := errors.AsType[*health.Error](err); ok && failed.Fixable && want.Goal != system.Boot {
			h.Notice("health.after", err.Error()+"; activating the system again")
			v.Health = nil
			return true, nil
		}
		if errors.Is(err, host.ErrInterrupted) {
			return false, err
		}
		return false, unhealthyHost(err, "already runs this system")
	}
	markChecked()
	if len(s.Units.Broken) > 0 { // otherwise, deploy has activated the system again
		return false, degraded(h, s.Units.Broken, "already runs this system")
	}
	v.Status = tfhosts.Unchanged
	v.Message = "already runs this system"
	mentionRestart(h, want, s, v)
	return false, rebootIfNeeded(ctx, h, want, s.Pending, v)
}

// checkHealth runs the health checks that are due, and adds their results to the verdict.
func checkHealth(ctx context.Context, h *host.Host, when string, v *tfhosts.Verdict) error {
	results, err := health.Check(ctx, h, when)
	v.Health = append(v.Health, results...)
	return err
}

// checkHealthBefore runs the health checks that are due before a change. The change may be the fix, so "--allow unhealthy" goes on after a failure.
func checkHealthBefore(ctx context.Context, h *host.Host, v *tfhosts.Verdict) error {
	err := checkHealth(ctx, h, tfhosts.HealthBefore, v)
	unhealthy, isUnhealthy := errors.AsType[*health.Error](err)
	switch {
	case !isUnhealthy:
		return err
	case h.Settings.Allows(tfhosts.AllowUnhealthy): // each failed check has been a warning
		return nil
	}
	return &failure{
		status: tfhosts.CheckRefused, err: fmt.Errorf("%w; nothing was changed", err),
		hint: unhealthy.Hint.Advise("if this deploy is the fix, add", tfhosts.Allow(tfhosts.AllowUnhealthy, h.Name)),
	}
}

// activationOf returns how the settings of the node want the system to be activated. If the host
// has the system and its keys already, there is nothing to go back to.
func activationOf(h *host.Host, want system.Wanted, before system.State, newKeys bool) guard.Activation {
	hasIt := before.Has(want) && !newKeys
	a := guard.Activation{
		Wanted: want, Earlier: before.Activations, OnInhibitor: h.Settings.OnInhibitor,
		Guarded:       h.Settings.Guarded() && want.Goal != system.Boot && !hasIt,
		RejectsBroken: h.Settings.OnDegraded == "rollback" && !hasIt,
	}
	if want.Goal == system.Test {
		a.OnInhibitor = "" // a test changes nothing that boots
	}
	return a
}
