package decide

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Host judges a node.
func Host(wanted Wanted, stored Stored, facts Facts, request Request) Decision {
	d := Decision{Answered: facts.Answered()}
	d.Observed = facts.Observed
	d.Node = wanted.Name
	d.New = !stored.Exists && !stored.Unknown
	d.Off = request.MayBeOff && facts.NoAnswer && !request.NewMachine

	// What has happened to the host.
	if wanted.Settings.OnDegraded == "warn" { // the history does not show that if the deployer was killed
		facts.BrokenUnits = nil
	}
	if !request.NewMachine {
		d.Rollback = restoredBy(facts.Observed)
	}
	storedSystem := systemOf(stored.Identity, stored.System, facts)
	wantedSystem := systemOf(wanted.Identity, wanted.System, facts)
	if wanted.Identity == "" {
		wantedSystem = storedSystem
	}
	d.Paused = d.Rollback != nil && d.Rollback.System != wantedSystem
	isRestored := d.Rollback != nil && stored.Exists && d.Rollback.System != storedSystem
	d.Tainted = stored.Tainted
	switch {
	case d.Paused, isRestored && !stored.Tainted:
		d.Reason = tfhosts.ReasonRestored
	case stored.Tainted:
		d.Reason = whyTainted(facts.History, stored.Identity)
	}
	if !stored.Tainted {
		d.Deployed = storedSystem
	}
	if d.Deployed != "" && wanted.Identity != stored.Identity && facts.Runs(wanted.Identity) { // "tf-hosts run" was ahead of the state
		d.Deployed = facts.Running
	}
	d.RebootPending = waitsForBoot(facts, stored.Identity)
	if d.Answered && d.Deployed != "" && d.Reason == "" {
		d.Drift = driftOf(facts, d.Deployed, wanted.Settings.Goal, d.RebootPending)
	}
	hasDrifted := len(d.Drift) > 0
	if !d.New && hasKey(facts, tfhosts.KeyMissing) { // deploying the keys is enough
		d.Drift = append(d.Drift, "keys")
	}
	if isFailure(d.Reason) && facts.Runs(wanted.Identity) && !isBroken(facts) { // only the state remembers that run
		d.Tainted = false
		d.Reason = ""
		d.Deployed = facts.Running
	} else if !stored.Unknown && (wanted.Identity != stored.Identity || stored.Tainted) {
		d.Pending = cmp.Or(wanted.System, wanted.Identity)
	}
	d.Condition = conditionOf(d.NodeStatus)
	isDegraded := isBroken(facts) || facts.Unchecked || isLeftDegraded(facts.Observed) && wanted.Settings.OnDegraded != "warn"
	isLost := failedAndVanished(wanted, stored, facts)
	d.HadError = stored.Tainted || isDegraded || lastChangeFailed(facts.History)
	if !request.NewMachine {
		d.HasFailed = isDegraded || isLost || lastReleaseFailed(facts.History)
	}
	hasLeft := !facts.OnTrial && runsOther(facts, stored.Identity, d.Deployed)
	needsRetry := isDegraded || d.HasFailed && hasLeft

	// What happens to it.
	repairsDrift := request.RedeployDrifted && hasDrifted
	d.RetriesKeys = len(wanted.Keys) > 0 && keysFailed(facts.History)
	d.LacksKeys = slices.ContainsFunc(facts.Keys, isLostKey(facts, wanted.Keys))
	looksDeployed := stored.Exists && !stored.Tainted
	retriesSystem := needsRetry && !d.RetriesKeys
	d.IsDue = looksDeployed && (d.Rollback != nil || retriesSystem)
	switch {
	case d.Off, request.SkipUnreachable && isUnreachable(facts) && !request.NewMachine:
		d.Action = Skip
	case request.Planned, request.Redeploy, repairsDrift:
		d.Action = Deploy
		d.Again = whyAgain(d, stored, request, repairsDrift)
		d.IsRelease = request.NewMachine || !hasSystem(facts, wanted.Identity) || hasNewKeys(facts, wanted.Keys)
	case len(facts.Keys) > 0, d.RetriesKeys:
		d.Action = DeployKeys
		d.IsRelease = hasNewKeys(facts, wanted.Keys)
	}
	if d.Action != Skip {
		d.RunsOther = d.Action != Deploy && hasLeft
		d.Reboot = whyReboot(wanted.Settings, d)
	}
	if d.Reboot != "" && !request.NewMachine && lastFailed(facts.History, tfhosts.EntryReboot) { // a switch has not shown that it boots
		d.HasFailed = true
	}

	// What that means for the others. A node that the run changes gets a new verdict, which then decides.
	activatesItsSystem := d.Action == Deploy || d.Action == DeployKeys && !d.RunsOther
	getsVerdict := activatesItsSystem || d.Reboot != ""
	isUnrecovered := needsRetry || isLost || didNotBoot(facts.History)
	d.BlocksAll = isUnrecovered && !getsVerdict
	switch {
	case d.BlocksAll && isBroken(facts):
		d.Blocks = "a deploy has broken " + tfhosts.SomeOf(facts.BrokenUnits)
	case d.BlocksAll:
		d.Blocks = "its last deploy or reboot has failed"
	case isBroken(facts) && onlyStages(wanted.Settings, d):
		d.Blocks = "a deploy has broken " + tfhosts.SomeOf(facts.BrokenUnits) + ", and its new system starts only with a reboot"
	case d.Action == Deploy, d.Action == Skip:
	case facts.Status != "":
		d.Blocks = "it cannot be asked whether it is well"
	case d.RunsOther:
		d.Blocks = "it does not run the system that was deployed"
	}
	d.Warning = warningOf(d, wanted.Identity == stored.Identity)
	return d
}

