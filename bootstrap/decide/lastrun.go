package decide

import (
	"cmp"
	"slices"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// This file has the rules of "tf-hosts rollback --last". They need only the histories of the hosts. A rollback is never a run that can be undone, so
// repeating the command finds the same run, and only the hosts that still have its systems.

// LastRun returns an entry of the newest run that has tried to change one of some hosts, and that host. The entry is nil if there is none. If that
// run has only repeated the failures of the run before it, it returns that one, which has brought the release.
//
// It compares the IDs of runs, and not the clocks of hosts. So a host that lies can hide the last run, but cannot choose an older one for the others.
func LastRun(histories []History) (host string, last *tfhosts.HistoryEntry) {
	var newestRelease string
	var repeated *tfhosts.HistoryEntry
	for _, h := range histories {
		attempt := tfhosts.LastEntry(h.Entries, isAttempt)
		if attempt == nil {
			continue
		}
		first := cmp.Or(firstTry(h.Entries), attempt)
		newestRelease = max(newestRelease, first.Run)
		if last == nil || attempt.Run > last.Run {
			host = h.Host
			last = attempt
			repeated = first
		}
	}
	if last != nil && repeated.Run == newestRelease {
		return host, repeated
	}
	return host, last
}

// firstTry returns the last attempt in a history that is not a failed retry, or nil.
func firstTry(history []tfhosts.HistoryEntry) *tfhosts.HistoryEntry {
	for i, e := range slices.Backward(history) {
		if isAttempt(e) && !failsAgain(e, history[:i]) {
			return &e
		}
	}
	return nil
}

// isAttempt reports whether an entry has tried to bring a system, keys or steps to its host.
func isAttempt(e tfhosts.HistoryEntry) bool {
	isDeploy := !e.Rollback && !e.OnlyReboot && !e.Test
	return isDeploy && e.Run != "" && e.Verdict != tfhosts.Unchanged
}

// failsAgain reports whether an entry only repeats the failure before it.
func failsAgain(e tfhosts.HistoryEntry, earlier []tfhosts.HistoryEntry) bool {
	before := tfhosts.LastEntry(earlier, changesSystem)
	isRetry := before != nil && e.Identity != "" && before.Identity == e.Identity
	return isRetry && hasFailed(*before) && hasFailed(e)
}

// Undoing is what the undo of a run does with a node.
type Undoing struct {
	// WasInRun is set if the run has tried to change its system, and IsDue if the host still has that system.
	WasInRun, IsDue bool
	// To is the system to restore. It is "" if the host had no working one before the run.
	To string
}

// UndoRun returns what the undo of a run does with a host that has answered.
func UndoRun(seen tfhosts.Observed, run string) Undoing {
	at := slices.IndexFunc(seen.History, func(e tfhosts.HistoryEntry) bool { return e.Run == run && isAttempt(e) && changesSystem(e) })
	if at < 0 {
		return Undoing{}
	}
	e := seen.History[at]
	earlier := seen.History[:at]
	isNew := e.System != e.Before || IsBadSystem(earlier, e.System) // otherwise --redeploy has only activated a working system again
	hasIt := seen.Running == e.System || seen.Profile == e.System
	isOnItsWay := e.Verdict == "" && at == len(seen.History)-1
	if !isNew || !hasIt && !isOnItsWay {
		return Undoing{WasInRun: true}
	}
	return Undoing{WasInRun: true, IsDue: true, To: lastWorking(earlier, e.Before)}
}

// lastWorking returns a system, or the newest one before it whose deploy has not failed. A bad release is often followed by a fix that is bad, too.
func lastWorking(history []tfhosts.HistoryEntry, system string) string {
	deploys := slices.DeleteFunc(slices.Clone(history), func(e tfhosts.HistoryEntry) bool { return e.Rollback }) // they also fail for a bad key
	for _, e := range slices.Backward(deploys) {
		if e.System == system && !e.Undone() && IsBadSystem(deploys, system) {
			system = e.Before
		}
	}
	if IsBadSystem(deploys, system) {
		return ""
	}
	return system
}

// AwaitsLaterRun reports whether a run that came after the last change of a host has copied a system to it. That run may have changed only
// hosts that no longer answer, and is then in no history that can be read.
func AwaitsLaterRun(seen tfhosts.Observed) bool {
	return len(seen.History) > 0 && seen.CopiedAt.After(seen.History[len(seen.History)-1].Time)
}

// HasSameRelease reports whether a host got the commit or the system of an entry from another run, as when an apply is interrupted and repeated.
func HasSameRelease(seen tfhosts.Observed, of tfhosts.HistoryEntry) bool {
	last := tfhosts.LastChange(seen.History)
	isSameCommit := of.Commit != "" && last.Commit == of.Commit && last.Dirty == of.Dirty
	stillRuns := isAttempt(last) && last.Identity != "" && last.System == seen.Running
	return stillRuns && (isSameCommit || last.Identity == of.Identity)
}

// RestoredRun returns the run whose system a host gets back when another run is undone, or "". That run has brought the release before, even
// if it had the same commit, as it does while somebody works with uncommitted changes.
func RestoredRun(seen tfhosts.Observed, undone string) string {
	undoing := UndoRun(seen, undone)
	system := cmp.Or(undoing.To, seen.Running) // it may have returned already
	brought := tfhosts.LastEntry(seen.History, func(e tfhosts.HistoryEntry) bool { return isAttempt(e) && changesSystem(e) && e.System == system })
	if !undoing.WasInRun || brought == nil || brought.Run == undone {
		return ""
	}
	return brought.Run
}

// KeepsFailure reports whether the last deploy of a host has failed, and the host has not left that system. "rollback --on-failed" selects it.
func KeepsFailure(seen tfhosts.Observed) bool {
	last := tfhosts.LastChange(seen.History)
	return last.Identity != "" && last.System == seen.Running && hasFailed(last)
}
