// Package guard makes a host activate a system, and roll back to the old one unless the deployer
// confirms the new one.
//
// The work is done by activate.sh. It runs on the host in a systemd unit of its own, so it goes
// on if the connection breaks or the deployer dies. It writes each step into a record, which is in
// memory and has a copy on disk. With the record, the host recovers after a crash, and the next
// deploy finds out how the activation ended.
//
// A system is tried by a switch, or by a boot: see trial.go and boot.sh.
package guard

import (
	"cmp"
	"context"
	_ "embed" // the scripts
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/units"
	"fediversity.eu/tf-hosts/runner/health"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/keys"
	"fediversity.eu/tf-hosts/runner/system"
)

// Activation is what a host should activate, and how.
type Activation struct {
	// Wanted has the goal Switch, Boot or Test.
	system.Wanted
	// Guarded: the host rolls back unless the deployer confirms the new system.
	Guarded bool
	// RejectsBroken is on_degraded = "rollback". The host then waits for the deployer even without Guarded.
	RejectsBroken bool
	// OnInhibitor is "boot" if a system that refuses to be activated should boot next.
	OnInhibitor string
	// Rollback: the host ran the system before, so its pre-switch checks are skipped.
	Rollback bool
	// Keep is runner.Request.Keep.
	Keep string
	// Keys are put in place with the system, and restored with the old one.
	Keys []tfhosts.KeyFile
	// OnlyKeys activates the system that runs again, whichever it is. The goal is Test.
	OnlyKeys bool
	// Trial is why the host boots the system once instead of switching to it, or "" if it does not. Guarded must be set.
	Trial string
	// LostKeys returns the keys that the host needs after that boot, if Keys is empty. It may be nil.
	LostKeys func(context.Context) ([]tfhosts.KeyFile, error)
	// Earlier are the records that system.Observe found on the host.
	Earlier []string
	// Begun is called when the host has started the activation.
	Begun func()
}

// Outcome is how an activation ended.
type Outcome struct {
	// Record is the name of the record on the host. It is empty if nothing has begun.
	Record string
	// Result is the result in one word. Most of them come from activate.sh:
	//
	//	deployed, degraded, reboot_pending           the new system stays
	//	rolled_back, rollback_failed                 the host rolled back, or tried to
	//	locked, not_started, init_changed,
	//	stops_deployer,
	//	check_refused, check_failed, check_timeout   nothing was changed
	//	superseded                                   somebody else has switched the host, so nothing was undone
	//	no_result                                    the activation ended without a result
	//	unread                                       somebody else has removed the result
	Result string
	// Reason is the rest of the result. It is for people, except with stops_deployer (two units) and check_failed (an exit code).
	Reason string
	// Kind classifies Reason. It is empty if the reason needs no treatment of its own.
	Kind Kind
	// Old is the system that ran before, if it is known.
	Old string
	// Watch follows the units of the new system. If the host has waited for a confirmation, it has begun. system.Verify completes it.
	Watch *units.Watch
	// Broken are the units that had failed by the time of the confirmation. Journal has their last lines, and TrialJournal those of a failed trial boot.
	Broken, Journal, TrialJournal []string
	// Log is the end of what the activation printed. After a rollback, Cause has the lines that led to it.
	Log, Cause []string

	// Checked: the checks ran while the host waited for the confirmation.
	Checked bool
	// Rejected is why this deploy asked the host to roll back.
	Rejected error
	// LoginFailed is why nobody could log in to the new system, or become root there.
	LoginFailed error
	// Late: the checks passed, but only after the host had begun to roll back.
	Late bool
	// Stranded is why nobody can log in after the rollback.
	Stranded error

	// Fallback is the system that the host boots if a trial boot fails. It is empty without a trial boot.
	Fallback string
	// Rebooted: the host has restarted for a trial boot. TrialBoot is its boot ID, if the host knows it.
	Rebooted  bool
	TrialBoot string

	// state is that of the activation: alive, ended, gone (it ended without a result), or none (there is no record). A trial
	// boot adds armed (it waits for the reboot), booted (it waits for the deployer), leaving (it reboots into Fallback) and
	// keyless (it has booted Fallback, and waits for its keys).
	state  string
	boot   string // remote.Conn.BootID, during a trial boot
	phase  string // the last one in the record; see activate.sh
	logged int    // the lines of the log that were read
	// unstarted are the units that the switch could not start.
	unstarted []string
	// deadline is how long the host waits for the confirmation, or 0 if it does not or no longer.
	deadline time.Duration
}

