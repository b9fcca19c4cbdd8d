package gather

import (
	"cmp"
	"context"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// AddDecisions asks the hosts of a proposal, and adds the decision for each node: with its keys, its reboot, and the consent that its history calls for.
func (g Gatherer) AddDecisions(ctx context.Context, p *proposal.Proposal, policy schedule.Policy) (err error) {
	if g.Request.Verb == "destroy" {
		return nil
	}
	inScope := p.Plan.Covers
	if p.Scope.Only != nil {
		inScope, _ = p.Scope.Nodes(inScope)
	}
	done := g.Report.Nodes()
	open := slices.DeleteFunc(slices.Clone(inScope), func(name string) bool { _, isDone := done[name]; return isDone })
	if err := g.Survey.CompareKeys(ctx, g.Nodes.Only(open)); err != nil {
		return err
	}

	mayChange := slices.DeleteFunc(slices.Clone(open), func(name string) bool { return !g.requestIn(p, name).Planned && !hasJobs(g.Nodes[name]) })
	asked := slices.Concat(mayChange, policy.Before(p, mayChange, inScope))
	if g.Request.OnFailed { // it is not a way past a wave or a pause
		asked = append(asked, g.Setup.Selected(g.Request.On)...)
	}
	if g.Request.AsksAll {
		asked = append(asked, open...)
	}
	if err := g.askHosts(ctx, asked); err != nil {
		return err
	}
	judged := g.Nodes.Only(slices.Concat(inScope, asked, g.Report.Skipped))
	for name, n := range judged { // the run has not evaluated the unchanged nodes of a saved plan
		n.ConfigIdentity = cmp.Or(n.ConfigIdentity, p.Plan.Systems[name])
		judged[name] = n
	}
	if p.Decisions, err = g.Decide(ctx, judged, func(name string) decide.Request { return g.requestIn(p, name) }); err != nil {
		return err
	}
	if err := g.checkHistories(ctx, p, open); err != nil {
		return err
	}
	var undecided []decide.Decision
	for _, name := range tfhosts.SortedNames(p.Decisions) {
		if _, isDone := done[name]; !isDone {
			undecided = append(undecided, p.Decisions[name])
		} else if !slices.Contains(g.Report.Skipped, name) { // its facts are from before its deploy in this run
			p.Decisions[name] = p.Decisions[name].AfterItsTurn()
		}
	}
	p.Needs = append(p.Needs, decide.Pause(undecided...)...)
	g.reportDecisions(p, open)

	for _, name := range open {
		keys, _ := g.Survey.Keys(name)
		p.AddKeys(name, keys.Files)
	}
	for _, name := range g.Request.Install {
		p.Changes = append(p.Changes, proposal.Outside(proposal.Install, name, "", "", ""))
	}
	for _, name := range inScope {
		v, isDone := done[name]
		if !isDone || v.OnlyKeys && !v.OnlyReboot {
			g.addReboot(p, name)
		}
	}
	return tfhosts.Interrupted(ctx, "while reading the histories; nothing was changed")
}

// requestIn returns what a proposal asks for a node.
func (g Gatherer) requestIn(p *proposal.Proposal, name string) decide.Request {
	i := slices.IndexFunc(p.Plan.Nodes, func(c tofu.NodeChange) bool { return c.Name == name && c.Deploys })
	if i < 0 {
		return decide.Request{MayBeOff: g.Setup.MayBeOff(name, g.Request.On), SkipUnreachable: g.Request.SkipUnreachable}
	}
	isReplaced := p.Plan.Nodes[i].Reason == "requested" || p.Scope.Replaces(name)
	return decide.Request{
		Planned:         true,
		MayBeOff:        g.Setup.MayBeOff(name, g.Request.On), // it may have gone off since the plan was saved
		Redeploy:        isReplaced,
		RedeployDrifted: g.RedeploysDrifted(p.Scope),
		NewMachine:      p.Machines[name].IsNew(),
	}
}

// checkHistories refuses a proposal if its hosts belong to a lost state or to another one, and adds the consent that their last deploys call for.
func (g Gatherer) checkHistories(ctx context.Context, p *proposal.Proposal, open []string) error {
	var changed []decide.History
	if g.Steps != nil {
		mayRefuse := g.Histories.ChecksCommits() || g.StateCheck.StartsSharedState() || g.StateCheck.MayBeLost()
		connects := g.Request.Verb != "plan" || g.StateCheck.MayBeLost() && !p.Scope.SkipRefresh
		changed = g.Histories.OfSteps(ctx, g.Steps, p, g.Setup, mayRefuse && connects)
		if g.Request.AsksAll && !g.Request.FromSavedPlan {
			g.Histories.NoteFailures(g.Steps, p.Scope)
		}
	}
	for _, name := range open {
		if d := p.Decisions[name]; d.Action != decide.Nothing {
			changed = append(changed, decide.History{Host: name, Entries: d.History, IsNode: true})
		}
	}
	if err := g.StateCheck.OtherAddress(changed); err != nil {
		return err
	}
	if err := g.checkLost(ctx, p, changed); err != nil {
		return err
	}
	changed = slices.DeleteFunc(changed, func(h decide.History) bool { // such a deploy only updates the state
		d := p.Decisions[h.Host]
		hasEverything := !d.IsRelease && len(d.Keys) == 0 && d.Running == d.Profile
		return h.IsNode && hasEverything
	})
	p.Needs = append(p.Needs, g.Histories.Needs(ctx, changed...)...)
	return nil
}

// reportDecisions prints the warnings of some nodes, and notes those that change the exit code.
func (g Gatherer) reportDecisions(p *proposal.Proposal, names []string) {
	g.Report.Drifted = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !p.Decisions[name].RunsOther })
	for _, name := range names {
		d := p.Decisions[name]
		var hint tfhosts.Hint
		if d.RunsOther && g.Request.Verb == "plan" { // an apply ends with this hint
			hint = schedule.RedeployHint(name)
		} else if d.OpenRecord && d.Action == decide.Nothing {
			hint = tfhosts.OpenRecordHint(name)
		}
		if d.Warning != "" {
			g.Events.WarnAbout(name, d.Warning, hint)
		}
	}
}

