package gather

import (
	"cmp"
	"context"
	"fmt"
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
	mayBlock := inScope
	if g.Request.OnFailed { // it is not a way past a canary
		mayBlock = g.Setup.Selected(g.Request.On)
	}
	asked := slices.Concat(mayChange, policy.Before(p, mayChange, mayBlock))
	// Nodes that have rejected this release look unchanged to OpenTofu. Without their answers, it could reach more than three others.
	if g.Request.AsksAll || len(p.Deployed()) > schedule.Canaries {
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
	if err := g.reportDecisions(p, open); err != nil {
		return err
	}

	for _, name := range open {
		keys, _ := g.Survey.Keys(name)
		p.AddKeys(name, keys.Files, keys.IsSilent)
	}
	for _, name := range g.Request.Install {
		p.Changes = append(p.Changes, proposal.Outside(proposal.Install, name, "", "", ""))
	}
	for _, name := range inScope {
		v, isDone := done[name]
		keptItsSystem := v.OnlyKeys || slices.Contains(g.Report.Held, name)
		if !isDone || keptItsSystem && !v.OnlyReboot {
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
	onlyForLoader := g.Setup.Nodes[name].Runner.InstallBootloader && !slices.Contains(g.Request.Redeploy, name)
	return decide.Request{
		Planned:         true,
		Redeploy:        isReplaced && !onlyForLoader,
		RedeployDrifted: g.RedeploysDrifted(p.Scope),
		NewMachine:      p.Machines[name].IsNew(),
	}
}

// checkHistories refuses a proposal if its hosts belong to a lost state or to another one, and adds the consent that their last deploys call for.
func (g Gatherer) checkHistories(ctx context.Context, p *proposal.Proposal, open []string) error {
	var changed []decide.History
	if g.Steps != nil {
		if g.Histories.ChecksCommits() || g.StateCheck.StartsSharedState() {
			connects := g.Request.Verb != "plan" || g.StateCheck.MayBeLost() && !p.Scope.SkipRefresh
			changed = g.Histories.OfSteps(ctx, g.Steps, p, g.Setup, connects)
		}
		if g.Request.AsksAll && !p.Scope.IsLimited() && !g.Request.FromSavedPlan {
			g.Histories.NoteCutOff(g.Steps)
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
	if err := g.StateCheck.Lost(ctx, changed); err != nil {
		return err
	}
	p.Needs = append(p.Needs, g.Histories.Needs(ctx, changed...)...)
	return nil
}

// reportDecisions prints the warnings of some nodes, and notes those that change the exit code.
func (g Gatherer) reportDecisions(p *proposal.Proposal, names []string) error {
	g.Report.Drifted = nil
	g.Report.Held = slices.DeleteFunc(g.Report.Held, func(name string) bool { return slices.Contains(names, name) })
	for _, name := range names {
		d := p.Decisions[name]
		var hint tfhosts.Hint
		if d.Blocks != "" && d.Answered {
			hint = schedule.RedeployHint(name)
		}
		if d.Held && g.Setup.Nodes[name].Runner.InstallBootloader {
			return tfhosts.WithExit(tfhosts.ExitUsage, hint.Say("or leave the node out with --on"),
				fmt.Errorf("--install-bootloader would undo the rollback of %q", name))
		}
		if d.Held {
			g.Report.Held = append(g.Report.Held, name)
		}
		if d.RunsOther {
			g.Report.Drifted = append(g.Report.Drifted, name)
		}
		if d.Warning != "" {
			g.Events.WarnAbout(name, d.Warning, hint)
		}
	}
	return nil
}

// ProposeReboots is the proposal of the verb "reboot". It has no plan, and needs nothing from the state.
func (g Gatherer) ProposeReboots(ctx context.Context, scope fleet.Scope) (*proposal.Proposal, error) {
	covered, _ := scope.Nodes(tfhosts.SortedNames(g.Nodes))
	g.Events.Step("ask", "asking the hosts whether they need a reboot")
	if err := g.askHosts(ctx, covered); err != nil {
		return nil, err
	}
	p := g.Session.ProposalOf(scope, &tofu.Planned{Covers: covered})
	p.Decisions = map[string]decide.Decision{}
	for _, name := range covered {
		wanted := decide.Wanted{Name: name, Settings: g.Nodes[name].Settings}
		d := decide.Host(wanted, decide.Stored{Unknown: true}, g.Survey.Facts(name), decide.Request{MayBeOff: g.Setup.MayBeOff(name, g.Request.On)})
		p.Decisions[name] = d
		if d.Off {
			g.SkipOff(name, d.Error)
			g.Report.Skipped = append(g.Report.Skipped, name)
		}
		g.addReboot(p, name)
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
		p.AddReboot(name, mode, !isVerb)
	case isVerb, mode == decide.RebootAlways: // if only a setting finds that it needs one, status and the verdict say so
		g.Report.OwnReboot = name
	}
}
