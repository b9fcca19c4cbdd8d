package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/guard"
	"fediversity.eu/tf-hosts/runner/health"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// failure is an error that knows its verdict.
type failure struct {
	status    tfhosts.Status
	err       error
	hint      tfhosts.Hint
	log       []string
	units     []string // that failed
	tolerated bool     // by the settings of the node
}

func (f *failure) Error() string { return f.err.Error() }

func (f *failure) Unwrap() error { return f.err }

// finish completes the verdict of a deploy that ended with err, and reports it.
func finish(ctx context.Context, h *host.Host, v tfhosts.Verdict, err error) tfhosts.Verdict {
	if err != nil {
		f := failureOf(h, err)
		v.Status = f.status
		v.Message = f.Error()
		v.Hint = f.hint
		v.Log = f.log
		v.FailedUnits = f.units
		v.Tolerated = f.tolerated
		if len(f.units) > 0 && len(f.log) == 0 {
			v.Log = tfhosts.LastLines(system.Journal(context.WithoutCancel(ctx), h, f.units), 40)
		}
	}
	guard.AddToHistory(ctx, h, v)
	if v.Rollback && v.Status == tfhosts.Deployed {
		v.Status = tfhosts.Restored
	}
	v.Seconds, v.Code, v.Ended = h.Seconds, v.ExitCode(), time.Now()
	h.Event(tfhosts.Event{Kind: tfhosts.EventVerdict, Verdict: &v, Message: v.Message})
	return v
}

// printSystems is a command that prints the running system and the one of the profile.
const printSystems = "readlink -f /run/current-system /nix/var/nix/profiles/system"

// judge compares the host after an activation with the wanted system, and fills in the verdict if
// everything is as wanted. unhealthy is the error of the health checks after the activation.
func judge(h *host.Host, a guard.Activation, after system.State, o guard.Outcome, unhealthy error, v *tfhosts.Verdict) error {
	failed := after.Units.Broken
	staged := a.Goal == system.Boot && after.Running != a.Path
	if staged { // whatever has failed belongs to the old system
		failed = nil
	}
	if staged && len(a.Keys) > 0 {
		warnOfFailures(h, after)
	}
	switch wrong := after.Differences(a.Wanted); {
	case len(wrong) > 0:
		f := &failure{
			status: tfhosts.Degraded, units: failed, log: v.Log,
			err:  errors.New("the activation has ended, but the host does not use the new system everywhere: " + joined(wrong)),
			hint: tfhosts.Advise("apply again; to see what the host runs", h.SSH(printSystems)),
		}
		if len(wrong) == 1 && wrong[0].Part == "default" {
			explainDefault(h, after, f)
		}
		return f
	case after.ScriptFailed && !staged:
		return scriptFailed(h, "the host keeps its system and its keys", o.Cause)
	case unhealthy != nil:
		f := unhealthyHost(unhealthy, describeKept(a, v))
		f.units = failed
		f.log = journalOf(failed, o)
		if len(failed) > 0 {
			f.err = fmt.Errorf("%w; these units failed too: %s", f.err, strings.Join(failed, " "))
		}
		return f
	case len(failed) > 0:
		f := degraded(h, failed, describeKept(a, v))
		f.log = journalOf(failed, o)
		return f
	case a.OnlyKeys:
		v.Status = tfhosts.Deployed
		v.Message = "has its keys; the system is unchanged" + describeUnits(after)
		return nil
	}
	succeed(h, a.Wanted, after, o.Reason, v)
	return nil
}

// describeKept returns what a host has after an activation that it has not undone.
func describeKept(a guard.Activation, v *tfhosts.Verdict) string {
	switch {
	case a.OnlyKeys:
		return "the host has the new keys"
	case v.Rollback:
		return "the earlier system runs again"
	case v.OldPath == a.Path:
		return "already runs this system"
	}
	return "the new system runs"
}

