package gather

import (
	"context"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// An apply also learns something about the hosts that it does not change. If a host is as the checkout wants it, the checkout has
// everything that was deployed, whatever Git says: the branch may have been squashed.

// AddUnchanged adds this run to the histories of the hosts that are as it wants them, if its checkout does not contain their last
// deploys. Their next change then needs no consent. It calls lock before it writes.
func (g Gatherer) AddUnchanged(ctx context.Context, p *proposal.Proposal, lock func(context.Context, *proposal.Proposal) (isStale bool, err error)) error {
	isCommitted := g.Request.Origin.Commit != "" && !g.Request.Origin.Dirty
	if !g.Request.AsksAll || !isCommitted || g.Request.FromSavedPlan {
		return nil
	}
	unchanged := unchangedNodes(p, g.Nodes)
	if g.Steps != nil && !p.Scope.IsLimited() {
		unchanged = append(unchanged, unchangedSteps(p, g.Steps.All())...)
	}
	diverged := g.Histories.Diverged(ctx, unchanged)
	if len(diverged) == 0 {
		return nil
	}
	if isStale, err := lock(ctx, p); isStale || err != nil {
		return err
	}
	tfhosts.All(len(diverged), func(i int) {
		if h := diverged[i]; h.IsNode {
			g.addUnchangedNode(ctx, h.Host)
		} else {
			g.Events.WarnOf("history.write", g.Steps.AddUnchanged(ctx, h.Host))
		}
	})
	return nil
}

// addUnchangedNode adds this run to the history of a node that has answered.
func (g Gatherer) addUnchangedNode(ctx context.Context, name string) {
	req, err := g.Nodes[name].Request()
	if err != nil {
		return
	}
	keys, _ := g.Survey.Keys(name)
	req.Origin = g.Request.Origin
	req.Built = g.Survey.Facts(name).Running
	req.Keys = keys.Files
	g.Hosts.AddUnchanged(ctx, req)
}

// unchangedNodes returns the histories of the nodes that are as a proposal wants them.
func unchangedNodes(p *proposal.Proposal, set nodes.Set) (all []decide.History) {
	changing := proposal.HostsOf(proposal.Where(p.Pending(), func(c proposal.Change) bool { return c.Kind != proposal.Step }))
	for _, name := range p.Plan.Covers {
		if d := p.Decisions[name]; d.Runs(set[name].ConfigIdentity) && !slices.Contains(changing, name) {
			all = append(all, decide.History{Host: name, Entries: d.History, IsNode: true})
		}
	}
	return all
}

// unchangedSteps does the same for the steps, whose histories are by address.
func unchangedSteps(p *proposal.Proposal, byAddress map[string][]tfhosts.HistoryEntry) (all []decide.History) {
	for _, c := range p.Of(proposal.Step) {
		delete(byAddress, provider.Address(c.Before["ssh"]))
		delete(byAddress, provider.Address(c.After["ssh"]))
	}
	for _, address := range tfhosts.SortedNames(byAddress) {
		all = append(all, decide.History{Host: address, Entries: byAddress[address]})
	}
	return all
}

// WarnOfLeftKeys names the keys that hosts had in their last deploys, and that have left the setup. They stay, because an earlier
// generation may need them. Each is named once, because this run then is the last one in the history. A run that has failed or was refused
// leaves the histories of the other nodes alone: its state may be the wrong one.
func (g Gatherer) WarnOfLeftKeys(ctx context.Context, hasSucceeded bool) {
	var unchanged []string
	verdicts := g.Report.Nodes()
	for _, name := range g.Survey.Asked() {
		node := g.Nodes[name]
		keys, isCompared := g.Survey.Keys(name)
		knowsKeys := node.Unread() == nil && (isCompared || len(node.Keys) == 0)
		_, hasEntry := verdicts[name]
		if !knowsKeys || !hasEntry && !hasSucceeded {
			continue
		}
		facts := g.Survey.Facts(name)
		left := decide.LeftKeys(facts.History, tfhosts.PathsOf(keys.Files))
		if len(left) == 0 {
			continue
		}
		command := "rm -f"
		for _, path := range left {
			command += " " + tfhosts.PlainOr(path, "PATH")
		}
		g.Events.WarnAbout(name, "no longer in the setup, but still on the host: "+strings.Join(left, ", "),
			tfhosts.Advise("to remove it, run this as root there", tfhosts.Shell(command)))
		if !hasEntry && facts.Runs(node.ConfigIdentity) && ctx.Err() == nil {
			unchanged = append(unchanged, name)
		}
	}
	tfhosts.All(len(unchanged), func(i int) { g.addUnchangedNode(ctx, unchanged[i]) })
}
