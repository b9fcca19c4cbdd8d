package tfhosts

import "slices"

// LastEntry returns the newest entry of a history that matches, or nil.
func LastEntry(history []HistoryEntry, matches func(HistoryEntry) bool) *HistoryEntry {
	for _, e := range slices.Backward(history) {
		if matches(e) {
			return &e
		}
	}
	return nil
}

// DeployOf returns the newest deploy of the system with a config identity that the host has not undone, or nil.
func (o Observed) DeployOf(identity string) *HistoryEntry {
	return LastEntry(o.History, func(e HistoryEntry) bool {
		return e.Identity == identity && identity != "" && e.System != "" && !e.Rollback && !e.Undone()
	})
}

// Runs reports whether a deploy of the system with a config identity has succeeded, and the host is still as that has left it.
func (o Observed) Runs(identity string) bool {
	e := o.DeployOf(identity)
	hasSucceeded := e != nil && (e.Verdict == Deployed || e.Verdict == Unchanged || e.Tolerated)
	return hasSucceeded && e.System == o.Running && e.System == o.Profile && !o.OnTrial
}

// HeldRollback returns the manual rollback that has taken a node away from the system with a config identity, if the host is
// still as that rollback has left it. Otherwise it returns nil.
func (o Observed) HeldRollback(identity string) *HistoryEntry {
	e := LastEntry(o.History, func(e HistoryEntry) bool {
		return e.System != "" && !e.OnlyKeys && !e.Test && !e.OnlyReboot && !e.Undone()
	})
	if e == nil || !e.Rollback || e.Identity != identity && e.Identity != "" || e.System != o.Profile {
		return nil
	}
	if deploy := o.DeployOf(identity); deploy != nil && deploy.System == e.System { // a second rollback has returned to it
		return nil
	}
	if e.Verdict == RebootPending || o.Running == e.System && (e.Verdict == Deployed || e.Tolerated) {
		return e
	}
	return nil
}