// journalOf returns the journal of some units if an activation has read it. Otherwise finish does so.
func journalOf(failed []string, o guard.Outcome) []string {
	if !slices.Equal(failed, o.Broken) {
		return nil
	}
	return o.Journal
}

// describeUnits returns the end of a sentence about a successful deploy, or "" if all units are well.
func describeUnits(after system.State) (text string) {
	add := func(what string, names []string) {
		if len(names) > 0 {
			text += "; " + what + ": " + strings.Join(names, " ")
		}
	}
	add("units that had failed before", after.Units.Failed())
	add("units that have recovered", after.Units.Recovered)
	add("still running", after.Units.Unfinished)
	return text
}

// journalsShown limits the old failures whose journals a warning has.
const journalsShown = 3

// warnOfUnits reports the units that do not decide a verdict: old failures, the units of users, and jobs that still run.
func warnOfUnits(ctx context.Context, h *host.Host, after system.State, o guard.Outcome) {
	if others := after.Units.OldFailures; len(others) > 0 {
		journal := system.Journal(ctx, h, others[:min(len(others), journalsShown)])
		head := "these units fail, but not because of this deploy: " + tfhosts.SomeOf(others)
		h.Warn("verify", strings.Join(append([]string{head}, tfhosts.LastLines(journal, 10*journalsShown)...), "\n  | "))
	}
	if len(after.Units.Recovered) > 0 {
		h.Notice("units.recovered", "these units were failing before, and have recovered: "+tfhosts.SomeOf(after.Units.Recovered))
	}
	if len(after.Units.Unwanted) > 0 {
		h.Warn("verify", "these units had failed, and were not started again, because no other unit wants them: "+tfhosts.SomeOf(after.Units.Unwanted))
	}
	if users := guard.FailedUsers(o.Log); len(users) > 0 {
		h.Warn("verify", "the switch could not activate the units of these users: "+tfhosts.SomeOf(users)+"; its log is in "+guard.SavedLog)
	}
	for _, job := range after.Units.Unfinished[:min(len(after.Units.Unfinished), tfhosts.SmallFleet)] {
		result := "its result is not known yet"
		if slices.Contains(after.Units.Broken, job) {
			result = "it counts as failed until it has succeeded"
		}
		h.Warn("verify", fmt.Sprintf("%s is still running, so %s; to wait longer than %s s, raise runner.limits.units", job, result, host.Seconds(h.Limits.Watch.Units)))
	}
}

// AllowReboot returns the advice for a system that NixOS starts only with a reboot.
func AllowReboot(settings tfhosts.NodeSettings) string {
	switch {
	case settings.Goal == system.Test:
		return "such a system cannot run as a test; deploy it with --reboot-if-needed"
	case settings.Local:
		return `set "on_inhibitor": "boot" in the runner settings, run the command again, and then reboot this machine`
	}
	return "to allow the reboot, add --reboot-if-needed"
}

// warnOfFailures names what still fails although the host has its keys. It may need a key, or may have nothing to do with one.
func warnOfFailures(h *host.Host, s system.State) {
	failures := s.Units.Failed()
	if s.ScriptFailed {
		failures = append(failures, "the activation script")
	}
	if len(failures) > 0 {
		h.Warn("verify", "the host has its keys, but has not recovered from these failures: "+strings.Join(failures, ", "))
	}
}

// scriptFailed describes a host whose activation script fails, and that has nothing better to return to. No setting tolerates that.
func scriptFailed(h *host.Host, what string, cause []string) *failure {
	return &failure{
		status: tfhosts.Degraded, err: errors.New(what + ", but the activation script has failed"), log: cause,
		hint: tfhosts.Advise("fix the error above, then apply again; to see the whole log", h.SSHRoot("cat "+guard.SavedLog)),
	}
}

