package decide

import "fediversity.eu/tf-hosts/internal/tfhosts"

// OtherState returns the entry of a history that names another shared state than the one at an address, or nil. The address of a local state
// is "". A rollback uses no state, so it does not count.
func OtherState(history []tfhosts.HistoryEntry, address string) *tfhosts.HistoryEntry {
	// If a state was moved to somebody's machine, or given up, later entries have no address.
	e := tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return !e.Rollback && (e.State != "" || address == "") })
	if e == nil || e.State == address {
		return nil
	}
	return e
}
