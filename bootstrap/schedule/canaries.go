package schedule

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// OpenTofu begins ten nodes at once, in any order. So a bad release would reach ten hosts before the first verdict, and ten others with each retry.
// A stage of canaries prevents both.

// Canaries is how many nodes go first, unless more may fail.
const Canaries = defaultTolerated + 1

// withCanaries puts a stage of three nodes before each stage that needs one: if many nodes change and the user has chosen no order, or if enough of
// its nodes have failed last time to stop that rollout.
func (policy Policy) withCanaries(p *proposal.Proposal, stages []Stage) (all []Stage) {
	if policy.NoWaves || policy.Tolerated(p) == math.MaxInt {
		return stages
	}
	count := max(Canaries, policy.Tolerated(p)+1) // enough to stop the rollout
	hasOrder := len(policy.Waves) > 0 || policy.Rollout.BatchSize != ""
	for _, st := range stages {
		changing := changingNodes(p, st)
		broken := slices.DeleteFunc(slices.Clone(changing), func(name string) bool { return !p.Decisions[name].BrokeLast })
		isLarge := len(changing) > max(tfhosts.SmallFleet, count) && !hasOrder
		isRetry := len(broken) >= count && len(changing) > len(broken)
		var chosen []string
		if isLarge || isRetry {
			chosen = chooseCanaries(p, changing, count)
		}
		if len(chosen) == 0 {
			all = append(all, st)
			continue
		}

		first := Stage{Title: strings.TrimPrefix(st.Title+", canaries", ", "), IsCanary: true, Hosts: chosen, Series: st.Series}
		first.MaxFailures = policy.Rollout.MaxFailures.Of(len(changing), math.Floor)
		first.Changes, st.Changes = split(st.Changes, func(c proposal.Change) bool {
			return c.Component == proposal.NodesComponent && slices.Contains(chosen, c.Host)
		})
		left := proposal.HostsOf(st.Changes) // a canary may also have steps
		st.Hosts = slices.DeleteFunc(st.Hosts, func(name string) bool { return slices.Contains(chosen, name) && !slices.Contains(left, name) })
		st.Title = cmp.Or(st.Title, "the rest")
		all = append(all, first, st)
	}
	return all
}

// changingNodes returns the sorted nodes that get a system or keys in a stage.
func changingNodes(p *proposal.Proposal, st Stage) []string {
	if st.Kind != Hosts || len(st.Changes) <= Canaries {
		return nil
	}
	return proposal.HostsOf(proposal.Where(st.Changes, func(c proposal.Change) bool {
		return c.Kind == proposal.Key || c.Deploys() && !p.IsHeld(c)
	}))
}

// chooseCanaries returns up to count of some nodes: those that have failed last time, and otherwise those whose changes stand for the most others.
func chooseCanaries(p *proposal.Proposal, names []string, count int) (chosen []string) {
	rows := map[string]tfhosts.PlannedNode{}
	for _, row := range p.Rows {
		rows[row.Name] = row
	}
	traits := map[string][]string{}
	untried := map[string]int{} // how many nodes have a trait that no canary has
	var candidates []string
	for _, name := range names {
		traits[name] = traitsOf(name, rows[name], p.Hosts[name].Words)
		for _, trait := range traits[name] {
			untried[trait]++
		}
		if p.Decisions[name].Answered && rows[name].BuildErr == nil {
			candidates = append(candidates, name)
		}
	}
	gain := func(name string) (sum int) {
		for _, trait := range traits[name] {
			sum += untried[trait]
		}
		return sum
	}
	for len(chosen) < count && len(candidates) > 0 {
		best := slices.MaxFunc(candidates, func(a, b string) int { return cmp.Or(fitness(p, a)-fitness(p, b), gain(a)-gain(b)) })
		chosen = append(chosen, best)
		candidates = slices.DeleteFunc(candidates, func(name string) bool { return name == best })
		for _, trait := range traits[best] {
			delete(untried, trait)
		}
	}
	return tfhosts.Sorted(chosen)
}

// fitness is higher for a node whose deploy proves more about the release. One that is going to be refused proves nothing.
func fitness(p *proposal.Proposal, name string) int {
	d := p.Decisions[name]
	mayBeRefused := d.FailedLast || slices.ContainsFunc(p.Needs, func(n consent.Need) bool { return n.Alone && n.Host == name })
	switch {
	case d.BrokeLast:
		return 2
	case mayBeRefused, !d.IsRelease:
		return 0
	}
	return 1
}

// traitsOf returns what a node may have in common with others: the parts of its change, that change as a whole, its tags, and its name without a number.
func traitsOf(name string, row tfhosts.PlannedNode, words []string) []string {
	traits := slices.Concat(row.Diff.Files, row.Keys)
	for _, c := range slices.Concat(row.Diff.Added, row.Diff.Changed, row.Diff.Removed) {
		if !strings.HasPrefix(c.Name, "nixos-system-") { // it has the name of the host
			traits = append(traits, fmt.Sprint(c.Name, c.Old, c.New))
		}
	}
	whole := fmt.Sprint(traits, row.Reboot, row.OnlyKeys, row.Diff.Rebuilt)
	traits = append(traits, whole, fmt.Sprint("size ", row.Diff.SizeDelta), "name "+strings.TrimRight(name, "0123456789"))
	return append(traits, words...)
}

// countAgainst returns how many nodes have failed after they were changed. A canary that has refused its deploy counts too, if it is still broken
// from last time, or if no other canary has shown that the release works.
func countAgainst(p *proposal.Proposal, st Stage, verdicts map[string]tfhosts.Verdict) (count int) {
	isProven := slices.ContainsFunc(st.Hosts, func(name string) bool { return !verdicts[name].Failed() })
	refusals := []tfhosts.Status{tfhosts.CheckRefused, tfhosts.CopyFailed, tfhosts.Locked}
	for name, v := range verdicts {
		hasRefused := slices.Contains(refusals, v.Status) && slices.Contains(st.Hosts, name)
		leavesDoubt := p.Decisions[name].BrokeLast || !isProven
		if v.FailedAfterChange() || hasRefused && leavesDoubt {
			count++
		}
	}
	return count
}