// explainDefault adds to the failure where a wrong boot default comes from, and how to correct it.
func explainDefault(h *host.Host, s system.State, f *failure) {
	source := s.LoaderFile
	switch {
	case s.EarlierLoader != "":
		source += ", because the firmware still starts " + s.EarlierLoader
		f.hint = tfhosts.Advise("put the new boot loader first in the firmware's boot order, for example with efibootmgr; or set boot.loader.efi.canTouchEfiVariables, and apply with", installLoader(h))
	case s.LoaderVariable != "":
		source = "the EFI variable LoaderEntry" + s.LoaderVariable
		f.hint = tfhosts.Advise("remove the variable, then apply again", h.Exec("bootctl", "set-"+strings.ToLower(s.LoaderVariable), ""))
	default:
		f.hint = tfhosts.Advise("check whether the boot partition is mounted, and whether the system selects another entry, as GRUB does with default = \"saved\"; to install the boot loader again, apply with", installLoader(h))
	}
	f.err = fmt.Errorf("%w; the default is from %s", f.err, source)
}

// loaderFailed reports whether the installer of a boot loader has failed during the activation.
func loaderFailed(o guard.Outcome) bool {
	return slices.ContainsFunc(o.Log, func(line string) bool { return strings.Contains(line, "Failed to install bootloader") })
}

func joined(wrong []system.Difference) string {
	var parts []string
	for _, d := range wrong {
		parts = append(parts, d.String())
	}
	return strings.Join(parts, "; ")
}

// degraded describes a host that runs the wanted system, with units that failed.
func degraded(h *host.Host, failed []string, what string) *failure {
	return &failure{
		status: tfhosts.Degraded, units: failed, tolerated: h.Settings.OnDegraded == "warn",
		err:  fmt.Errorf("%s, but these units failed: %s", what, strings.Join(failed, " ")),
		hint: tfhosts.Advise("", h.Journal(failed...)),
	}
}

// unhealthyHost describes a host that runs the wanted system, but fails its health checks.
func unhealthyHost(err error, what string) *failure {
	f := &failure{status: tfhosts.Degraded, err: fmt.Errorf("%s, but %w", what, err), hint: tfhosts.Say("apply again")}
	if failed, ok := errors.AsType[*health.Error](err); ok {
		f.hint = failed.Hint
	}
	return f
}

// succeed fills in the verdict of a host that has the wanted system.
func succeed(h *host.Host, want system.Wanted, s system.State, reason string, v *tfhosts.Verdict) {
	if want.Goal == system.Boot && s.Running != want.Path {
		v.Status = tfhosts.RebootPending
		v.Message = "the next boot starts the new system"
		v.Hint = rebootCommand(h)
		if reason != "" {
			v.Message += ": " + reason
		}
		return
	}
	v.Status = tfhosts.Deployed
	v.Message = "runs the new system"
	v.Hint = nil
	if v.Rollback {
		_, name, _ := strings.Cut(filepath.Base(want.Path), "-")
		v.Message = "runs " + name + " again"
	}
	if s.Specialisation != "" {
		v.Message += " in the specialisation " + s.Specialisation
	}
	if want.Goal == system.Test {
		v.Message += " until the next boot; profile and boot default are unchanged"
	}
	if reason != "" {
		v.Message += ", " + reason
	}
	v.Message += describeUnits(s)
	if s.DefaultUnknown {
		v.Message += "; the boot default could not be read from " + cmp.Or(s.LoaderFile, "any known place")
	}
	if h.Settings.InstallBootloader && s.LoaderFile != "" {
		v.Message += "; the boot loader was installed"
	}
	mentionRestart(h, want, s, v)
}

// installLoader returns the flags that install the boot loader of only this host. Without --on, every node would be deployed again.
func installLoader(h *host.Host) tfhosts.Command {
	return tfhosts.Flag("--on", h.Name, "--install-bootloader")
}

// repairLoader returns the command that installs the boot loader of the host's profile, and deploys nothing.
func repairLoader(h *host.Host) tfhosts.Command {
	return h.Exec("env", "NIXOS_INSTALL_BOOTLOADER=1", "/nix/var/nix/profiles/system/bin/switch-to-configuration", "boot")
}

