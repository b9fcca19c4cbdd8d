package terminal

import (
	"cmp"
	"slices"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// gatherFor is how long a message about a host waits for the same one about others.
const gatherFor = 200 * time.Millisecond

// repeats merges the messages that several hosts cause. Those that arrive together share a line. A host that comes later is named once more at the end.
type repeats struct {
	// waiting are not printed yet. late are like one that was printed.
	waiting, late []tfhosts.Event
	printed       map[string]bool // by cause
}

// canRepeat reports whether an event is a message about a host that others may have, too.
func canRepeat(e tfhosts.Event) bool {
	kinds := []string{tfhosts.EventWarning, tfhosts.EventError, tfhosts.EventHint, tfhosts.EventStep, tfhosts.EventWait}
	isSkip := e.Kind == tfhosts.EventNotice && e.Op == "skip"
	return e.Node != "" && (slices.Contains(kinds, e.Kind) || isSkip)
}

func causeOfEvent(e tfhosts.Event) string {
	if e.Op == "connect.banner" { // each host has its own link to follow
		return e.Node + e.Message
	}
	return e.Group + " " + e.Kind + " " + tfhosts.CauseOf(e.Node, cmp.Or(e.Message, e.Hint.String()))
}

func (r *repeats) add(e tfhosts.Event) {
	switch {
	case !r.printed[causeOfEvent(e)]:
		r.waiting = append(r.waiting, e)
	case e.Op != "activate.watch" && e.Kind != tfhosts.EventWait: // at the end, these would be out of date
		r.late = append(r.late, e)
	}
}

// take returns one event for each cause that is waiting, with its hosts in place of the node. With isEnd, it adds the late ones.
func (r *repeats) take(isEnd bool) (merged []tfhosts.Event) {
	due := r.waiting
	r.waiting = nil
	if isEnd {
		due = append(r.late, due...)
		r.late = nil
	}
	if r.printed == nil {
		r.printed = map[string]bool{}
	}
	for _, same := range tfhosts.GroupBy(due, causeOfEvent) {
		byNode := map[string]tfhosts.Event{}
		for _, e := range same {
			byNode[e.Node] = e
		}
		names := tfhosts.SortedNames(byNode)
		e := byNode[names[0]]
		r.printed[causeOfEvent(e)] = true
		e.Hint = tfhosts.MergeHints(names, func(name string) tfhosts.Hint { return byNode[name].Hint })
		e.Node = tfhosts.ListHosts(names)
		merged = append(merged, e)
	}
	return merged
}