// Kind is a code with which activate.sh classifies the reason for a result.
type Kind string

// The kinds of reasons.
const (
	KeyFailed    Kind = "key"         // a key could not be written
	ScriptFailed Kind = "script"      // the activation script has failed
	TimedOut     Kind = "timeout"     // a switch, a boot or a restart of units did not end
	Hollow       Kind = "hollow"      // the switch has succeeded, but has not activated the system
	Restarted    Kind = "restarted"   // the host has restarted in the middle
	Unconfirmed  Kind = "unconfirmed" // the deadline has passed
	Rejected     Kind = "rejected"    // a deployer has asked for the rollback, and the reason is its own
	Unwritable   Kind = "unwritable"  // the record or the lock could not be written
	Inhibited    Kind = "inhibited"   // NixOS refuses to switch to the system without a reboot
	Meanwhile    Kind = "meanwhile"   // another run has activated the system
)

// Succeeded reports whether the new system stays.
func (o Outcome) Succeeded() bool {
	return o.Result == "deployed" || o.Result == "degraded" || o.Result == "reboot_pending"
}

// Unchanged reports whether the host kept its system, or has it again.
func (o Outcome) Unchanged() bool {
	switch o.Result {
	case "rolled_back", "locked", "not_started", "init_changed", "stops_deployer", "check_refused", "check_failed", "check_timeout":
		return true
	}
	return o.Record == ""
}

// Unit returns the systemd unit of the activation, or "".
func (o Outcome) Unit() string {
	if o.Record == "" {
		return ""
	}
	return "tf-hosts-" + o.Record + ".service"
}

// Activate has the host activate a system and returns how that ended. If the host waits for a
// confirmation, Activate watches its services, logs in again and calls check: the host keeps the new system only if
// all that succeeds. An activation that has begun is completed even if ctx ends.
//
// If the host already activates the same system for a deployer that was killed, or for another
// one, Activate confirms that activation. A second one would restart the services again.
//
// If Outcome.Succeeded, the caller completes the watch and then calls Release.
func Activate(ctx context.Context, h *host.Host, a Activation, check func(context.Context) error) (Outcome, error) {
	if ctx.Err() != nil {
		return Outcome{}, host.Interrupted(ctx)
	}
	ctx = context.WithoutCancel(ctx)
	if name := underWay(a); name != "" && len(a.Keys) == 0 && !h.Settings.InstallBootloader { // the other run may have other keys
		h.Notice("activate.wait", "another run is already activating this system on the host: "+name)
		o, err := wait(ctx, h, name, a, check)
		if err != nil || o.Succeeded() || o.Rejected != nil {
			return o, err
		}
	}
	if len(a.Keys) > 0 {
		if err := keys.Stage(ctx, h, h.ID, a.Keys); err != nil {
			return Outcome{}, err
		}
	}
	if o, err := start(ctx, h, a); err != nil || o.Result != "" {
		return o, err
	}
	if a.Begun != nil {
		a.Begun()
	}
	o, err := wait(ctx, h, h.ID, a, check)
	if o.Kind != Meanwhile && (a.Goal != system.Boot || o.Rebooted) { // the first has no entry, and the second another verdict
		h.Entry.Verdict = tfhosts.Status(o.Result)
	}
	return o, err
}

var (
	//go:embed activate.sh
	activateBody string
	//go:embed keys.sh
	keyFunctions string
	//go:embed entries.sh
	entryFunctions string
	//go:embed boot.sh
	bootFunctions string
	//go:embed accounts.sh
	accountFunctions string
	//go:embed previous.sh
	rootFunctions string
	//go:embed deployer.sh
	deployerFunction string
	//go:embed launch.sh
	launchFunction string
	//go:embed start.sh
	startBody string
	//go:embed settle.sh
	settleBody string
	//go:embed wait.sh
	waitBody string
	//go:embed confirm.sh
	confirmBody string
	//go:embed renew.sh
	renewBody string
)

// shebang allows "local", because the /bin/sh of NixOS is bash.
const shebang = "#!/bin/sh\n# shellcheck disable=SC3043\n"

// activateScript returns the program that activates a system on the host.
func activateScript() []byte {
	return []byte(shebang + remote.LineFunctions + system.Systems + system.BootDefault + system.ScriptFunctions + system.UnitFunctions + units.LogFunction +
		history.Functions + remote.LockFunctions + remote.DeployerFunction + deployerFunction + launchFunction + keyFunctions + entryFunctions + bootFunctions +
		steps.BootUnitFunctions + accountFunctions + rootFunctions + activateBody)
}

