package decide

import (
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// History is the history of a node, or that of the steps on a host.
type History struct {
	Host    string
	Entries []tfhosts.HistoryEntry
	IsNode  bool
}

// Commit is how the commit of a deploy relates to the checkout.
type Commit struct {
	// Contained is also set if the commit was amended, rebased or squashed into the checkout.
	Contained bool
	// InClone is set if the repository has it anywhere, and Newer if it descends from the checkout.
	InClone, Newer bool
	// Unknown is set if the clone is shallow, or if a CI job has no repository.
	Unknown bool
}

// Commits has commits by their hashes.
type Commits map[string]Commit

// Warning is a message about a host. It may have text from that host.
type Warning struct {
	Host, Message string
	Hint          tfhosts.Hint
}

// Deploys returns the deploys whose commits a checkout should contain before it changes a host. One commit of each list is enough.
func (h History) Deploys(state string) (lists [][]*tfhosts.HistoryEntry) {
	for _, last := range lastDeploys(h.Entries, state) {
		lists = append(lists, equalDeploys(h.Entries, last))
	}
	return lists
}

// StaleCheckout returns a need if the last deploy of a host came from a commit that the checkout does not contain. If the clone does not have that
// commit at all, only the host vouches for it.
func StaleCheckout(h History, commits Commits, origin tfhosts.Origin) (needs []consent.Need, warnings []Warning) {
	for _, equal := range h.Deploys(origin.State) {
		last := equal[max(0, slices.IndexFunc(equal, func(e *tfhosts.HistoryEntry) bool { return commits[e.Commit].Contained }))]
		commit := commits[last.Commit]
		deploy := fmt.Sprintf("%s deployed commit %.12s", DescribeRun(last), last.Commit)
		warn := func(text string, hint tfhosts.Hint) {
			warnings = append(warnings, Warning{h.Host, deploy + text, hint})
		}
		hasStepsOfOthers := last.Is(tfhosts.EntrySteps) && last.State != origin.State
		switch {
		case commit.Contained && last.Dirty && last.Who != origin.Who:
			warn(" with uncommitted changes, which your checkout may not have", nil)
		case commit.Contained:
		case commit.Unknown && origin.Commit == "":
			warn("; cannot check whether your files contain it, because they are not in a Git checkout", tfhosts.Say("with jujutsu, use a colocated repository"))
		case hasStepsOfOthers && !commit.InClone:
			warn(" with another state; your clone does not have it, so it counts as another project", nil)
		case commit.Unknown:
			warn("; cannot check whether your checkout contains it, because it is not a full clone",
				tfhosts.Advise("to fetch all commits", tfhosts.Shell("git fetch --unshallow")))
		default:
			why := fmt.Sprintf("your checkout does not contain the last deploy of %s: %s", h.Host, deploy)
			needs = append(needs, consent.Need{Kind: consent.StaleCheckout, Host: h.Host, Why: why, Alone: h.IsNode && !commit.InClone})
		}
	}
	return needs, warnings
}

// HasDiverged reports whether the last deploy of a host was completed with this state, and came from another line of commits.
func HasDiverged(h History, commits Commits, state string) bool {
	lists := h.Deploys(state)
	if len(lists) != 1 {
		return false
	}
	last := lists[0][0]
	isComplete := last.Verdict == tfhosts.Deployed || last.Verdict == tfhosts.Unchanged
	mayBeRelated := func(e *tfhosts.HistoryEntry) bool {
		c := commits[e.Commit]
		return c.Contained || c.Newer || c.Unknown
	}
	return last.State == state && isComplete && !slices.ContainsFunc(lists[0], mayBeRelated)
}

// lastDeploys returns the last deploy in a history, if it has a commit. Several projects can have steps on one host, so for
// steps it adds the last deploy with this state.
func lastDeploys(history []tfhosts.HistoryEntry, state string) []*tfhosts.HistoryEntry {
	all := []*tfhosts.HistoryEntry{LastDeploy(history)}
	if last := all[0]; last != nil && last.Is(tfhosts.EntrySteps) && last.State != state {
		all = append(all, tfhosts.LastEntry(history, func(e tfhosts.HistoryEntry) bool { return e.Is(tfhosts.EntrySteps) && e.State == state }))
	}
	return slices.DeleteFunc(all, func(e *tfhosts.HistoryEntry) bool { return e == nil || e.Commit == "" })
}

// equalDeploys returns a deploy and, if that has changed nothing, the earlier ones that have left the host in the same way. The
// newest is first. A checkout that contains one of them undoes nothing.
func equalDeploys(history []tfhosts.HistoryEntry, last *tfhosts.HistoryEntry) []*tfhosts.HistoryEntry {
	all := []*tfhosts.HistoryEntry{last}
	for _, e := range slices.Backward(tfhosts.EntriesBefore(history, last)) {
		isSame := e.System == last.System && e.State == last.State
		isDeploy := e.Commit != "" && !e.Is(tfhosts.EntryRollback)
		if all[len(all)-1].Verdict != tfhosts.Unchanged || !isSame || !isDeploy {
			break
		}
		if !e.Is(tfhosts.EntryReboot) {
			all = append(all, &e)
		}
	}
	return all
}
