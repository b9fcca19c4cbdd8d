package decide

import (
	"slices"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// This file has the rules of "tf-hosts rollback --before" and "--last". They need only the histories of the hosts. A rollback is never a run that can be undone, so
// repeating the command finds the same run, and only the hosts that still have its systems.

// LastRun returns an entry of the newest run that has tried to change one of some hosts, and that host. The entry is nil if there is none. A run
// that has only repeated a failure stands for the one that it has repeated, unless another apply came between them. It compares the IDs of runs,
// and not the clocks of hosts.
func LastRun(histories []History) (host string, last *tfhosts.HistoryEntry) {
	retried, last := newest(histories, func(entries []tfhosts.HistoryEntry) *tfhosts.HistoryEntry {
		return tfhosts.LastEntry(entries, IsAttempt)
	})
	changed, first := newest(histories, firstTry)
	if first != nil && slices.ContainsFunc(retried.Entries, func(e tfhosts.HistoryEntry) bool { return e.Run == first.Run }) {
		return changed.Host, first
	}
	return retried.Host, last
}

// newest returns the entry with the latest run among those that pick finds in some histories, or nil.
func newest(histories []History, pick func([]tfhosts.HistoryEntry) *tfhosts.HistoryEntry) (in History, entry *tfhosts.HistoryEntry) {
	for _, h := range histories {
		if e := pick(h.Entries); e != nil && (entry == nil || e.Run > entry.Run) {
			in = h
			entry = e
		}
	}
	return in, entry
}

// firstTry returns the last attempt in a history that is not a failed retry, or nil.
func firstTry(history []tfhosts.HistoryEntry) *tfhosts.HistoryEntry {
	for i, e := range slices.Backward(history) {
		if IsAttempt(e) && !failsAgain(e, history[:i]) {
			return &e
		}
	}
	return nil
}

// IsAttempt reports whether an entry may have brought a system, keys or steps to its host.
func IsAttempt(e tfhosts.HistoryEntry) bool {
	bringsNothing := e.Is(tfhosts.EntryRollback, tfhosts.EntryReboot, tfhosts.EntryTest)
	return !bringsNothing && e.Run != "" && e.Verdict != tfhosts.Unchanged
}

// failsAgain reports whether an entry only repeats the failure before it.
func failsAgain(e tfhosts.HistoryEntry, earlier []tfhosts.HistoryEntry) bool {
	before := tfhosts.LastEntry(earlier, func(e tfhosts.HistoryEntry) bool { return changesSystem(e) && !isRefusal(e) })
	isRetry := before != nil && e.Identity != "" && before.Identity == e.Identity
	return isRetry && hasFailed(*before) && hasFailed(e)
}

// Since returns the entries of a history from a run on. If the host was not in that run, they begin with the next one.
func Since(history []tfhosts.HistoryEntry, run string) []tfhosts.HistoryEntry {
	if at := slices.IndexFunc(history, func(e tfhosts.HistoryEntry) bool { return e.Run == run }); at >= 0 {
		return history[at:]
	}
	at := len(history)
	for at > 0 && (history[at-1].Run > run || !IsAttempt(history[at-1])) {
		at--
	}
	return history[at:]
}

// Undoing is what the undo of a run and of all later ones does with a node.
type Undoing struct {
	// WasInRun is set if one of them has tried to change its system, and IsDue if the host still has such a system.
	WasInRun, IsDue bool
	// To is the system to restore. If there is none, Obstacle is why.
	To, Obstacle string
}

// UndoRun returns what "rollback --before" does with a host that has answered.
func UndoRun(seen tfhosts.Observed, run string) (u Undoing) {
	later := Since(seen.History, run)
	for i, e := range later {
		if IsAttempt(e) && e.IsUnknown() {
			return Undoing{WasInRun: true, IsDue: true, Obstacle: "its history has an entry that this version of tf-hosts does not understand"}
		}
		if !IsAttempt(e) || !e.Is(tfhosts.EntryDeploy) {
			continue
		}
		if !u.WasInRun {
			u.To = lastWorking(seen.History[:len(seen.History)-len(later)+i], e.Before)
			u.WasInRun = true
		}
		isOnItsWay := e.Verdict == "" && i == len(later)-1
		hasIt := seen.Running == e.System || seen.Profile == e.System || isOnItsWay
		keepsEarlierFailure := e.Undone() && seen.Running == e.Before && e.Before != u.To
		if keepsRelease := hasIt && e.System != u.To; keepsRelease || keepsEarlierFailure {
			u.IsDue = true
		}
	}
	switch {
	case !u.IsDue:
		u.To = ""
	case u.To == "":
		u.Obstacle = "its history has no working system before that apply"
	}
	return u
}

// lastWorking returns a system, or the newest one before it that was neither degraded nor only a test. A bad release is often followed by a fix that is
// bad, too. It returns "" if there is none.
func lastWorking(history []tfhosts.HistoryEntry, system string) string {
	for _, e := range slices.Backward(history) {
		if e.System != system || e.Undone() || !e.Is(tfhosts.EntryDeploy, tfhosts.EntryTest) {
			continue
		}
		if !e.Is(tfhosts.EntryTest) && !IsBadSystem(history, system) {
			break
		}
		system = e.Before
	}
	if IsBadSystem(history, system) {
		return ""
	}
	return system
}

// KeepsFailure reports whether the last deploy of a host has failed, and the host has not left that system. "rollback --on-failed" selects it.
func KeepsFailure(seen tfhosts.Observed) bool {
	last := tfhosts.LastChange(seen.History)
	return last.Identity != "" && last.System == seen.Running && hasFailed(last)
}