// askWithProgram runs a script that gets activate.sh as its input.
func askWithProgram(ctx context.Context, h *host.Host, body string, args ...string) error {
	cmd := host.Command(system.RecordFunctions+launchFunction+body, args...)
	cmd.Stdin = sentProgram()
	cmd.StdinIsCode = true
	_, err := h.AskCommand(ctx, cmd)
	return err
}

func sentProgram() []byte { return []byte(host.WithoutComments(string(activateScript()))) }

// start starts the activation on the host.
func start(ctx context.Context, h *host.Host, a Activation) (Outcome, error) {
	var o Outcome
	var guard, trial time.Duration
	if a.Guarded || a.RejectsBroken {
		guard = h.Limits.Guard
	}
	if a.Trial != "" {
		trial = h.Limits.BootGuard
	}
	if a.OnlyKeys {
		a.Goal = "keys"
	}
	err := h.Step(ctx, "activate.start", h.Limits.Command, func(ctx context.Context) error {
		o.Record = h.ID // from here on, the host may begin
		err := askWithProgram(ctx, h, startBody, h.ID,
			"new "+a.Path, "undo "+a.Keep, "action "+a.Goal, "inhibitor "+a.OnInhibitor,
			"run "+h.RunID, "who "+h.RunID+" since "+time.Now().UTC().Format(time.RFC3339),
			"guard "+host.Seconds(guard), "wait "+host.Seconds(lockWait(h.Limits)), "limit "+host.Seconds(h.Limits.Activate),
			"check "+host.Seconds(h.Limits.Command), "units "+host.Seconds(h.Limits.Watch.Units),
			"rollback "+strconv.FormatBool(a.Rollback), "deployer "+remote.Deployer(), "keys "+strconv.FormatBool(len(a.Keys) > 0),
			"trial "+host.Seconds(trial), "haskeys "+strconv.FormatBool(len(h.Keys) > 0), "checks "+host.Seconds(h.Limits.Watch.Longest()+health.Limit(h, tfhosts.HealthAfter)),
			"unattended "+strconv.FormatBool(!needsConfirmation(h, a)),
			"install "+map[bool]string{true: "1"}[h.Settings.InstallBootloader], "details "+history.Details(h.Entry))
		if failed, ok := errors.AsType[*host.ScriptError](err); ok {
			o = Outcome{Result: "not_started", Kind: Unwritable, Reason: failed.Error(), Log: tfhosts.LastLines(string(failed.Stderr), 20)}
			return nil
		}
		return err
	})
	return o, err
}

// needsConfirmation reports whether the deployer could reject the system. On the local machine it has no login to test, and
// may not outlive a switch that ends the desktop session.
func needsConfirmation(h *host.Host, a Activation) bool {
	return !h.Conn().Target().Local || a.RejectsBroken || health.Limit(h, tfhosts.HealthAfter) > 0
}

// lockWait is how long the host waits for another activation to end. One whose deployer was
// killed ends when its guard expires.
func lockWait(l host.Limits) time.Duration { return l.Command + l.Guard }

// wait waits for an activation to end. If the host waits for a confirmation, wait confirms the new
// system or makes the host roll back.
func wait(ctx context.Context, h *host.Host, record string, a Activation, check func(context.Context) error) (Outcome, error) {
	o := Outcome{Record: record}
	l := h.Limits
	if a.Guarded {
		o.deadline = l.Guard
	}
	// Two locks, the checks, the end of a boot, the switch, and a rollback with two more switches.
	limit := 2*lockWait(l) + l.Command + 3*l.Activate + l.Watch.Units + 2*l.Connect
	if err := o.await(ctx, h, "activate.wait", limit, "confirm", &a); err != nil {
		return o, err
	}
	o.Watch = system.NewWatch(h, units.Change{Unstarted: o.unstarted, Reloaded: unitsIn(o.Log, reloadLine)})
	if o.state == "alive" {
		if err := o.confirm(ctx, h, a, check); err != nil {
			h.Warn("activate.confirm", "the new system was not confirmed: "+err.Error())
			defer h.Waits(loginPatience, "waiting for the host to roll back", time.Time{})()
		}
		o.deadline = 0
		limit := l.Guard + 4*l.Activate + 2*l.Connect + l.Command
		if err := o.await(ctx, h, "activate.result", limit, "", nil); err != nil {
			return o, err
		}
	}
	switch {
	case o.Succeeded():
	case o.state == "none":
		o.Result = "unread"
	case o.Result == "" && o.phase == "": // it writes the first phase before it changes anything
		o.Result = "not_started"
		o.Kind = Unwritable
		o.Reason = "its record could not be written"
	case o.Result == "":
		o.Result = "no_result"
	default:
		if o.Result == "rolled_back" {
			// The current connection may be older than the activation, and prove nothing.
			o.Stranded = h.AttendedStep(ctx, "rollback.login", l.Connect, h.LogInAgain)
		}
		Release(ctx, h, record, o.afterRollback(ctx, h))
	}
	return o, nil
}

