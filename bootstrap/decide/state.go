package decide

import (
	"fmt"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// OtherState returns the entry of a history that names another shared state than the one at an address, or nil. The address of a local state
// is "". A rollback and "tf-hosts run" use no state, so they do not count.
func OtherState(history []tfhosts.HistoryEntry, address string) *tfhosts.HistoryEntry {
	// If a state was moved to somebody's machine, or given up, later entries have no address.
	e := tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool {
		usedState := !e.Is(tfhosts.EntryRollback) && !e.Stateless
		return usedState && (e.State != "" || address == "")
	})
	if e == nil || e.State == address {
		return nil
	}
	return e
}

// StateUse is the last change of a host with some state.
type StateUse struct {
	Host  string
	Entry *tfhosts.HistoryEntry
}

func (u StateUse) String() string {
	return tfhosts.Printable(fmt.Sprintf("%s changed %q with the state at %s", DescribeRun(u.Entry), u.Host, u.Entry.State))
}

// UsedState returns the hosts that were changed with the shared state of an address and a group. If there are any, and the backend has no
// state, it is lost. A local state has no address, and a second worktree may start its own.
func UsedState(histories []History, address, group string) (uses []StateUse) {
	if address == "" {
		return nil
	}
	for _, h := range histories {
		e := tfhosts.LastEntry(h.Entries, func(e tfhosts.HistoryEntry) bool { return e.State == address && leavesState(e) })
		if e != nil && e.Group == group { // a node can move to a new group
			uses = append(uses, StateUse{Host: h.Host, Entry: e})
		}
	}
	return uses
}

// leavesState reports whether there should be a state after an entry. If a first apply is killed, its entries have no verdict or are
// undone. "tf-hosts run --goal test" uses no state.
func leavesState(e tfhosts.HistoryEntry) bool {
	return e.Verdict != "" && !e.Undone() && !e.Is(tfhosts.EntryTest)
}