// rebootCommand returns the command that reboots the host, on trial unless it is this machine.
func rebootCommand(h *host.Host) tfhosts.Hint {
	if h.Settings.Local {
		return tfhosts.Advise("on this machine", h.SSHRoot("systemctl reboot"))
	}
	return tfhosts.Advise("", tfhosts.Cmd("reboot", "--on", h.Name)).In(h.HintFlags)
}

func mentionRestart(h *host.Host, want system.Wanted, s system.State, v *tfhosts.Verdict) {
	if len(s.Pending) > 0 && want.Goal != system.Test {
		v.Message += "; needs a reboot for: " + strings.Join(s.Pending, " ")
		v.Hint = rebootCommand(h)
	}
}

// unknownResult describes an activation that continues on the host, but whose result could not be read.
func unknownResult(h *host.Host, o guard.Outcome, err error, log []string) error {
	if o.Record == "" { // it has not begun
		return err
	}
	if step, ok := errors.AsType[*host.StepError](err); ok && step.Op == "reboot.wait" {
		return notBack(err, o.Fallback)
	}
	if o.Succeeded() {
		return &failure{status: statusOf(err), log: log, err: fmt.Errorf("the activation has ended, but its result is unknown: %w", err), hint: tfhosts.Say("apply again to check the host")}
	}
	return &failure{
		status: statusOf(err), log: log,
		err:  fmt.Errorf("the activation started, but its result is unknown: %w", err),
		hint: tfhosts.Advise("the host finishes the activation on its own; to see the result", h.SSHRoot("tail -n 20 "+guard.LogFile(o.Record)+" "+guard.RecordFile(o.Record))),
	}
}

// excerpt returns the lines of the log that explain an outcome. last are its last lines, which after a rollback are those of
// the rollback.
func excerpt(o guard.Outcome, last []string) []string {
	switch {
	case o.Result == "rolled_back":
		return o.Cause
	case o.Result == "rollback_failed" && len(o.Cause) > 0:
		return slices.Concat(o.Cause, []string{"…"}, last)
	}
	return last
}

