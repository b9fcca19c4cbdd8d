package schedule

import (
	"cmp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Nodes that failed last time go first, then one canary, then canaries for the changes that it did not try, then the rest. Without that order,
// OpenTofu would begin ten nodes at once, and ten others with each retry.

// mostCanaries limits those that follow the first one.
const mostCanaries = 10

// withCanaries moves the nodes that failed last time ahead of their stages. Unless the user has chosen waves or batches, canaries follow them.
func (policy Policy) withCanaries(p *proposal.Proposal, stages []Stage) (all []Stage) {
	hasOrder := len(policy.Waves) > 0 || policy.Rollout.BatchSize != ""
	for _, st := range stages {
		for _, turn := range turnsOfFailed(p, changingNodes(st)) {
			if len(turn) < len(changingNodes(st)) {
				var first Stage
				first, st = takeAhead(st, "failed last time", turn)
				all = append(all, first)
			}
		}
		if hasOrder {
			all = append(all, st)
		} else {
			all = append(all, policy.takeCanaries(p, st, nil, func(string) bool { return false })...)
		}
	}
	return all
}

// turnsOfFailed returns the order of the failed ones among some nodes. Those that are still broken have nothing to lose, and go together. Those
// that have rolled back or were repaired are well, so they go one at a time.
func turnsOfFailed(p *proposal.Proposal, names []string) (turns [][]string) {
	var broken, undone []string
	for _, name := range names {
		d := p.Decisions[name]
		couldBreak := d.Answered && len(d.FailedUnits) == 0 && d.IsRelease
		if failure := d.GoesFirst; failure.IsKept() && !couldBreak {
			broken = append(broken, name)
		} else if failure != nil {
			undone = append(undone, name)
		}
	}
	if len(broken) > 0 {
		turns = append(turns, broken)
	}
	slices.SortStableFunc(undone, func(a, b string) int { return newestFailureFirst(p, a, b) })
	return slices.AppendSeq(turns, slices.Chunk(undone, 1))
}

// newestFailureFirst compares two nodes. The one that has failed last is the most likely to fail again, and then stops the others.
func newestFailureFirst(p *proposal.Proposal, a, b string) int {
	runOf := func(name string) string { return cmp.Or(p.Decisions[name].GoesFirst, &history.Failure{}).Entry.Run }
	return strings.Compare(runOf(b), runOf(a))
}

// changingNodes returns the sorted nodes that get a system, keys or a reboot in a stage.
func changingNodes(st Stage) []string {
	if st.Kind != Hosts {
		return nil
	}
	return proposal.HostsOf(proposal.Where(st.Changes, func(c proposal.Change) bool { return c.Deploys() || c.IsJob() }))
}

const theRest = "the rest"

// takeAhead divides a stage into one with some of its nodes, and the rest. The steps on those nodes stay with the rest.
func takeAhead(st Stage, title string, names []string) (first, rest Stage) {
	if st.Title != "" && st.Title != theRest {
		title = st.Title + ", " + title
	}
	first = Stage{Title: title, IsAhead: true, Hosts: names, Series: st.Series, MaxFailures: st.MaxFailures, Wave: st.Wave}
	first.Changes, st.Changes = split(st.Changes, func(c proposal.Change) bool {
		return c.Component == proposal.NodesComponent && slices.Contains(names, c.Host)
	})
	left := proposal.HostsOf(st.Changes)
	st.Hosts = slices.DeleteFunc(slices.Clone(st.Hosts), func(name string) bool { return slices.Contains(names, name) && !slices.Contains(left, name) })
	st.Title = cmp.Or(st.Title, theRest)
	return first, st
}

// takeCanaries divides a stage into its canaries and the rest. tried are the canaries that the run has activated. If none of the nodes has
// answered in time, their link may only be slow, so one for which isDown returns false goes first.
func (policy Policy) takeCanaries(p *proposal.Proposal, st Stage, tried []string, isDown func(node string) bool) (stages []Stage) {
	changes := policy.changesByNode(p)
	untried := map[string]int{} // how many nodes share a change that no canary has
	var candidates, silent []string
	for _, name := range changingNodes(st) {
		for _, change := range changes[name] {
			untried[change]++
		}
		switch {
		case len(changes[name]) == 0:
		case p.Decisions[name].Answered:
			candidates = append(candidates, name)
		default:
			silent = append(silent, name)
		}
	}
	try := func(name string) {
		for _, change := range changes[name] {
			delete(untried, change)
		}
	}
	gain := func(name string) (sum int) {
		for _, change := range changes[name] {
			sum += max(0, untried[change]-1) // a change that one node has needs no canary
		}
		return sum
	}
	take := func(title string, most int) {
		var chosen []string
		for len(chosen) < most {
			candidates = slices.DeleteFunc(candidates, func(name string) bool { return gain(name) == 0 })
			if len(candidates) == 0 {
				break
			}
			best := slices.MaxFunc(candidates, func(a, b string) int { return cmp.Or(policy.fitness(p, a)-policy.fitness(p, b), gain(a)-gain(b)) })
			chosen = append(chosen, best)
			try(best)
		}
		if len(chosen) > 0 {
			var first Stage
			first, st = takeAhead(st, title, tfhosts.Sorted(chosen))
			first.IsCanary = true
			stages = append(stages, first)
		}
	}

	for _, name := range tried {
		try(name)
	}
	if len(tried) == 0 && len(candidates) == 0 {
		candidates = slices.DeleteFunc(silent, isDown)
	}
	if len(tried) == 0 {
		take("canary", 1)
	}
	take("more canaries", mostCanaries)
	return append(stages, st)
}

// fitness is higher for a better canary. One that is going to be refused proves nothing, and a unit that fails already cannot show
// that the release breaks it. A broken state server would make the repair harder.
func (policy Policy) fitness(p *proposal.Proposal, name string) int {
	switch {
	case slices.ContainsFunc(p.Needs, func(n consent.Need) bool { return n.Alone && n.Host == name }):
		return 0
	case len(p.Decisions[name].FailedUnits) > 0:
		return 1
	case name == policy.Server:
		return 2
	}
	return 3
}

// anyChange is the change that all nodes of a release share, so that one of them goes first.
const anyChange = "the release"

// changesByNode returns what is new for each node that can be a canary, in texts that are equal for a shared change. A node that has failed has
// had its turn, a new machine has nothing to lose, and reboots that come one at a time need no canary.
func (policy Policy) changesByNode(p *proposal.Proposal) map[string][]string {
	rows := map[string]tfhosts.PlannedNode{}
	for _, row := range p.Rows {
		rows[row.Name] = row
	}
	all := map[string][]string{}
	for _, c := range p.Pending() {
		d := p.Decisions[c.Host]
		row := rows[c.Host]
		isNewMachine := p.Machines[c.Host].IsNew() || slices.Contains(policy.Bare, c.Host)
		var changes []string
		switch {
		case d.GoesFirst != nil, isNewMachine, row.BuildErr != nil:
		case c.Kind == proposal.Reboot && (c.WithSystem || policy.RebootsAtOnce > 1):
			changes = []string{"reboot"}
		case !d.IsRelease:
		case c.Kind == proposal.Key && c.Content != "":
			_, key, _ := strings.Cut(c.Address, "/")
			changes = []string{"key " + key, "key " + c.Content}
		case c.Deploys() && row.Diff.Parts != nil:
			changes = row.Diff.Parts
		case c.Deploys() && (row.Diff.Old != row.Diff.New || row.Diff.New == ""): // without a comparison, only names and tags show its role
			changes = append([]string{"name " + strings.TrimRight(c.Host, "0123456789")}, p.Hosts[c.Host].Words...)
		}
		if len(changes) > 0 {
			all[c.Host] = slices.Concat(all[c.Host], changes, []string{anyChange})
		}
	}
	for name, changes := range all {
		slices.Sort(changes)
		all[name] = slices.Compact(changes)
	}
	return all
}

// ReplaceCanaries returns the stages after the one at an index has ended. If one of its canaries was not activated, other nodes take its place.
// They also do after an accepted failure, or "--max-failures 1" would give a bad release to ten more nodes at once.
// isDown reports whether a node that did not answer in time is still silent.
func (policy Policy) ReplaceCanaries(p *proposal.Proposal, stages []Stage, ended int, verdicts map[string]tfhosts.Verdict, isDown func(node string) bool) []Stage {
	canStop := policy.Tolerated(p) < len(p.Decisions)
	provesNothing := func(name string) bool {
		v := verdicts[name]
		if v.IsFailure() {
			return canStop
		}
		return v.Status == tfhosts.Unchanged || v.IsError()
	}
	if !stages[ended].IsCanary || !slices.ContainsFunc(stages[ended].Hosts, provesNothing) {
		return stages
	}
	var tried []string
	for _, st := range stages[:ended+1] {
		if st.IsCanary {
			tried = append(tried, st.Hosts...)
		}
	}
	at := ended + slices.IndexFunc(stages[ended:], func(st Stage) bool { return !st.IsAhead })
	rest := stages[at]
	for _, st := range stages[ended+1 : at] {
		rest.Changes = slices.Concat(rest.Changes, st.Changes)
		rest.Hosts = tfhosts.Sorted(slices.Concat(rest.Hosts, st.Hosts))
	}
	return slices.Concat(stages[:ended+1], policy.takeCanaries(p, rest, slices.DeleteFunc(tried, provesNothing), isDown), stages[at+1:])
}