// failedAndVanished reports whether a node that does not answer has failed with the system that is still wanted. Only the state shows that, and
// without it, each retry of a release that kills its hosts would cost another one.
func failedAndVanished(wanted Wanted, stored Stored, facts Facts) bool {
	isStillWanted := wanted.Identity == "" || wanted.Identity == stored.Identity
	return facts.Status != "" && stored.HasFailed && isStillWanted
}

// onlyStages reports whether a deploy leaves its system for the next boot. Its verdict then proves nothing about the units.
func onlyStages(settings tfhosts.NodeSettings, d Decision) bool {
	return d.Action == Deploy && settings.Goal == "boot" && d.Reboot == ""
}

// restoredBy returns the entry of a person's rollback if the host is still as that has left it, or nil.
func restoredBy(seen tfhosts.Observed) *tfhosts.HistoryEntry {
	e := tfhosts.LastEntry(seen.History, func(e tfhosts.HistoryEntry) bool { return changesSystem(e) && !e.Undone() })
	if e == nil || !e.Is(tfhosts.EntryRollback) || e.System != seen.Profile {
		return nil
	}
	return e
}

// isLeftDegraded reports whether a host still runs what its last change has left degraded. Unlike a unit, a health check shows that only in the history.
func isLeftDegraded(seen tfhosts.Observed) bool {
	e := tfhosts.LastEntry(seen.History, func(e tfhosts.HistoryEntry) bool { return !e.Undone() })
	if e == nil || e.Is(tfhosts.EntryTest) {
		return false
	}
	return e.Verdict != "" && hasFailed(*e) && e.System == seen.Running
}

// isBroken reports whether units that one of our deploys has broken have not recovered. Other failed units stop nothing, and neither do
// those that on_degraded = "warn" has accepted.
func isBroken(facts Facts) bool {
	return len(facts.BrokenUnits) > 0 && !tfhosts.LastChange(facts.History).Tolerated
}

// keysFailed reports whether a host has kept keys whose deploy has failed. The state does not show that, because keys are not in the graph.
func keysFailed(history []tfhosts.HistoryEntry) bool {
	last := LastDeploy(history)
	return last != nil && last.Is(tfhosts.EntryKeys) && hasFailed(*last)
}

// lastReleaseFailed reports whether the last system that a host has tried has failed there, or a key or a reboot since then.
func lastReleaseFailed(history []tfhosts.HistoryEntry) bool {
	return lastFailed(history, tfhosts.EntryDeploy) ||
		lastFailed(history, tfhosts.EntryDeploy, tfhosts.EntryKeys) ||
		lastFailed(history, tfhosts.EntryDeploy, tfhosts.EntryReboot)
}

// lastFailed reports whether the newest entry of some kinds that has changed its host has failed.
func lastFailed(history []tfhosts.HistoryEntry, kinds ...tfhosts.EntryKind) bool {
	last := tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return e.Is(kinds...) && !isRefusal(e) })
	return last != nil && hasFailed(*last)
}