// notActivated describes an activation after which the new system does not stay.
func notActivated(h *host.Host, a guard.Activation, o guard.Outcome, v *tfhosts.Verdict) error {
	f := &failure{status: tfhosts.CheckRefused, log: slices.Concat(excerpt(o, v.Log), o.TrialJournal, o.Journal), units: o.Broken}
	old := cmp.Or(v.OldPath, "the old system")
	if a.OnlyKeys {
		old = "the old keys"
	}
	check := a.Path + "/bin/switch-to-configuration check"
	switch o.Result {
	case "rolled_back":
		f.status = tfhosts.RolledBack
		f.err = fmt.Errorf("the host rolled back to %s: %s", tfhosts.ShortPath(old), o.Reason)
		if v.Rollback {
			f.err = fmt.Errorf("the earlier system could not be restored: %s; the host runs %s again", o.Reason, old)
		}
		if o.Stranded != nil {
			f.status = tfhosts.RollbackFailed
			f.err = fmt.Errorf("%w, but tf-hosts cannot log in: %w", f.err, o.Stranded)
			f.hint = tfhosts.Say("use the host's console to check whether sshd and the network are running")
			if errors.Is(o.Stranded, remote.ErrBecome) {
				f.hint = tfhosts.Say("log in as root, for example on the host's console, and repair sudo for " + h.Node.Username)
			}
			break
		}
		explainRollback(h, o, f)
		if a.OnlyKeys || o.Kind == guard.KeyFailed {
			f.hint = tfhosts.Advise("correct the key and apply again; to see what the host has logged", h.SSHRoot("journalctl --boot --lines=200"))
		} else if v.Rollback && loaderFailed(o) { // an apply would deploy the system that the user wants to leave
			f.hint = tfhosts.Advise("fix the error of the boot loader above, and roll back again; if the loader is missing or damaged, first install it", repairLoader(h))
		} else if v.Rollback && len(o.Cause) > 0 && o.Kind == guard.ScriptFailed {
			f.hint = tfhosts.Say("fix the error above; if the host has lost a key, bring it back with an apply first, because a rollback sends none")
		} else if late := lateKeys(a.Keys); len(late) > 0 && o.Kind == guard.TimedOut {
			f.hint = tfhosts.Say("these keys arrive only after the switch: " + strings.Join(late, " ")).
				Say(`if a service waits for one, set its "when" to "before", or its uploadAt to "pre-activation"`)
		}
	case "rollback_failed":
		f.status = tfhosts.RollbackFailed
		f.err = fmt.Errorf("%s, and the host could not roll back to %s completely", o.Reason, old)
		f.hint = tfhosts.Advise("see what the host runs", h.SSH(printSystems))
		if a.OnlyKeys {
			f.hint = tfhosts.Say("if the activation fails with the old keys too, they are not its cause; another apply then keeps the new keys")
		}
		if loaderFailed(o) {
			f.hint = tfhosts.Advise("do not reboot before the boot loader is complete; fix the error above, then install it", repairLoader(h))
		}
	case "superseded":
		f.status = tfhosts.Degraded
		f.err = fmt.Errorf("the activation was not completed: %s", o.Reason)
		f.hint = tfhosts.Advise("see what the host runs", h.SSH(printSystems))
	case "init_changed":
		f.err = errors.New("the new system needs a reboot: its init interface changed (exit 100); nothing was activated")
		f.hint = tfhosts.Say(AllowReboot(h.Settings))
	case "check_refused":
		f.err = errors.New("the pre-switch checks of the new system failed; nothing was changed")
		f.hint = tfhosts.Advise("see why", h.SSHRoot("cat "+guard.SavedLog))
		if o.Kind == guard.Inhibited {
			f.err = errors.New("NixOS refuses to switch to the system without a reboot; nothing was changed")
			f.hint = tfhosts.Say(AllowReboot(h.Settings))
		}
	case "stops_deployer":
		explainStoppedDeployer(o, f)
		if unit, _, _ := strings.Cut(o.Reason, " "); slices.ContainsFunc(a.Keys, func(k tfhosts.KeyFile) bool { return slices.Contains(k.Restart, unit) }) {
			f.hint = f.hint.Say(`if a key has changed, remove the unit from its "restart"`)
		}
	case "check_timeout":
		f.status = tfhosts.Timeout
		f.err = fmt.Errorf("the new system's pre-switch checks did not end within %s; nothing was changed", h.Limits.Command)
	case "check_failed":
		f.err = fmt.Errorf("the new system's pre-switch checks could not be run (exit %s); nothing was changed", o.Reason)
		f.hint = tfhosts.Advise("see why", h.SSHRoot(check))
		if o.Reason == "127" {
			f.hint = tfhosts.Advise("the checks need the program \"timeout\"; to see whether the host has it", h.SSHRoot("command -v timeout"))
		}
	case "locked":
		f.status = tfhosts.Locked
		f.err = errors.New("another run is changing the host")
		if o.Reason != "" {
			f.err = fmt.Errorf("%w: %s", f.err, o.Reason)
		}
		f.hint = tfhosts.Say("wait until it has ended, then apply again")
	case "not_started":
		f.err = fmt.Errorf("the activation could not be started; nothing was changed: %s", o.Reason)
		f.hint = tfhosts.Advise("see the log on the host", h.SSHRoot("cat "+guard.SavedLog))
		if o.Kind == guard.Unwritable {
			f.hint = tfhosts.Advise("check whether the disk of the host is full", h.SSHRoot("df --output=file,avail,iavail /nix/var /run"))
		}
	case "unread":
		f.status = tfhosts.Timeout
		f.err = errors.New("the result of the activation is unknown, because a later run has deleted its record")
		f.hint = tfhosts.Advise("see what the host runs", h.SSH(printSystems))
	default:
		f.status = tfhosts.RollbackFailed
		f.err = errors.New("the activation ended without a result")
		f.hint = tfhosts.Advise("see its log on the host", h.SSHRoot("cat "+guard.LogFile(o.Record)))
	}
	return f
}

