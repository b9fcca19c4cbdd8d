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
	hold := holdOf(facts.Observed)
	isRestored := hold.covers(stored.Identity, stored.System)
	d.Held = hold.covers(wanted.Identity, wanted.System)
	if wanted.Identity == "" {
		d.Held = isRestored
	}
	if request.Redeploy || request.NewMachine {
		d.Held = false
	}
	d.Tainted = stored.Tainted
	switch {
	case d.Held, isRestored && !stored.Tainted:
		d.Reason = tfhosts.ReasonRestored
	case stored.Tainted:
		d.Reason = whyTainted(facts.History, stored.Identity)
	}
	if !stored.Tainted {
		d.Wanted = systemOf(stored, facts)
	}
	if d.Wanted != "" && wanted.Identity != stored.Identity && facts.Runs(wanted.Identity) { // "tf-hosts run" was ahead of the state
		d.Wanted = facts.Running
	}
	d.RebootPending = waitsForBoot(facts, stored.Identity)
	if d.Answered && d.Wanted != "" && d.Reason == "" {
		d.Drift = driftOf(facts, d.Wanted, wanted.Settings.Goal, d.RebootPending)
	}
	hasDrifted := len(d.Drift) > 0
	if !d.New && hasKey(facts, tfhosts.KeyMissing) { // deploying the keys is enough
		d.Drift = append(d.Drift, "keys")
	}
	if isFailure(d.Reason) && facts.Runs(wanted.Identity) && !isBroken(facts) { // only the state remembers that run
		d.Tainted = false
		d.Reason = ""
		d.Wanted = facts.Running
	} else if !stored.Unknown && (wanted.Identity != stored.Identity || stored.Tainted) {
		d.Pending = cmp.Or(wanted.System, wanted.Identity)
	}
	d.Condition = conditionOf(d.NodeStatus)
	d.FailedLast = stored.Tainted || isBroken(facts) || lastChangeFailed(facts.History)
	d.BrokeLast = isBroken(facts) || lastReleaseFailed(facts.History)

	// What happens to it.
	repairsDrift := request.RedeployDrifted && hasDrifted
	isDue := request.Planned || request.Redeploy || repairsDrift
	d.RetriesKeys = len(wanted.Keys) > 0 && keysFailed(facts.History)
	switch {
	case d.Off, request.SkipUnreachable && isUnreachable(facts) && !request.NewMachine:
		d.Action = Skip
	case !d.Held && isDue:
		d.Action = Deploy
		d.Again = whyAgain(stored, facts, request, isRestored, repairsDrift)
		d.IsRelease = request.NewMachine || !hasSystem(facts, wanted.Identity) || hasNewKeys(facts, wanted.Keys)
	case len(facts.Keys) > 0, d.RetriesKeys:
		d.Action = DeployKeys
		d.IsRelease = hasNewKeys(facts, wanted.Keys)
	}
	if d.Action == Skip {
		return d
	}
	isLeftAlone := d.Action != Deploy && !d.Held && !facts.OnTrial
	d.RunsOther = isLeftAlone && runsOther(facts, stored.Identity, d.Wanted)
	d.Reboot = whyReboot(wanted.Settings, d)

	// What that means for the others. A node that the run deploys gets a new verdict, which then decides.
	switch {
	case d.Held:
		d.Blocks = DescribeRun(&hold.rollback) + " rolled it back"
	case isBroken(facts) && onlyStages(wanted.Settings, d):
		d.Blocks = "a deploy has broken " + tfhosts.SomeOf(facts.BrokenUnits) + ", and its new system starts only with a reboot"
	case d.Action == Deploy:
	case facts.Status != "":
		d.Blocks = "it cannot be asked whether it is well"
	case hasRejected(facts, wanted.Identity):
		d.Blocks = "its system has failed, or was rolled back"
	case isBroken(facts) && d.Action == Nothing:
		d.Blocks = "a deploy has broken " + tfhosts.SomeOf(facts.BrokenUnits)
	}
	d.Rejects = d.Blocks != "" && d.Action != Deploy && failedWith(facts.History, wanted.Identity)
	d.Warning = warningOf(d, hold, wanted.Identity == stored.Identity)
	return d
}

// onlyStages reports whether a deploy leaves its system for the next boot. Its verdict then proves nothing about the units.
func onlyStages(settings tfhosts.NodeSettings, d Decision) bool {
	return d.Action == Deploy && settings.Goal == "boot" && d.Reboot == ""
}