// ProposeReboots is the proposal of the verb "reboot". It has no plan, and asks the state only whether a silent host has failed.
func (g Gatherer) ProposeReboots(ctx context.Context, scope fleet.Scope) (*proposal.Proposal, error) {
	covered, _ := scope.Nodes(tfhosts.SortedNames(g.Nodes))
	g.Events.Step("ask", "asking the hosts whether they need a reboot")
	if err := g.askHosts(ctx, covered); err != nil {
		return nil, err
	}
	var stored map[string]decide.Stored
	if slices.ContainsFunc(covered, func(name string) bool { return !g.Survey.Facts(name).Answered() }) {
		var err error
		if stored, err = g.stored(ctx); err != nil {
			return nil, err
		}
	}
	p := g.Session.ProposalOf(scope, &tofu.Planned{Covers: covered})
	p.Decisions = map[string]decide.Decision{}
	var all []decide.Decision
	for _, name := range covered {
		wanted := decide.Wanted{Name: name, Settings: g.Nodes[name].Settings}
		inState := decide.Stored{Unknown: true, HasFailed: stored[name].HasFailed}
		d := decide.Host(wanted, inState, g.Survey.Facts(name), decide.Request{MayBeOff: g.Setup.MayBeOff(name, g.Request.On)})
		p.Decisions[name] = d
		all = append(all, d)
		if d.Off {
			g.SkipOff(name, d.Error)
			g.Report.Skipped = append(g.Report.Skipped, name)
		}
		g.addReboot(p, name)
	}
	// Restored nodes may need a reboot to finish their rollback. Any other node could boot into the release.
	if slices.ContainsFunc(all, func(d decide.Decision) bool { return d.Answered && d.Reboot != "" && !d.Paused }) {
		p.Needs = append(p.Needs, decide.Pause(all...)...)
	}
	return p, nil
}

// addReboot adds the reboot of a node to a proposal, if its decision has one.
func (g Gatherer) addReboot(p *proposal.Proposal, name string) {
	settings := g.Nodes[name].Settings
	isVerb := g.Request.Verb == "reboot"
	switch mode := decide.RebootMode(settings); {
	case p.Decisions[name].Reboot == "":
	case !settings.Local:
		p.AddReboot(name, mode)
	case isVerb, mode == decide.RebootAlways: // if only a setting finds that it needs one, status and the verdict say so
		g.Report.OwnReboot = name
	}
}