// explainStoppedDeployer describes a switch that was refused because tf-hosts would not survive it.
func explainStoppedDeployer(o guard.Outcome, f *failure) {
	stopped, own, _ := strings.Cut(o.Reason, " ")
	what := own
	if stopped != own {
		what = stopped + " and with it " + own
	}
	f.err = fmt.Errorf("the switch would stop or restart %s, which runs tf-hosts; nothing was changed", what)
	f.hint = tfhosts.Say("run tf-hosts from a login session or on another machine")
	if name, ok := strings.CutSuffix(stopped, ".service"); ok {
		f.hint = f.hint.Say(fmt.Sprintf("or keep the service in the system, set systemd.services.%q.restartIfChanged = false, and restart it after the deploy", tfhosts.PlainOr(name, "NAME")))
	}
}

// explainRollback adds to the failure why the host rolled back, and what to do about it.
func explainRollback(h *host.Host, o guard.Outcome, f *failure) {
	journal := h.SSHRoot("journalctl --boot --priority=warning --lines=50")
	unhealthy, isUnhealthy := errors.AsType[*health.Error](o.Rejected)
	switch {
	case o.Kind == guard.Hollow:
		f.hint = tfhosts.Say("the host has the system as it was built, so the build is wrong; look for damaged inputs on the machine that built it: nix-store --verify --check-contents")
	case o.Kind == guard.Restarted:
		f.hint = tfhosts.Advise("apply again; if it was not a power cut or somebody's reboot, see the end of the last boot", h.SSHRoot("journalctl --boot=-1 --lines=50"))
	case loaderFailed(o) && !h.Settings.InstallBootloader:
		f.hint = tfhosts.Advise("fix the error of the boot loader above; if the loader is missing or damaged, apply with", installLoader(h))
	case isUnhealthy: // a check by hand would ask the old system
		f.hint = tfhosts.Advise("see what the new system logged before the rollback", h.SSHRoot("journalctl --boot --lines=200"))
		if len(f.units) == 0 {
			f.units = unhealthy.Units
			f.log = append(f.log, unhealthy.Journal...)
		}
	case o.Late:
		f.err = fmt.Errorf("%w; the health checks passed, but too late", f.err)
		f.hint = tfhosts.Say(fmt.Sprintf("the host has heard nothing from tf-hosts for %s; if your link has such gaps, raise runner.limits.guard", h.Limits.Guard))
	case errors.Is(o.LoginFailed, remote.ErrBecome) && o.Kind != guard.ScriptFailed:
		if o.Kind != guard.Rejected { // otherwise, it is the reason already
			f.err = fmt.Errorf("%w; on the new system: %w", f.err, o.LoginFailed)
		}
		f.hint = tfhosts.Say("let " + h.Node.Username + " keep sudo and its password in the new system; to change either, deploy once as another user")
	case errors.Is(o.LoginFailed, remote.ErrAuth):
		user := h.Node.Username
		f.hint = tfhosts.Say("the new system refuses the login of " + user + ": add your public key to users.users." + user + ".openssh.authorizedKeys.keys")
	case o.Kind == guard.Unconfirmed:
		if o.LoginFailed != nil {
			f.err = fmt.Errorf("%w; tf-hosts could not log in to the new system: %w", f.err, o.LoginFailed)
		}
		f.hint = tfhosts.Advise("to change the address or the SSH port, first let the host listen on both; for other causes, see its warnings", journal)
	default:
		f.hint = tfhosts.Advise("fix the system and apply again; to see the whole log of the activation", h.SSHRoot("cat "+guard.SavedLog))
	}
}