// afterRollback judges the units of a host that has rolled back. Those that the rollback has not repaired stay broken. If the host cannot be
// asked, it stays unchecked.
func (o Outcome) afterRollback(ctx context.Context, h *host.Host) (s Settled) {
	if o.Result != "rolled_back" && o.Result != "rollback_failed" {
		return s
	}
	err := h.Step(ctx, "units.prove", h.Limits.Command, func(ctx context.Context) error {
		facts, err := system.Look(ctx, h, units.Question{Units: o.Broken}, "")
		if err != nil {
			return err
		}
		for _, unit := range o.Broken {
			facts.Listed[unit] = true
		}
		s.Judged = &Judgement{Change: facts.Change, Report: units.Judge(facts, h.Limits.Watch.Steady)}
		return nil
	})
	if err != nil {
		h.Warn("units.prove", "could not check the units after the rollback: "+err.Error())
	}
	return s
}

// loginPatience is how long a login can take before the user should know about it.
const loginPatience = 3 * time.Second

// errBroken is why a deployer rejects a system with on_degraded = "rollback".
var errBroken = errors.New("units failed")

// codeDecided is the exit code of renew.sh.
const codeDecided = 76

// confirm watches the services, logs in over a new connection and runs the checks, and renews the deadline meanwhile. Then it makes the
// host keep the new system or roll back.
func (o *Outcome) confirm(ctx context.Context, h *host.Host, a Activation, check func(context.Context) error) error {
	switch err := o.watch(ctx, h, a); {
	case host.ExitCode(err) == codeDecided: // the deadline has passed while the link was down, or another run has decided
		return nil
	case remote.Temporary(err), remote.Denied(err), errors.Is(err, remote.ErrBecome):
		o.LoginFailed = errors.Unwrap(err) // without the name of the step
		return err
	case err != nil:
		o.Rejected = fmt.Errorf("its units could not be checked: %w", err)
	case a.RejectsBroken && len(o.Broken) > 0:
		o.Rejected = errBroken
	}
	loggedIn := time.Now()
	if o.Rejected == nil && h.Settings.Guarded() {
		deadline := remote.Deadline{Limit: h.Limits.Guard}
		renewal := time.Now().Add(deadline.Interval())
		o.LoginFailed = logInToConfirm(ctx, h, o.Record, deadline)
		if remote.Temporary(o.LoginFailed) {
			return o.LoginFailed // the guard has expired, and the host cannot be reached
		}
		loggedIn = time.Now()
		if o.LoginFailed == nil {
			stop := deadline.Renew(ctx, time.Until(renewal), func(ctx context.Context) error { return renew(ctx, h, h.Conn(), o.Record) })
			o.Checked = true
			o.Rejected = check(ctx)
			stop()
		}
	}
	if wrong := cmp.Or(o.Rejected, o.LoginFailed); wrong != nil {
		_, _ = o.decide(ctx, h, "expired", strings.Join(strings.Fields(wrong.Error()), " "))
		return wrong
	}
	refused, err := o.decide(ctx, h, "confirmed", "")
	o.Late = refused.After(loggedIn)
	return err
}

// watch runs the part of the watch that has to come before the confirmation, and notes what has failed. A rollback would add the lines of the
// old system to their journals.
func (o *Outcome) watch(ctx context.Context, h *host.Host, a Activation) error {
	goal := units.UntilLogin
	if a.RejectsBroken {
		goal = units.UntilFailure
	}
	renewal := renewBody + `renew "$7" ` + host.Seconds(units.LongestPause)
	if err := system.Watch(ctx, h, o.Watch, goal, renewal, o.Record); err != nil {
		return err
	}
	if o.Broken = o.Watch.Report().Broken; len(o.Broken) > 0 {
		o.Journal = tfhosts.LastLines(system.Journal(ctx, h, o.Broken[:min(len(o.Broken), tfhosts.SmallFleet)]), 10*tfhosts.SmallFleet)
	}
	return nil
}

