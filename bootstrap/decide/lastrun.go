package decide

import (
	"maps"
	"slices"

	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// This file has the rules of "tf-hosts rollback --before" and "--last". They need only the histories of the hosts. A rollback is never a run that can be undone, so
// repeating the command finds the same run, and only the hosts that still have its systems.

// NewestRun returns an entry of the newest run that has tried to change one of some hosts, and that host. The entry is nil if there is none. It
// compares the IDs of runs, and not the clocks of hosts.
func NewestRun(histories []History) (host string, newest *tfhosts.HistoryEntry) {
	for _, h := range histories {
		if e := tfhosts.LastEntry(h.Entries, IsAttempt); e != nil && (newest == nil || e.Run > newest.Run) {
			host = h.Host
			newest = e
		}
	}
	return host, newest
}

// Release returns the applies that "rollback --last" undoes, oldest first. It begins with the newest one, which the histories need not have
// yet. It goes back as long as the apply before has failed on a node, or has the same clean commit.
func Release(newest tfhosts.Origin, ofNodes []History) []tfhosts.Origin {
	earlier := map[string]tfhosts.Origin{}
	hasFailed := map[string]bool{}
	for _, h := range ofNodes {
		for _, e := range h.Entries {
			if isOfApply(e) && e.Run < newest.Run && !history.IsRefusal(e) {
				earlier[e.Run] = e.Origin
				hasFailed[e.Run] = hasFailed[e.Run] || history.IsFailure(e) || e.Verdict == tfhosts.Recovered
			}
		}
	}
	applies := []tfhosts.Origin{newest}
	for _, run := range slices.Backward(slices.Sorted(maps.Keys(earlier))) {
		if !hasFailed[run] && !earlier[run].IsSameCommit(applies[0]) {
			break
		}
		applies = slices.Insert(applies, 0, earlier[run])
	}
	return applies
}

func isOfApply(e tfhosts.HistoryEntry) bool {
	return e.Run != "" && !e.Is(tfhosts.EntryRollback, tfhosts.EntryReboot, tfhosts.EntryTest)
}

// IsAttempt reports whether an entry may have brought a system, keys or steps to its host.
func IsAttempt(e tfhosts.HistoryEntry) bool { return isOfApply(e) && e.Verdict != tfhosts.Unchanged }

// Since returns the entries of a history from a run on. If the host was not in that run, they begin with the next one.
func Since(entries []tfhosts.HistoryEntry, run string) []tfhosts.HistoryEntry {
	if at := slices.IndexFunc(entries, func(e tfhosts.HistoryEntry) bool { return e.Run == run }); at >= 0 {
		return entries[at:]
	}
	at := len(entries)
	for at > 0 && (entries[at-1].Run > run || !IsAttempt(entries[at-1])) {
		at--
	}
	return entries[at:]
}

// Undoing is what the undo of a run and of all later ones does with a node.
type Undoing struct {
	// WasInRun is set if one of them has tried to change its system, and IsDue if the host still has such a system.
	WasInRun, IsDue bool
	// To is the system to restore: the one that it ran before. If there is none, Obstacle is why.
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
			u.To = beforeItsTests(seen.History[:len(seen.History)-len(later)+i], e)
			u.WasInRun = true
		}
		isOnItsWay := e.Verdict == "" && i == len(later)-1
		hasIt := seen.Running == e.System || seen.Profile == e.System || isOnItsWay
		if hasIt && e.System != u.To {
			u.IsDue = true
		}
	}
	switch {
	case !u.IsDue:
		u.To = ""
	case u.To == "":
		u.Obstacle = "its history has no system before that apply"
	}
	return u
}

// beforeItsTests returns the system that a deploy has replaced. If it has only made a test permanent, that is the one before the tests.
func beforeItsTests(earlier []tfhosts.HistoryEntry, deploy tfhosts.HistoryEntry) string {
	system := deploy.Before
	if system != deploy.System {
		return system
	}
	for _, e := range slices.Backward(earlier) {
		if !e.Is(tfhosts.EntryTest) {
			break
		}
		system = e.Before
	}
	return system
}

// RunsFailedDeploy reports whether the open failure of a host is the deploy of the system that it runs. "rollback --on-failed" selects it.
func RunsFailedDeploy(seen tfhosts.Observed) bool {
	failure := openFailure(history.Read(seen.History), seen, false)
	return failure.IsKept() && failure.Is(tfhosts.EntryDeploy) && failure.Entry.System == seen.Running
}