// failureOf returns the verdict of any error.
func failureOf(h *host.Host, err error) *failure {
	f, ok := errors.AsType[*failure](err)
	if !ok {
		f = &failure{status: statusOf(err), err: err}
	}
	switch {
	case f.hint != nil:
	case f.status == tfhosts.NotStarted:
		f.err = errors.New("interrupted before the activation; nothing was changed")
		f.hint = tfhosts.Say("apply again to deploy the node")
	case errors.Is(err, tfhosts.ErrElsewhere):
		f.hint = tfhosts.Say(`run tf-hosts on that machine, whose host name must be the name of the node; or set "host" of the node`)
	case errors.Is(err, remote.ErrBecome), errors.Is(err, remote.ErrPrompt):
		f.hint = tfhosts.Advise("to test whether the user gets a root shell", h.SSHRoot("/bin/sh -c id"))
	default:
		f.hint = hintFor(h, f.status, err)
	}
	f.hint = f.hint.In(h.HintFlags)
	return f
}

func statusOf(err error) tfhosts.Status {
	step, ok := errors.AsType[*host.StepError](err)
	if !ok {
		step = &host.StepError{}
	}
	switch {
	case errors.Is(err, host.ErrInterrupted):
		return tfhosts.NotStarted
	case errors.As(err, new(*remote.HostKeyError)):
		return tfhosts.HostKeyChanged
	case errors.Is(err, remote.ErrAuth), errors.Is(err, remote.ErrBecome), errors.Is(err, remote.ErrShell):
		return tfhosts.AuthFailed
	case errors.Is(err, remote.ErrUnreachable), errors.Is(err, remote.ErrLost), step.Op == "connect":
		return tfhosts.Unreachable
	case step.Limit > 0, errors.Is(err, remote.ErrTimeout), errors.Is(err, context.DeadlineExceeded):
		return tfhosts.Timeout
	}
	switch step.Op {
	case "build":
		return tfhosts.BuildFailed
	case "root.link", "substitute", "space.check", "copy", "copy.verify", "copy.repair", "copy.sync", "copy.check":
		return tfhosts.CopyFailed
	case "health.before", "reboot.check", "keys.compare", "keys.stage", "activate.start":
		return tfhosts.CheckRefused
	case "activate.wait", "activate.result", "reboot.start", "reboot.resume", "units.watch", "verify":
		return tfhosts.Timeout
	}
	return tfhosts.Unreachable
}

func hintFor(h *host.Host, s tfhosts.Status, err error) tfhosts.Hint {
	switch s {
	case tfhosts.Unreachable:
		if remote.IsOff(err) {
			return tfhosts.Advise("to check whether the host can be reached", h.SSH("true")).Say(`if it is often off, set "optional": true`)
		}
		if host.ExitCode(err) == 0 {
			return tfhosts.Advise("to check whether the host can be reached", h.SSH("true"))
		}
	case tfhosts.AuthFailed:
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
			return tfhosts.Say("correct key_file in the setup file, or let your user read that file")
		}
		return tfhosts.Advise("correct username or key_file in the setup file, or add your public key to the host; to test the login", h.SSH("true"))
	case tfhosts.HostKeyChanged:
		place := "your setup file"
		if h.PinFile != "" {
			place = h.PinFile + `, and to the output "machines" if that has a host_key`
		}
		return tfhosts.Advise("if the host is new or was reinstalled, copy its new key to "+place+"; to see it", tfhosts.Cmd("init", h.Name))
	case tfhosts.BuildFailed:
		if hint := nix.HintOfMachine(err); hint != nil {
			return hint
		}
		if h.Node.ConfigIdentity == "" || h.Settings.BuildOn == "target" {
			return tfhosts.Say("fix the build, then run the same command again")
		}
		return tfhosts.Advise("build the system alone to see the whole log", tfhosts.Shell("nix-store --realise "+shellescape.Quote(h.Node.ConfigIdentity)))
	case tfhosts.CopyFailed:
		return tfhosts.Say("run the same command again; it only copies what the host does not have yet")
	case tfhosts.Timeout:
		return tfhosts.Advise("raise the time limit of this step in runner.limits, or see what the host is waiting for", h.SSH("systemctl list-jobs"))
	}
	return tfhosts.Advise("try to log in and look for errors", h.SSH("systemctl --failed"))
}
