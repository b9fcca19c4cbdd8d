package decide

import (
	"fmt"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// OtherState returns the entry of a history that names another shared state than the one at an address, or nil. The address of a local state
// is "".
func OtherState(history []tfhosts.HistoryEntry, address string) *tfhosts.HistoryEntry {
	// If a state was moved to somebody's machine, or given up, later entries have no address.
	e := tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool {
		return usesState(e) && (e.State != "" || address == "")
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
	state := "a local state"
	if u.Entry.State != "" {
		state = "the state at " + u.Entry.State
	}
	return tfhosts.Printable(fmt.Sprintf("%s changed %q with %s", DescribeRun(u.Entry), u.Host, state))
}

// UsedState returns the hosts that were changed with the shared state of an address and a group. If there are any, and the backend has no
// state, it is lost. A local state has no address; see UsedLocalState.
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

// UsedLocalState returns a host that was changed with a local state, whose steps and resources a new state would create again, or nil.
// runsHere has the IDs of the runs of this machine, and whether their states still have resources.
//
// Several projects can have steps on one host. If their states are on this machine, state.CheckPlan compares them, so their steps do not
// count here. A node belongs to one project.
func UsedLocalState(histories []History, runsHere map[string]bool) *StateUse {
	for _, h := range histories {
		e := tfhosts.LastEntry(h.Entries, func(e tfhosts.HistoryEntry) bool {
			_, isHere := runsHere[e.Run]
			isOtherProject := !h.IsNode && (isHere || e.State != "")
			return e.Run != "" && usesState(e) && leavesState(e) && !isOtherProject
		})
		if e == nil || e.State != "" { // the state of the node has moved; see OtherState
			continue
		}
		if hasResources, isHere := runsHere[e.Run]; !isHere || hasResources {
			return &StateUse{Host: h.Host, Entry: e}
		}
	}
	return nil
}

// usesState reports whether the run of an entry had a state. A rollback and "tf-hosts run" have none.
func usesState(e tfhosts.HistoryEntry) bool { return !e.Is(tfhosts.EntryRollback) && !e.Stateless }

// leavesState reports whether there should be a state after an entry. If a first apply is killed, its entries have no verdict or are
// undone. "tf-hosts run --goal test" uses no state.
func leavesState(e tfhosts.HistoryEntry) bool {
	return e.Verdict != "" && !e.Undone() && !e.Is(tfhosts.EntryTest)
}
