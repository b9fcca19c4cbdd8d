package decide

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Host judges a node in three steps. No step changes the result of an earlier one.
func Host(wanted Wanted, stored Stored, facts Facts, request Request) Decision {
	standing := standingOf(wanted, stored, facts, request)
	work := workFor(standing, wanted, request)
	return Decision{standing, work, effectOf(standing, work, wanted)}
}

// standingOf returns how a host stands, whatever the run does with it.
func standingOf(wanted Wanted, stored Stored, facts Facts, request Request) (s Standing) {
	s.Observed = facts.Observed
	s.Node = wanted.Name
	s.Answered = facts.Answered()
	s.New = !stored.Exists && !stored.Unknown
	s.Tolerated = wanted.Settings.OnDegraded == "warn"
	if !request.NewMachine {
		past := history.Read(facts.History)
		s.Off = request.MayBeOff && facts.NoAnswer
		s.Failure = openFailure(past, facts.Observed, s.Tolerated)
		s.Rollback = restoredBy(past, facts.Observed)
		s.lastBoot = past.LastBoot
		if !s.Off && hasVanished(wanted, stored, facts) {
			s.Failure = &history.Failure{}
		}
	}

	storedSystem := systemOf(stored.Identity, stored.System, facts.History)
	isChanged := wanted.Identity != stored.Identity
	switch {
	case stored.Exists && isChanged && facts.Runs(wanted.Identity): // "tf-hosts run" was ahead of the state, or a release was reverted
		s.Deployed = facts.Running
	case stored.Tainted:
		s.Tainted = true
	default:
		s.Deployed = storedSystem
	}
	if s.Tainted || isChanged && !stored.Unknown {
		s.Pending = cmp.Or(wanted.System, wanted.Identity)
	}

	wantedSystem := systemOf(wanted.Identity, wanted.System, facts.History)
	if wanted.Identity == "" {
		wantedSystem = storedSystem
	}
	s.Paused = s.Rollback != nil && s.Rollback.System != wantedSystem
	s.Reason = reasonOf(s, storedSystem)
	s.RebootPending = isUnbooted(facts, facts.DeployOf(stored.Identity))
	s.runsOther = runsOther(facts, stored.Identity, s.Deployed)
	s.Drift = driftOf(s, wanted.Settings.Goal)
	s.Condition = conditionOf(s)
	s.HadError = stored.Tainted || s.Failure != nil
	s.RetriesKeys = len(wanted.Keys) > 0 && s.Failure.Is(tfhosts.EntryKeys)
	needsSystem := s.Rollback != nil || s.Failure != nil && !s.RetriesKeys
	s.IsDue = needsSystem && stored.Exists && !stored.Tainted
	return s
}

// workFor returns what a run does with a host.
func workFor(s Standing, wanted Wanted, request Request) (w Work) {
	isLost := isLostKey(s.History, wanted.Keys)
	// A key that could not be compared may be new. One that the host has only lost is not: its services are down until it returns.
	hasNewKeys := len(slices.DeleteFunc(slices.Clone(s.Keys), isLost)) > 0
	w.LacksKeys = slices.ContainsFunc(s.Keys, isLost)
	repairsDrift := request.RedeployDrifted && slices.ContainsFunc(s.Drift, func(part string) bool { return part != "keys" })
	isUnreachable := slices.Contains([]tfhosts.Status{tfhosts.Unreachable, tfhosts.Timeout, tfhosts.HostKeyChanged}, s.Status)
	switch {
	case request.Planned, request.Redeploy, repairsDrift:
		w.Action = Deploy
		w.Again = whyAgain(s, request, repairsDrift)
		w.IsRelease = request.NewMachine || !hasSystem(s.Observed, wanted.Identity) || hasNewKeys
	case s.Off, request.SkipUnreachable && isUnreachable && !request.NewMachine:
		return Work{Action: Skip}
	case len(s.Keys) > 0, s.RetriesKeys:
		w.Action = DeployKeys
		w.IsRelease = hasNewKeys
	}
	w.RunsOther = s.runsOther && w.Action != Deploy
	w.Reboot = whyReboot(s, w, wanted.Settings)
	return w
}

// effectOf returns what a host means for the others. If the run changes it, its new verdict decides instead.
func effectOf(s Standing, w Work, wanted Wanted) (e Effect) {
	e.GoesFirst = s.Failure
	if w.Reboot != "" {
		e.GoesFirst = cmp.Or(s.Failure, s.lastBoot)
	}
	activates := w.Action == Deploy || w.Action == DeployKeys && !w.RunsOther
	getsVerdict := activates || w.Reboot != ""
	onlyStages := wanted.Settings.Goal == "boot" && w.Action == Deploy && w.Reboot == ""
	// A failure that was undone holds others back only while they could get the same: by a reboot, or because the state still has it.
	canSpread := s.Failure.IsKept() || s.Failure.Is(tfhosts.EntryReboot) || s.runsOther
	e.BlocksAll = s.Failure != nil && canSpread && !getsVerdict
	switch {
	case e.BlocksAll && s.isBroken():
		e.Blocks = "a deploy has broken " + tfhosts.SomeOf(s.BrokenUnits)
	case e.BlocksAll:
		e.Blocks = "its last deploy or reboot has failed"
	case s.isBroken() && onlyStages:
		e.Blocks = "a deploy has broken " + tfhosts.SomeOf(s.BrokenUnits) + ", and its new system starts only with a reboot"
	case w.Action == Deploy, w.Action == Skip:
	case s.Status != "":
		e.Blocks = "it cannot be asked whether it is well"
	case w.RunsOther:
		e.Blocks = "it does not run the system that was deployed"
	}
	e.Warning = warningOf(s, w, wanted, e.Blocks)
	if s.OpenRecord {
		e.Warning = strings.TrimPrefix(e.Warning+"; "+tfhosts.OpenRecordWarning, "; ")
	}
	return e
}