// logInToConfirm logs in to the new system. While that waits for the user, the old connection renews the deadline.
func logInToConfirm(ctx context.Context, h *host.Host, record string, deadline remote.Deadline) error {
	endWait := sync.OnceFunc(h.Waits(loginPatience, "cannot log in to the new system", time.Now().Add(deadline.Limit)))
	defer endWait()
	old := h.Conn()
	patient := deadline.RenewWhileWaiting(ctx, func(ctx context.Context) error {
		endWait()
		return renew(ctx, h, old, record)
	})
	return h.AttendedStep(patient, "activate.reconnect", deadline.Limit, h.LogInAgain)
}

// renew makes the deadline of an activation begin again. It has a session of its own, because the end of ctx would close the shell that
// the other steps share.
func renew(ctx context.Context, h *host.Host, conn *remote.Conn, record string) error {
	cmd := host.Command(system.RecordFunctions+renewBody+`renew "$1" 0`, record)
	cmd.Timeout = h.Limits.Command
	_, err := host.AnswerOf(conn.Run(ctx, cmd)) // the checks replace a lost connection
	return err
}

// neededPrograms are those that every deploy and rollback needs, and that a NixOS configuration can leave out.
const neededPrograms = "nix-store nix-env nix-daemon systemd-run timeout xargs find grep sed"

// decide makes the host keep the new system ("confirmed") or roll back ("expired"). If the host has already decided otherwise, decide returns
// when that was. A commit is quick, so the same request waits for its result.
func (o *Outcome) decide(ctx context.Context, h *host.Host, decision, reason string) (refused time.Time, err error) {
	err = h.Step(ctx, "activate.confirm", h.Limits.Command+pollTime, func(ctx context.Context) error {
		forWait := o.pollArgs(h, "")
		args := slices.Concat(forWait, []string{o.Record, decision, reason}, strings.Fields(neededPrograms))
		script := system.RecordFunctions + "\ndecision=$(\nshift " + strconv.Itoa(len(forWait)) + "\n" + confirmBody + ")\necho \"$decision\"\n" +
			"[ \"$decision\" = confirmed ] || exit 0\n\n" + waitScript
		answer, err := h.Ask(ctx, script, nil, args...)
		if err != nil {
			return err
		}
		first, progress, _ := strings.Cut(string(answer), "\n")
		if progress != "" {
			_ = o.advance(h, host.Answer(progress)) // the next poll asks again
		}
		got, ago, _ := strings.Cut(first, " ")
		if got == decision {
			return nil
		}
		why := map[string]string{
			"confirmed": "another run has already confirmed the new system",
			"expired":   "the host is already rolling back",
			"gone":      "the activation is not running",
		}[got]
		h.Notice("activate.confirm", cmp.Or(why, "the host refused the confirmation: "+got))
		if seconds, err := strconv.Atoi(ago); err == nil {
			refused = time.Now().Add(-time.Duration(seconds) * time.Second)
		}
		return nil
	})
	return refused, err
}

// settleTries limits how often the host is asked to end an activation that was killed. A host
// that shuts down may kill the unit that does it, too.
const settleTries = 20

// follow waits for the result of the activation, or until the record reaches a phase.
func (o *Outcome) follow(ctx context.Context, h *host.Host, phase string) error {
	for tries := 0; o.state != "ended"; {
		if err := o.poll(ctx, h, phase); err != nil {
			return err
		}
		switch o.state {
		case "alive":
			if phase != "" && o.phase == phase {
				return nil
			}
		case "gone": // the unit was killed, or the host went down
			if tries == settleTries {
				return nil
			}
			stopping, err := o.launch(ctx, h, "settle")
			if err != nil {
				return err
			}
			if !stopping {
				tries++
			}
			if !host.Pause(ctx, time.Second) {
				return context.DeadlineExceeded
			}
		default:
			return nil
		}
	}
	return nil
}

// launch runs a verb of activate.sh in a new unit, unless the host is shutting down. If the unit cannot start, the next poll shows that.
func (o *Outcome) launch(ctx context.Context, h *host.Host, verb string) (stopping bool, _ error) {
	err := askWithProgram(ctx, h, settleBody, o.Record, verb)
	if code := host.ExitCode(err); code != 0 {
		return code == 75, nil
	}
	return false, err
}

