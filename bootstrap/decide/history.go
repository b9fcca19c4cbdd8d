package decide

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// LastDeploy returns the newest entry that has put a configuration on its host, or nil.
func LastDeploy(entries []tfhosts.HistoryEntry) *tfhosts.HistoryEntry {
	return tfhosts.LastEntry(entries, func(e tfhosts.HistoryEntry) bool {
		return e.Is(tfhosts.EntryDeploy, tfhosts.EntryKeys, tfhosts.EntryTest, tfhosts.EntrySteps) && !e.Undone()
	})
}

// DescribeRun returns who made an entry and when, as the subject of a sentence.
func DescribeRun(e *tfhosts.HistoryEntry) string {
	return fmt.Sprintf("%s (%s)", cmp.Or(e.Who, "somebody"), strings.TrimSuffix(e.Time.UTC().Format("2006-01-02 15:04 UTC")+", "+e.Link, ", "))
}

// LeftKeys returns the paths of the keys that a host had in its last deploy, and that are not among the wanted ones.
func LeftKeys(entries []tfhosts.HistoryEntry, wanted []string) []string {
	last := LastDeploy(entries)
	if last == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(last.Keys), func(path string) bool { return slices.Contains(wanted, path) })
}

// SystemBefore returns the last working system before the last change in its history. It returns "" if there is none, or if another tool has
// changed the host since. A rollback then takes the previous generation.
func SystemBefore(seen tfhosts.Observed) string {
	last := tfhosts.LastEntry(seen.History, func(e tfhosts.HistoryEntry) bool { return e.Before != "" && e.Before != e.System && !e.Undone() })
	if last == nil {
		return ""
	}
	isStaged := last.Verdict == tfhosts.RebootPending && seen.Running == last.Before
	if seen.Running != last.System && !isStaged {
		return ""
	}
	if last.Is(tfhosts.EntryRollback) { // a second rollback undoes the first, and never goes further back
		return last.Before
	}
	return cmp.Or(lastWorking(tfhosts.EntriesBefore(seen.History, last), last.Before), last.Before)
}

// IsBadSystem reports whether the last deploy or reboot of a system has left its host degraded. A rollback returns to it only if the user names it.
func IsBadSystem(entries []tfhosts.HistoryEntry, system string) bool {
	e := tfhosts.LastEntry(entries, func(e tfhosts.HistoryEntry) bool {
		wasChosen := e.Is(tfhosts.EntryRollback) && !history.IsFailure(e)
		wasTried := e.Is(tfhosts.EntryDeploy, tfhosts.EntryReboot) && !e.Undone()
		return e.System == system && (wasChosen || wasTried)
	})
	return e != nil && e.Verdict == tfhosts.Degraded && !e.Tolerated
}

// lastWorking returns a system, or the newest one before it that was neither degraded nor only a test. A bad release is often followed by a fix that is
// bad, too. It returns "" if there is none.
func lastWorking(entries []tfhosts.HistoryEntry, system string) string {
	for _, e := range slices.Backward(entries) {
		if e.System != system || e.Undone() || !e.Is(tfhosts.EntryDeploy, tfhosts.EntryTest) {
			continue
		}
		if !e.Is(tfhosts.EntryTest) && !IsBadSystem(entries, system) {
			break
		}
		system = e.Before
	}
	if IsBadSystem(entries, system) {
		return ""
	}
	return system
}