// hold is a rollback by a person, on a host that is still as that rollback has left it. No deployer gives the host the same release again.
type hold struct {
	rollback tfhosts.HistoryEntry
	// left has the config identities and the store paths of the release that the host has left, and of those that were tried after it.
	left []string
}

// holdOf returns the hold of a host, or nil. It needs only the history: the state may be older than the deploy that was rolled back.
func holdOf(seen tfhosts.Observed) *hold {
	var h *hold
	var before string
	for _, e := range slices.Backward(seen.History) {
		isEarlierDeploy := h != nil && !e.Rollback
		if !changesSystem(e) || e.Undone() && !isEarlierDeploy {
			continue
		}
		if h == nil {
			isInEffect := e.System == seen.Profile && e.Explains(seen.Running, seen.Profile)
			if !e.Rollback || !isInEffect {
				return nil
			}
			h = &hold{rollback: e}
		}
		if e.Rollback {
			before = e.Before // of the first of several rollbacks; another tool may have deployed it
			continue
		}
		if e.System != h.rollback.System { // otherwise, a second rollback has returned to it
			h.left = append(h.left, e.Identity, e.System)
		}
		if !e.Undone() {
			break
		}
	}
	if h != nil && before != h.rollback.System {
		h.left = append(h.left, before)
	}
	return h
}

// covers reports whether a hold, which may be nil, keeps a system from its host.
func (h *hold) covers(identity, system string) bool {
	return h != nil && slices.ContainsFunc(h.left, func(left string) bool { return left != "" && (left == identity || left == system) })
}

// isBroken reports whether units that one of our deploys has broken have not recovered. Other failed units stop nothing, and neither do
// those that on_degraded = "warn" has accepted.
func isBroken(facts Facts) bool {
	return len(facts.BrokenUnits) > 0 && !tfhosts.LastChange(facts.History).Tolerated
}

// hasRejected reports whether a host has tried a system and left it: by its guard, or after a failure or a rollback by any means. The state may have
// lost the taint, and a switch by hand ends a hold.
func hasRejected(facts Facts, identity string) bool {
	for i, e := range slices.Backward(facts.History) {
		if e.Identity == "" || e.Identity != identity {
			continue
		}
		wasRolledBack := slices.ContainsFunc(facts.History[i:], func(later tfhosts.HistoryEntry) bool { return later.Rollback && !later.Undone() })
		return e.System != facts.Profile && (hasFailed(e) || wasRolledBack)
	}
	return false
}

// keysFailed reports whether a host has kept keys whose deploy has failed. The state does not show that, because keys are not in the graph.
func keysFailed(history []tfhosts.HistoryEntry) bool {
	last := LastDeploy(history)
	return last != nil && last.OnlyKeys && hasFailed(*last)
}

// lastReleaseFailed reports whether the last system or key that a host has tried has failed there.
func lastReleaseFailed(history []tfhosts.HistoryEntry) bool {
	last := tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return !e.Test && !e.Rollback && !isRefusal(e) })
	return last != nil && hasFailed(*last)
}

// failedWith reports whether the last activation of a system has failed.
func failedWith(history []tfhosts.HistoryEntry, identity string) bool {
	last := tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return e.Identity == identity && !isRefusal(e) })
	return identity != "" && last != nil && hasFailed(*last)
}

func lastChangeFailed(history []tfhosts.HistoryEntry) bool {
	last := tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return !e.Test })
	return last != nil && hasFailed(*last)
}

func isUnreachable(facts Facts) bool {
	return slices.Contains([]tfhosts.Status{tfhosts.Unreachable, tfhosts.Timeout, tfhosts.HostKeyChanged}, facts.Status)
}

// whyTainted returns why a node with this identity in the state is tainted.
func whyTainted(history []tfhosts.HistoryEntry, identity string) string {
	switch e := lastAttempt(history); {
	case e == nil:
	case e.Identity != identity && !e.OnlyReboot && !e.Rollback: // the deploy has not come as far as the activation
		return tfhosts.ReasonFailed
	case e.Verdict == "":
		return tfhosts.ReasonInterrupted
	case e.Verdict == tfhosts.RolledBack:
		return tfhosts.ReasonRolledBack
	case hasFailed(*e):
		return tfhosts.ReasonFailed
	case e.Rollback:
		return tfhosts.ReasonRestored
	}
	return tfhosts.ReasonTainted // the host does not know, as after "tf-hosts taint"
}