func lastChangeFailed(history []tfhosts.HistoryEntry) bool {
	last := tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return !e.Is(tfhosts.EntryTest) })
	return last != nil && hasFailed(*last)
}

func isUnreachable(facts Facts) bool {
	return slices.Contains([]tfhosts.Status{tfhosts.Unreachable, tfhosts.Timeout, tfhosts.HostKeyChanged}, facts.Status)
}

// whyTainted returns why a node with this identity in the state is tainted.
func whyTainted(history []tfhosts.HistoryEntry, identity string) string {
	switch e := lastAttempt(history); {
	case e == nil:
	case e.Identity != identity && e.Is(tfhosts.EntryDeploy): // the deploy has not come as far as the activation
		return tfhosts.ReasonFailed
	case e.Verdict == "":
		return tfhosts.ReasonInterrupted
	case e.Verdict == tfhosts.RolledBack:
		return tfhosts.ReasonRolledBack
	case hasFailed(*e):
		return tfhosts.ReasonFailed
	case e.Is(tfhosts.EntryRollback):
		return tfhosts.ReasonRestored
	}
	return tfhosts.ReasonTainted // the host does not know, as after "tf-hosts taint"
}

func isFailure(reason string) bool {
	return reason == tfhosts.ReasonFailed || reason == tfhosts.ReasonInterrupted || reason == tfhosts.ReasonRolledBack
}

// whyAgain returns why a node is deployed even if its setup has not changed, or "".
func whyAgain(d Decision, stored Stored, request Request, repairsDrift bool) string {
	switch {
	case stored.Tainted:
		if reason := whyTainted(d.History, stored.Identity); reason != tfhosts.ReasonRolledBack {
			return reason
		}
		return tfhosts.ReasonFailed
	case d.Rollback != nil:
		return tfhosts.ReasonRestored
	case d.IsDue:
		return tfhosts.ReasonFailed
	case repairsDrift:
		return tfhosts.ReasonDrifted
	case request.Redeploy:
		return tfhosts.ReasonRequested
	}
	return ""
}

// systemOf returns the store path of the system with a config identity: path, which Nix has found, or else the one in the history, or "".
func systemOf(identity, path string, facts Facts) string {
	e := tfhosts.LastEntry(facts.History, func(e tfhosts.HistoryEntry) bool { return identity != "" && e.Identity == identity })
	if e != nil && path == "" {
		return e.System
	}
	return path
}

// hasSystem reports whether a deploy has brought a system to the profile of a host, with any result.
func hasSystem(facts Facts, identity string) bool {
	e := facts.DeployOf(identity)
	return e != nil && e.System == facts.Profile
}

func hasKey(facts Facts, change string) bool {
	return slices.ContainsFunc(facts.Keys, func(c tfhosts.KeyChange) bool { return c.Change == change })
}

// hasNewKeys reports whether a key differs, or may differ because it could not be compared. A key that the host has only lost, as in a reboot, is
// not new: its services are down until it returns.
func hasNewKeys(facts Facts, wanted map[string]tfhosts.Key) bool {
	return len(slices.DeleteFunc(slices.Clone(facts.Keys), isLostKey(facts, wanted))) > 0
}

// isLostKey returns the test for a key that a host had after its last deploy, and no longer has.
func isLostKey(facts Facts, wanted map[string]tfhosts.Key) func(tfhosts.KeyChange) bool {
	return func(c tfhosts.KeyChange) bool {
		return c.Change == tfhosts.KeyMissing && slices.Contains(LeftKeys(facts.History, nil), wanted[c.Name].Path)
	}
}

// waitsForBoot reports whether a host is still as a deploy for its next boot has left it.
func waitsForBoot(facts Facts, identity string) bool {
	e := lastAttempt(facts.History)
	if e == nil || !e.Is(tfhosts.EntryDeploy) || e.Identity != identity {
		return false
	}
	return isUnbooted(facts, e)
}

func isUnbooted(facts Facts, e *tfhosts.HistoryEntry) bool {
	return e.Verdict == tfhosts.RebootPending && facts.Running == e.Before && !facts.BootedAt.After(e.Time)
}

