package decide

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// LastDeploy returns the newest entry that has put a configuration on its host, or nil.
func LastDeploy(history []tfhosts.HistoryEntry) *tfhosts.HistoryEntry {
	return tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool {
		return e.Is(tfhosts.EntryDeploy, tfhosts.EntryKeys, tfhosts.EntryTest, tfhosts.EntrySteps) && !e.Undone()
	})
}

// DescribeRun returns who made an entry and when, as the subject of a sentence.
func DescribeRun(e *tfhosts.HistoryEntry) string {
	return fmt.Sprintf("%s (%s)", cmp.Or(e.Who, "somebody"), strings.TrimSuffix(e.Time.UTC().Format("2006-01-02 15:04 UTC")+", "+e.Link, ", "))
}

// didNotBoot reports whether the last change of a system in a history is a reboot that was rolled back.
func didNotBoot(history []tfhosts.HistoryEntry) bool {
	for _, e := range slices.Backward(history) {
		if !e.Is(tfhosts.EntryKeys) {
			return e.Is(tfhosts.EntryReboot) && e.Verdict == tfhosts.RolledBack
		}
	}
	return false
}

// changesSystem reports whether an entry is a deploy or a rollback that was meant to last.
func changesSystem(e tfhosts.HistoryEntry) bool {
	return e.Is(tfhosts.EntryDeploy, tfhosts.EntryRollback)
}

// hasFailed reports whether an entry has failed, or was cut off.
func hasFailed(e tfhosts.HistoryEntry) bool {
	return e.Verdict.ExitCode() != 0 && !e.Tolerated && !e.IsUnknown()
}

// isRefusal reports whether an entry has ended before it changed anything.
func isRefusal(e tfhosts.HistoryEntry) bool { return e.Undone() && e.Verdict != tfhosts.RolledBack }

// lastAttempt returns the newest deploy or rollback, with any result, or nil. A reboot counts only if its failure may have changed the host.
func lastAttempt(history []tfhosts.HistoryEntry) *tfhosts.HistoryEntry {
	return tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool {
		isFailedReboot := e.Is(tfhosts.EntryReboot) && e.Verdict.ExitCode() != 0 && !isRefusal(e)
		return changesSystem(e) || isFailedReboot
	})
}

// LastApply returns the newest entry that a state has made in the history of the steps on a host, or nil. Several projects can have steps there.
func LastApply(history []tfhosts.HistoryEntry, state string) *tfhosts.HistoryEntry {
	return tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return e.State == state })
}

// StepsFailed reports whether the last apply of a state has failed for the steps on a host.
func StepsFailed(history []tfhosts.HistoryEntry, state string) bool {
	last := LastApply(history, state)
	return last != nil && hasFailed(*last)
}

// LeftKeys returns the paths of the keys that a host had in its last deploy, and that are not among the wanted ones.
func LeftKeys(history []tfhosts.HistoryEntry, wanted []string) []string {
	last := LastDeploy(history)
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
func IsBadSystem(history []tfhosts.HistoryEntry, system string) bool {
	e := tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool {
		wasChosen := e.Is(tfhosts.EntryRollback) && !hasFailed(e)
		wasTried := e.Is(tfhosts.EntryDeploy, tfhosts.EntryReboot) && !e.Undone()
		return e.System == system && (wasChosen || wasTried)
	})
	return e != nil && e.Verdict == tfhosts.Degraded && !e.Tolerated
}