func isFailure(reason string) bool {
	return reason == tfhosts.ReasonFailed || reason == tfhosts.ReasonInterrupted || reason == tfhosts.ReasonRolledBack
}

// whyAgain returns Decision.Again.
func whyAgain(stored Stored, facts Facts, request Request, isRestored, repairsDrift bool) string {
	switch {
	case stored.Tainted:
		if reason := whyTainted(facts.History, stored.Identity); reason != tfhosts.ReasonRolledBack {
			return reason
		}
		return tfhosts.ReasonFailed
	case repairsDrift:
		return tfhosts.ReasonDrifted
	case request.Redeploy:
		return tfhosts.ReasonRequested
	case isRestored:
		return tfhosts.ReasonRestored
	}
	return ""
}

// systemOf returns the store path of a stored system, or "" if neither Nix nor the host knows it.
func systemOf(stored Stored, facts Facts) string {
	e := tfhosts.LastEntry(facts.History, func(e tfhosts.HistoryEntry) bool {
		return e.Identity != "" && e.Identity == stored.Identity && !e.Rollback
	})
	if e != nil && stored.System == "" {
		return e.System
	}
	return stored.System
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
	had := LeftKeys(facts.History, nil)
	return slices.ContainsFunc(facts.Keys, func(c tfhosts.KeyChange) bool {
		return c.Change != tfhosts.KeyMissing || !slices.Contains(had, wanted[c.Name].Path)
	})
}

// waitsForBoot reports whether a host is still as a deploy for its next boot has left it.
func waitsForBoot(facts Facts, identity string) bool {
	e := lastAttempt(facts.History)
	if e == nil || e.Rollback || e.Identity != identity {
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

// whyReboot returns Decision.Reboot. A reboot would not bring a node that runs another system to the one of its setup.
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
	isCompared := func(c tfhosts.KeyChange) bool { return c.Change != tfhosts.KeyUnchecked }
	switch {
	case s.Off:
		return tfhosts.ConditionOff
	case s.Status != "":
		return tfhosts.ConditionUnreachable
	case s.OnTrial:
		return tfhosts.ConditionOnTrial
	case len(s.Drift) > 0:
		return tfhosts.ConditionDrifted
	case s.New && !s.Held:
		return tfhosts.ConditionPending
	case len(s.BrokenUnits) > 0:
		return tfhosts.ConditionDegraded
	case s.Reason == tfhosts.ReasonRestored:
		return tfhosts.ConditionRestored
	case s.Reason == tfhosts.ReasonTainted:
		return tfhosts.ConditionTainted
	case s.Tainted:
		return tfhosts.ConditionFailed
	case s.Wanted == "":
		return tfhosts.ConditionUnknown
	case len(s.FailedUnits) > 0: // an old failure must not hide the conditions above
		return tfhosts.ConditionDegraded
	case s.Pending != "", slices.ContainsFunc(s.Keys, isCompared):
		return tfhosts.ConditionPending
	case len(s.Keys) > 0:
		return tfhosts.ConditionUnknown
	case s.RebootPending, s.NeedsReboot:
		return tfhosts.ConditionRebootPending
	}
	return tfhosts.ConditionOK
}

// warningOf returns Decision.Warning.
func warningOf(d Decision, h *hold, isSameSystem bool) string {
	const unchecked = "cannot check what it runs: "
	switch {
	case d.Status != "" && d.Action == Nothing: // a deploy would report the error
		return fmt.Sprintf("%s%s: %s", unchecked, d.Status, d.Error)
	case !d.Answered:
		return ""
	case d.Held:
		return fmt.Sprintf("%s to %s; it stays there until its system changes", d.Blocks, tfhosts.ShortPath(h.rollback.System))
	case d.Action == Deploy && isSameSystem && didNotBoot(d.History):
		return "the last reboot into this system was rolled back; without a reboot, a deploy makes it the boot default again"
	case d.Action == Deploy:
	case d.OnTrial:
		return unchecked + "it is in a trial boot, and may still return to its old system"
	case d.RunsOther:
		return fmt.Sprintf("runs %s instead of %s", tfhosts.ShortPath(d.Running), tfhosts.ShortPath(d.Wanted))
	case d.Running != "" && d.Unknown():
		return unchecked + "this machine does not know which system was deployed"
	}
	return d.Blocks
}