// driftOf returns the parts of a host that are not as the deploy of a system has left them. The goal "boot" promises nothing about what runs.
func driftOf(facts Facts, system, goal string, waitsForBoot bool) (parts []string) {
	if facts.Default != "" && facts.Default != system {
		parts = append(parts, "default")
	}
	if facts.Profile != system {
		parts = append(parts, "profile")
	}
	if goal == "boot" {
		return parts
	}
	if facts.Running != system && !waitsForBoot {
		parts = append(parts, "running")
	}
	if facts.ScriptFailed {
		parts = append(parts, "activation")
	}
	return parts
}

// runsOther reports whether a host neither runs a system nor waits for the boot that starts it.
func runsOther(facts Facts, identity, system string) bool {
	if facts.Running == "" || system == "" || facts.Running == system {
		return false
	}
	deploy := facts.DeployOf(identity)
	isStaged := facts.Profile == system && (deploy == nil || isUnbooted(facts, deploy))
	return !isStaged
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
func whyReboot(settings tfhosts.NodeSettings, d Decision) string {
	mode := RebootMode(settings)
	switch {
	case d.RunsOther:
		return ""
	case d.Action == Deploy, mode != RebootIfNeeded:
		return mode
	case !d.Answered:
		return mode + "; it could not be checked"
	case d.OnTrial:
		return mode + "; it is in a trial boot"
	case len(d.RebootFor) == 0:
		return ""
	}
	why := "for: " + strings.Join(d.RebootFor, ", ")
	if d.Booted != "" && d.Booted != d.Running {
		why += "; it last booted " + tfhosts.ShortPath(d.Booted)
	}
	return tfhosts.Printable(why)
}

// conditionOf returns the one word for a node. The first that applies is the most urgent.
func conditionOf(s tfhosts.NodeStatus) tfhosts.Condition {
	isUnchecked := func(c tfhosts.KeyChange) bool { return c.Change == tfhosts.KeyUnchecked }
	switch {
	case s.Off:
		return tfhosts.ConditionOff
	case s.Status != "":
		return tfhosts.ConditionUnreachable
	case s.OnTrial:
		return tfhosts.ConditionOnTrial
	case len(s.Drift) > 0:
		return tfhosts.ConditionDrifted
	case s.New && !s.Paused:
		return tfhosts.ConditionPending
	case len(s.BrokenUnits) > 0:
		return tfhosts.ConditionDegraded
	case s.Reason == tfhosts.ReasonRestored:
		return tfhosts.ConditionRestored
	case s.Reason == tfhosts.ReasonTainted:
		return tfhosts.ConditionTainted
	case s.Tainted, s.Unchecked:
		return tfhosts.ConditionFailed
	case s.Deployed == "", slices.ContainsFunc(s.Keys, isUnchecked):
		return tfhosts.ConditionUnknown
	case len(s.FailedUnits) > 0: // an old failure must not hide the conditions above
		return tfhosts.ConditionDegraded
	case s.Pending != "", len(s.Keys) > 0:
		return tfhosts.ConditionPending
	case s.RebootPending, s.NeedsReboot:
		return tfhosts.ConditionRebootPending
	}
	return tfhosts.ConditionOK
}

// warningOf returns what a plan or an apply should warn about, or "".
func warningOf(d Decision, isSameSystem bool) string {
	const unchecked = "cannot check what it runs: "
	switch {
	case d.Status != "" && d.Action == Nothing: // a deploy would report the error
		return fmt.Sprintf("%s%s: %s", unchecked, d.Status, d.Error)
	case !d.Answered:
		return ""
	case d.OpenRecord:
		d.OpenRecord = false
		return strings.TrimPrefix(warningOf(d, isSameSystem)+"; "+tfhosts.OpenRecordWarning, "; ")
	case d.Action == Deploy && isSameSystem && didNotBoot(d.History):
		return "the last reboot into this system was rolled back; without a reboot, a deploy makes it the boot default again"
	case d.Action == Deploy:
	case d.OnTrial:
		return unchecked + "it is in a trial boot, and may still return to its old system"
	case d.RunsOther:
		return fmt.Sprintf("runs %s instead of %s", tfhosts.ShortPath(d.Running), tfhosts.ShortPath(d.Deployed))
	case d.Running != "" && d.Unknown():
		return unchecked + "this machine does not know which system was deployed"
	}
	return d.Blocks
}
