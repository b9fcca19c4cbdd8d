package judge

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
func (j Judge) AddDecisions(ctx context.Context, p *proposal.Proposal, policy schedule.Policy) (err error) {
	if j.Request.Verb == "destroy" {
		return nil
	}
	inScope := p.Plan.Covers
	if p.Scope.Only != nil {
		inScope, _ = p.Scope.Nodes(inScope)
	}
	done := j.Report.Nodes()
	open := slices.DeleteFunc(slices.Clone(inScope), func(name string) bool { _, isDone := done[name]; return isDone })
	if err := j.Survey.CompareKeys(ctx, j.Nodes.Only(open)); err != nil {
		return err
	}

	mayChange := slices.DeleteFunc(slices.Clone(open), func(name string) bool { return !j.requestIn(p, name).Planned && !hasJobs(j.Nodes[name]) })
	mayBlock := inScope
	if j.Request.OnFailed { // it is not a way past a canary
		mayBlock = j.Setup.Selected(j.Request.On)
	}
	asked := slices.Concat(mayChange, policy.Before(p, mayChange, mayBlock))
	// Nodes that have rejected this release look unchanged to OpenTofu. Without their answers, it could reach more than three others.
	if j.Request.AsksAll || len(p.Deployed()) > schedule.Canaries {
		asked = append(asked, open...)
	}
	if err := j.askHosts(ctx, asked); err != nil {
		return err
	}
	judged := j.Nodes.Only(slices.Concat(inScope, asked, j.Report.Skipped))
	for name, n := range judged { // the run has not evaluated the unchanged nodes of a saved plan
		n.ConfigIdentity = cmp.Or(n.ConfigIdentity, p.Plan.Systems[name])
		judged[name] = n
	}
	if p.Decisions, err = j.Decide(ctx, judged, func(name string) decide.Request { return j.requestIn(p, name) }); err != nil {
		return err
	}
	if err := j.checkHistories(ctx, p, open); err != nil {
		return err
	}
	if err := j.reportDecisions(p, open); err != nil {
		return err
	}

	for _, name := range open {
		keys, _ := j.Survey.Keys(name)
		p.AddKeys(name, keys.Files, keys.IsSilent)
	}
	for _, name := range j.Request.Install {
		p.Changes = append(p.Changes, proposal.Outside(proposal.Install, name, "", "", ""))
	}
	for _, name := range inScope {
		v, isDone := done[name]
		keptItsSystem := v.OnlyKeys || slices.Contains(j.Report.Held, name)
		if !isDone || keptItsSystem && !v.OnlyReboot {
			j.addReboot(p, name)
		}
	}
	return tfhosts.Interrupted(ctx, "while reading the histories; nothing was changed")
}

// requestIn returns what a proposal asks for a node.
func (j Judge) requestIn(p *proposal.Proposal, name string) decide.Request {
	i := slices.IndexFunc(p.Plan.Nodes, func(c tofu.NodeChange) bool { return c.Name == name && c.Deploys })
	if i < 0 {
		return decide.Request{MayBeOff: j.Setup.MayBeOff(name, j.Request.On), SkipUnreachable: j.Request.SkipUnreachable}
	}
	isReplaced := p.Plan.Nodes[i].Reason == "requested" || p.Scope.Replaces(name)
	onlyForLoader := j.Setup.Nodes[name].Runner.InstallBootloader && !slices.Contains(j.Request.Redeploy, name)
	return decide.Request{
		Planned:         true,
		Redeploy:        isReplaced && !onlyForLoader,
		RedeployDrifted: j.RedeploysDrifted(p.Scope),
		NewMachine:      p.Machines[name].IsNew(),
	}
}

// checkHistories refuses a proposal if its hosts belong to a lost state or to another one, and adds the consent that their last deploys call for.
func (j Judge) checkHistories(ctx context.Context, p *proposal.Proposal, open []string) error {
	var changed []decide.History
	if j.Steps != nil {
		if j.Histories.ChecksCommits() || j.StateCheck.StartsSharedState() {
			connects := j.Request.Verb != "plan" || j.StateCheck.MayBeLost() && !p.Scope.SkipRefresh
			changed = j.Histories.OfSteps(ctx, j.Steps, p, j.Setup, connects)
		}
		if j.Request.AsksAll && !p.Scope.IsLimited() && !j.Request.FromSavedPlan {
			j.Histories.NoteCutOff(j.Steps)
		}
	}
	for _, name := range open {
		if d := p.Decisions[name]; d.Action != decide.Nothing {
			changed = append(changed, decide.History{Host: name, Entries: d.History, IsNode: true})
		}
	}
	if err := j.StateCheck.OtherAddress(changed); err != nil {
		return err
	}
	if err := j.StateCheck.Lost(ctx, changed); err != nil {
		return err
	}
	p.Needs = append(p.Needs, j.Histories.Needs(ctx, changed...)...)
	return nil
}

// reportDecisions prints the warnings of some nodes, and notes those that change the exit code.
func (j Judge) reportDecisions(p *proposal.Proposal, names []string) error {
	j.Report.Drifted = nil
	j.Report.Held = slices.DeleteFunc(j.Report.Held, func(name string) bool { return slices.Contains(names, name) })
	for _, name := range names {
		d := p.Decisions[name]
		var hint tfhosts.Hint
		if d.Blocks != "" && d.Answered {
			hint = schedule.RedeployHint(name)
		}
		if d.Held && j.Setup.Nodes[name].Runner.InstallBootloader {
			return tfhosts.WithExit(tfhosts.ExitUsage, hint.Say("or leave the node out with --on"),
				fmt.Errorf("--install-bootloader would undo the rollback of %q", name))
		}
		if d.Held {
			j.Report.Held = append(j.Report.Held, name)
		}
		if d.RunsOther {
			j.Report.Drifted = append(j.Report.Drifted, name)
		}
		if d.Warning != "" {
			j.Events.WarnAbout(name, d.Warning, hint)
		}
	}
	return nil
}

// ProposeReboots is the proposal of the verb "reboot". It has no plan, and needs nothing from the state.
func (j Judge) ProposeReboots(ctx context.Context, scope fleet.Scope) (*proposal.Proposal, error) {
	covered, _ := scope.Nodes(tfhosts.SortedNames(j.Nodes))
	j.Events.Step("ask", "asking the hosts whether they need a reboot")
	if err := j.askHosts(ctx, covered); err != nil {
		return nil, err
	}
	p := j.Session.ProposalOf(scope, &tofu.Planned{Covers: covered})
	p.Decisions = map[string]decide.Decision{}
	for _, name := range covered {
		wanted := decide.Wanted{Name: name, Settings: j.Nodes[name].Settings}
		d := decide.Host(wanted, decide.Stored{Unknown: true}, j.Survey.Facts(name), decide.Request{MayBeOff: j.Setup.MayBeOff(name, j.Request.On)})
		p.Decisions[name] = d
		if d.Off {
			j.SkipOff(name, d.Error)
			j.Report.Skipped = append(j.Report.Skipped, name)
		}
		j.addReboot(p, name)
	}
	return p, nil
}

// addReboot adds the reboot of a node to a proposal, if its decision has one.
func (j Judge) addReboot(p *proposal.Proposal, name string) {
	settings := j.Nodes[name].Settings
	isVerb := j.Request.Verb == "reboot"
	switch mode := decide.RebootMode(settings); {
	case p.Decisions[name].Reboot == "":
	case !settings.Local:
		p.AddReboot(name, mode, !isVerb)
	case isVerb, mode == decide.RebootAlways: // if only a setting finds that it needs one, status and the verdict say so
		j.Report.OwnReboot = name
	}
}