// openFailure adds to the open failure of a history what only the host knows today. It returns nil if there is none.
func openFailure(past history.Past, seen tfhosts.Observed, toleratesUnits bool) *history.Failure {
	failure := *cmp.Or(past.Failure, &history.Failure{Entry: past.Kept, Since: past.Kept.Time})
	switch {
	case len(seen.BrokenUnits) > 0 && !toleratesUnits && !past.Kept.Tolerated: // also by a job that has failed after its deploy
		failure.Undone = false
	case past.Failure == nil && !seen.Unchecked:
		return nil
	case !past.Kept.Explains(seen.Running, seen.Profile): // somebody has switched the host
		failure.Undone = true
	}
	return &failure
}

// hasVanished reports whether a node that does not answer has failed with the system that is still wanted. Only the state shows that, and
// without it, each retry of a release that kills its hosts would cost another one.
func hasVanished(wanted Wanted, stored Stored, facts Facts) bool {
	return facts.Status != "" && stored.HasFailed && cmp.Or(wanted.Identity, stored.Identity) == stored.Identity
}

// restoredBy returns the entry of a person's rollback if the host is still as that has left it, or nil.
func restoredBy(past history.Past, seen tfhosts.Observed) *tfhosts.HistoryEntry {
	if past.Rollback == nil || past.Rollback.System != seen.Profile {
		return nil
	}
	return past.Rollback
}

func (s Standing) isBroken() bool { return s.Failure != nil && len(s.BrokenUnits) > 0 && !s.Tolerated }

// reasonOf returns tfhosts.NodeStatus.Reason.
func reasonOf(s Standing, storedSystem string) string {
	switch {
	case s.Paused, s.Rollback != nil && cmp.Or(storedSystem, s.Profile) != s.Profile:
		return tfhosts.ReasonRestored
	case s.Failure == nil && s.Tainted:
		return tfhosts.ReasonTainted
	case s.Failure == nil:
		return ""
	case !s.Answered:
		return tfhosts.ReasonFailed
	case s.Failure.Entry.Undone():
		return tfhosts.ReasonRolledBack
	case s.Failure.Entry.Verdict == "", s.Unchecked:
		return tfhosts.ReasonInterrupted
	}
	return tfhosts.ReasonFailed
}

// whyAgain returns why a node is deployed even if its setup has not changed, or "".
func whyAgain(s Standing, request Request, repairsDrift bool) string {
	switch {
	case s.Reason == tfhosts.ReasonRolledBack:
		return tfhosts.ReasonFailed
	case s.Reason != "":
		return s.Reason
	case s.Rollback != nil:
		return tfhosts.ReasonRestored
	case repairsDrift:
		return tfhosts.ReasonDrifted
	case request.Redeploy:
		return tfhosts.ReasonRequested
	}
	return ""
}

// systemOf returns the store path of the system with a config identity: path, which Nix has found, or else the one in the history, or "".
func systemOf(identity, path string, entries []tfhosts.HistoryEntry) string {
	if path != "" || identity == "" {
		return path
	}
	if e := tfhosts.LastEntry(entries, func(e tfhosts.HistoryEntry) bool { return e.Identity == identity }); e != nil {
		return e.System
	}
	return ""
}

// hasSystem reports whether a deploy has brought a system to the profile of a host, with any result.
func hasSystem(seen tfhosts.Observed, identity string) bool {
	e := seen.DeployOf(identity)
	return e != nil && e.System == seen.Profile
}

func hasKey(keys []tfhosts.KeyChange, change string) bool {
	return slices.ContainsFunc(keys, func(c tfhosts.KeyChange) bool { return c.Change == change })
}

// isLostKey returns the test for a key that a host had after its last deploy, and no longer has.
func isLostKey(entries []tfhosts.HistoryEntry, wanted map[string]tfhosts.Key) func(tfhosts.KeyChange) bool {
	return func(c tfhosts.KeyChange) bool {
		return c.Change == tfhosts.KeyMissing && slices.Contains(LeftKeys(entries, nil), wanted[c.Name].Path)
	}
}