// pollTime is how long wait.sh waits if nothing has changed.
const pollTime = 5 * time.Second

var waitScript = "boot_id() (\n" + remote.BootIDScript + ")\n" + waitBody

func (o *Outcome) pollArgs(h *host.Host, phase string) []string {
	return []string{o.Record, host.Seconds(pollTime), strconv.Itoa(o.logged), phase, h.ID, strconv.FormatBool(h.FollowsLog)}
}

// poll reads the progress of the activation from the host.
func (o *Outcome) poll(ctx context.Context, h *host.Host, phase string) error {
	if o.deadline > 0 { // the switch may have cut the network, and ended at once
		defer h.Waits(system.AnswerPatience, "no answer since the switch", time.Now().Add(o.deadline))()
	}
	answer, err := h.Ask(ctx, system.RecordFunctions+"\n"+waitScript, nil, o.pollArgs(h, phase)...)
	if err != nil {
		return err
	}
	return o.advance(h, answer)
}

// advance takes an answer of wait.sh, and reports the new lines of the log.
func (o *Outcome) advance(h *host.Host, answer host.Answer) error {
	o.forgetOldLog()
	news, err := o.with(answer)
	if err != nil {
		return fmt.Errorf("reading the progress of the activation: %w", err)
	}
	for _, line := range news.Log[len(o.Log):] {
		h.Notice("activate.wait", line)
	}
	*o = news
	return nil
}

// forgetOldLog limits the log, because a host can add to it with each answer until the time is up.
func (o *Outcome) forgetOldLog() {
	o.Log = tfhosts.LastLines(strings.Join(o.Log, "\n"), 2000)
}

// with returns the outcome together with an answer of wait.sh.
func (o Outcome) with(answer host.Answer) (Outcome, error) {
	// an answer has these lists completely
	o.unstarted = nil
	o.Cause = nil
	o.TrialJournal = nil
	facts, err := answer.Facts()
	for _, fact := range facts {
		switch value := fact.Value; fact.Key {
		case "state":
			o.state = value
		case "phase":
			o.phase = value
		case "unstarted":
			o.unstarted = append(o.unstarted, value)
		case "old":
			if nix.IsStorePath(value) {
				o.Old = value
			}
		case "fallback":
			o.Fallback = value
		case "boot":
			o.boot = value
		case "trialboot":
			o.TrialBoot = strings.ReplaceAll(value, "-", "") // as journalctl expects it
		case "rebooted":
			o.Rebooted = true
		case "verdict":
			o.Result, o.Reason, _ = strings.Cut(value, " ")
		case "kind":
			o.Kind = Kind(value)
		case "journal":
			o.TrialJournal = append(o.TrialJournal, value)
		case "cause":
			o.Cause = append(o.Cause, value)
		case "log":
			o.Log = append(o.Log, value)
		case "logged":
			o.logged, _ = strconv.Atoi(value)
		}
	}
	return o, err
}

// unitLine matches the lines in which switch-to-configuration names the units that get a new process or configuration.
var unitLine = regexp.MustCompile(`^(?:(?:starting|restarting|reloading) the following units|the following new units were started): (.*)`)

// mostUnits limits the names that Restarts collects from the log of a host.
const mostUnits = 100_000

var reloadLine = regexp.MustCompile(`^reloading the following units: (.*)`)

// Restarts returns the sorted units that an activation with this log has started, restarted or reloaded, without targets.
func Restarts(log []string) []string { return unitsIn(log, unitLine) }

func unitsIn(log []string, form *regexp.Regexp) (names []string) {
	for _, line := range log {
		if m := form.FindStringSubmatch(line); m != nil && len(names) < mostUnits {
			names = append(names, strings.Fields(strings.ReplaceAll(m[1], ",", " "))...)
		}
	}
	names = slices.DeleteFunc(names, func(unit string) bool { return strings.HasSuffix(unit, ".target") })
	slices.Sort(names)
	return slices.Compact(names)
}

// userLine matches the line in which switch-to-configuration reports a failure in the manager of a user.
var userLine = regexp.MustCompile(`^warning: user activation for (\S+) failed`)

// FailedUsers returns the sorted users whose own units have failed in an activation with this log.
func FailedUsers(log []string) (users []string) {
	for _, line := range log {
		if m := userLine.FindStringSubmatch(line); m != nil {
			users = append(users, m[1])
		}
	}
	return tfhosts.Sorted(users)
}