// isUnbooted reports whether a host is still as a deploy for its next boot has left it. deploy may be nil.
func isUnbooted(facts Facts, deploy *tfhosts.HistoryEntry) bool {
	if deploy == nil || deploy.Verdict != tfhosts.RebootPending {
		return false
	}
	return facts.Running == deploy.Before && facts.Profile == deploy.System && !facts.BootedAt.After(deploy.Time)
}

// driftOf returns the parts of a host that are not as its deploy has left them. The goal "boot" promises nothing about what runs.
func driftOf(s Standing, goal string) (parts []string) {
	add := func(part string, differs bool) {
		if differs {
			parts = append(parts, part)
		}
	}
	if s.Answered && s.Deployed != "" && s.Reason != tfhosts.ReasonRestored {
		add("default", cmp.Or(s.Default, s.Deployed) != s.Deployed)
		add("profile", s.Profile != s.Deployed)
		add("running", goal != "boot" && s.Running != s.Deployed && !s.RebootPending)
		add("activation", goal != "boot" && s.ScriptFailed)
	}
	add("keys", !s.New && hasKey(s.Keys, tfhosts.KeyMissing))
	return parts
}

// runsOther reports whether a host neither runs a system nor waits for the boot that starts it.
func runsOther(facts Facts, identity, system string) bool {
	if facts.OnTrial || system == "" || cmp.Or(facts.Running, system) == system {
		return false
	}
	if deploy := facts.DeployOf(identity); deploy != nil {
		return !isUnbooted(facts, deploy)
	}
	return facts.Profile != system
}

// RebootMode returns RebootAlways, RebootIfNeeded or "".
func RebootMode(settings tfhosts.NodeSettings) string {
	switch {
	case settings.Reboot:
		return RebootAlways
	case settings.RebootIfNeeded != nil && *settings.RebootIfNeeded:
		return RebootIfNeeded
	}
	return ""
}

// whyReboot returns why a host reboots, or "". A reboot would not bring a node that runs another system to the one of its setup.
func whyReboot(s Standing, w Work, settings tfhosts.NodeSettings) string {
	mode := RebootMode(settings)
	switch {
	case w.RunsOther:
		return ""
	case w.Action == Deploy, mode != RebootIfNeeded:
		return mode
	case !s.Answered:
		return mode + "; it could not be checked"
	case s.OnTrial:
		return mode + "; it is in a trial boot"
	case len(s.RebootFor) == 0:
		return ""
	}
	why := "for: " + strings.Join(s.RebootFor, ", ")
	if cmp.Or(s.Booted, s.Running) != s.Running {
		why += "; it last booted " + tfhosts.ShortPath(s.Booted)
	}
	return tfhosts.Printable(why)
}

// conditionOf returns the one word for a node. The first that applies is the most urgent.
func conditionOf(s Standing) tfhosts.Condition {
	switch {
	case s.Off:
		return tfhosts.ConditionOff
	case s.Status != "":
		return tfhosts.ConditionUnreachable
	case s.OnTrial:
		return tfhosts.ConditionOnTrial
	case s.isBroken():
		return tfhosts.ConditionDegraded
	case s.Failure != nil && s.Reason != tfhosts.ReasonRestored:
		return tfhosts.ConditionFailed
	case len(s.Drift) > 0:
		return tfhosts.ConditionDrifted
	case s.Reason == tfhosts.ReasonRestored:
		return tfhosts.ConditionRestored
	case s.Tainted:
		return tfhosts.ConditionTainted
	case s.Unknown(), !s.New && hasKey(s.Keys, tfhosts.KeyUnchecked):
		return tfhosts.ConditionUnknown
	case len(s.FailedUnits) > 0: // an old failure must not hide the conditions above
		return tfhosts.ConditionDegraded
	case s.New, s.Pending != "", len(s.Keys) > 0:
		return tfhosts.ConditionPending
	case s.RebootPending, s.NeedsReboot:
		return tfhosts.ConditionRebootPending
	}
	return tfhosts.ConditionOK
}

// warningOf returns what a plan or an apply should warn about, or "". blocks is Effect.Blocks.
func warningOf(s Standing, w Work, wanted Wanted, blocks string) string {
	const unchecked = "cannot check what it runs: "
	didNotStart := s.Failure.Is(tfhosts.EntryReboot) && s.Failure.Entry.Undone()
	switch {
	case s.Status != "" && w.Action == Nothing: // a deploy would report the error
		return fmt.Sprintf("%s%s: %s", unchecked, s.Status, s.Error)
	case !s.Answered:
		return ""
	case w.Action == Deploy && didNotStart && s.Failure.Entry.System == systemOf(wanted.Identity, wanted.System, s.History):
		return "the last reboot into this system was rolled back; without a reboot, a deploy makes it the boot default again"
	case w.Action == Deploy:
	case s.OnTrial:
		return unchecked + "it is in a trial boot, and may still return to its old system"
	case w.RunsOther:
		return fmt.Sprintf("runs %s instead of %s", tfhosts.ShortPath(s.Running), tfhosts.ShortPath(s.Deployed))
	case s.Running != "" && s.Unknown():
		return unchecked + "this machine does not know which system was deployed"
	}
	return blocks
}
