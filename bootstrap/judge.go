package bootstrap

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

// This file collects the values for decide.Host, and adds its decisions to a proposal. It has no rule about a host.

// judgeNodes returns the decision for each of some nodes. It asks Nix for the store paths of their systems if a decision needs them, or with allPaths.
func judgeNodes(ctx context.Context, sys *systems.Systems, set nodes.Set, stored map[string]decide.Stored, facts map[string]decide.Facts,
	request func(node string) decide.Request, allPaths bool,
) map[string]decide.Decision {
	var identities []string
	for _, name := range tfhosts.SortedNames(set) {
		if allPaths || facts[name].NeedsPaths(stored[name]) {
			identities = append(identities, set[name].ConfigIdentity, stored[name].Identity)
		}
	}
	paths := sys.Paths(ctx, identities)
	decisions := map[string]decide.Decision{}
	for name, n := range set {
		wanted := decide.Wanted{Name: name, Identity: n.ConfigIdentity, System: paths[n.ConfigIdentity], Settings: n.Settings, Keys: n.Keys}
		inState := stored[name]
		inState.System = paths[inState.Identity]
		decisions[name] = decide.Host(wanted, inState, facts[name], request(name))
	}
	return decisions
}

func onlyLooks(string) decide.Request { return decide.Request{} }

// storedIn returns the nodes of a readable state, which may be nil.
func storedIn(body []byte) (map[string]decide.Stored, error) {
	all, err := state.Nodes(body)
	stored := map[string]decide.Stored{}
	for name, n := range all {
		stored[name] = decide.Stored{Exists: true, Tainted: n.Tainted, Identity: n.Triggers.ConfigIdentity}
	}
	return stored, err
}

// judge returns the decisions for some nodes, from the answers that the run has.
func (r *run) judge(ctx context.Context, set nodes.Set, request func(node string) decide.Request) (map[string]decide.Decision, error) {
	if len(set) == 0 {
		return nil, nil
	}
	body, err := r.session.ReadableState(ctx)
	if err != nil {
		return nil, err
	}
	stored, err := storedIn(body)
	if err != nil {
		return nil, err
	}
	facts := map[string]decide.Facts{}
	for name := range set {
		facts[name] = r.survey.Facts(name)
	}
	return judgeNodes(ctx, r.systems, set, stored, facts, request, false), nil
}

// askAndJudge is judge, but first asks the hosts that were not asked before.
func (r *run) askAndJudge(ctx context.Context, names []string, request func(node string) decide.Request) (map[string]decide.Decision, error) {
	if err := r.askHosts(ctx, names); err != nil {
		return nil, err
	}
	return r.judge(ctx, r.nodes.Only(names), request)
}

// asksAll reports whether the run also asks the hosts that it does not change.
func (r *run) asksAll() bool {
	return r.req.Verb.Name == "apply" && !r.args.scope.SkipRefresh && r.args.scope.Updates()
}

// beginSurvey asks the nodes of a scope in the background. addDecisions asks those that only the plan can name.
func (r *run) beginSurvey(ctx context.Context, scope fleet.Scope) (err error) {
	r.askedAt = r.state.Served()
	if !r.state.IsServed() {
		if r.askedAt, err = r.state.Known(); err != nil {
			return err
		}
	}
	checksAddress := r.mayBeElsewhere() && r.req.Verb.Name == "apply"
	if r.args.savedPlan == "" && (r.asksAll() || checksAddress) {
		covered, _ := scope.Nodes(tfhosts.SortedNames(r.nodes))
		r.survey.Begin(ctx, r.nodes.Only(covered))
	}
	return nil
}

// askHosts waits until the hosts of these nodes have answered.
func (r *run) askHosts(ctx context.Context, names []string) error {
	if now := r.state.Served(); r.state.IsServed() && !bytes.Equal(now, r.askedAt) { // another run has ended while this one waited for the lock
		r.askedAt = now
		r.survey.ForgetSystems()
	}
	return r.survey.Ask(ctx, r.nodes.Only(names))
}

// mayHaveJobs reports whether a plan of this run may have to compare keys, or to reboot hosts.
func (r *run) mayHaveJobs() bool {
	for _, n := range r.nodes {
		if hasJobs(n) {
			return r.req.Verb.Name != "destroy"
		}
	}
	return false
}

func hasJobs(n nodes.Node) bool { return len(n.Keys) > 0 || decide.RebootMode(n.Settings) != "" }

// requestIn returns what a proposal asks for a node.
func (r *run) requestIn(p *proposal.Proposal, name string) decide.Request {
	i := slices.IndexFunc(p.Plan.Nodes, func(c tofu.NodeChange) bool { return c.Name == name && c.Deploys })
	if i < 0 {
		return decide.Request{MayBeOff: r.loaded.Setup.MayBeOff(name, r.req.On), SkipUnreachable: r.req.SkipUnreachable}
	}
	isReplaced := p.Plan.Nodes[i].Reason == "requested" || p.Scope.Replaces(name)
	onlyForLoader := r.loaded.Setup.Nodes[name].Runner.InstallBootloader && !slices.Contains(r.req.Redeploy, name)
	return decide.Request{
		Planned:         true,
		Redeploy:        isReplaced && !onlyForLoader,
		RedeployDrifted: r.redeploysDrifted(p.Scope),
		NewMachine:      p.Machines[name].IsNew(),
	}
}

// addDecisions asks the hosts of a proposal, and adds the decision for each node: with its keys, its reboot, and the consent that its history calls for.
func (r *run) addDecisions(ctx context.Context, p *proposal.Proposal) (err error) {
	if r.req.Verb.Name == "destroy" {
		return nil
	}
	inScope := p.Plan.Covers
	if p.Scope.Only != nil {
		inScope, _ = p.Scope.Nodes(inScope)
	}
	done := r.report.Nodes()
	open := slices.DeleteFunc(slices.Clone(inScope), func(name string) bool { _, isDone := done[name]; return isDone })
	if err := r.survey.CompareKeys(ctx, r.nodes.Only(open)); err != nil {
		return err
	}

	mayChange := slices.DeleteFunc(slices.Clone(open), func(name string) bool { return !r.requestIn(p, name).Planned && !hasJobs(r.nodes[name]) })
	mayBlock := inScope
	if r.req.OnFailed { // it is not a way past a canary
		mayBlock = r.req.selectedNodes(r.loaded.Setup)
	}
	asked := slices.Concat(mayChange, r.policy(p).Before(p, mayChange, mayBlock))
	if r.asksAll() {
		asked = append(asked, open...)
	}
	if err := r.askHosts(ctx, asked); err != nil {
		return err
	}
	judged := r.nodes.Only(slices.Concat(inScope, asked, r.report.Skipped))
	for name, n := range judged { // the run has not evaluated the unchanged nodes of a saved plan
		n.ConfigIdentity = cmp.Or(n.ConfigIdentity, p.Plan.Systems[name])
		judged[name] = n
	}
	if p.Decisions, err = r.judge(ctx, judged, func(name string) decide.Request { return r.requestIn(p, name) }); err != nil {
		return err
	}
	if err := r.checkHistories(ctx, p, open); err != nil {
		return err
	}
	if err := r.reportDecisions(p, open); err != nil {
		return err
	}

	for _, name := range open {
		keys, _ := r.survey.Keys(name)
		p.AddKeys(name, keys.Files, keys.IsSilent)
	}
	for _, name := range r.req.Install {
		p.Changes = append(p.Changes, proposal.Outside(proposal.Install, name, "", "", ""))
	}
	for _, name := range inScope {
		v, isDone := done[name]
		keptItsSystem := v.OnlyKeys || slices.Contains(r.report.Held, name)
		if !isDone || keptItsSystem && !v.OnlyReboot {
			r.addReboot(p, name)
		}
	}
	return tfhosts.Interrupted(ctx, "while reading the histories; nothing was changed")
}

// checkHistories refuses a proposal if its hosts belong to a lost state or to another one, and adds the consent that their last deploys call for.
func (r *run) checkHistories(ctx context.Context, p *proposal.Proposal, open []string) error {
	var changed []decide.History
	if r.tofu.ServesSteps() {
		if r.histories.ChecksCommits() || r.startsSharedState() {
			connects := r.req.Verb.Name != "plan" || r.mayBeLost() && !p.Scope.SkipRefresh
			changed = r.histories.OfSteps(ctx, r.loaded.Steps.History, p, r.loaded.Setup, connects)
		}
		if r.asksAll() && !p.Scope.IsLimited() && r.args.savedPlan == "" {
			r.histories.NoteCutOff(r.loaded.Steps.History)
		}
	}
	for _, name := range open {
		if d := p.Decisions[name]; d.Action != decide.Nothing {
			changed = append(changed, decide.History{Host: name, Entries: d.History, IsNode: true})
		}
	}
	if err := r.checkAddress(changed); err != nil {
		return err
	}
	if err := r.checkLost(ctx, changed); err != nil {
		return err
	}
	p.Needs = append(p.Needs, r.histories.Needs(ctx, changed...)...)
	return nil
}

// reportDecisions prints the warnings of some nodes, and notes those that change the exit code.
func (r *run) reportDecisions(p *proposal.Proposal, names []string) error {
	r.report.Drifted = nil
	r.report.Held = slices.DeleteFunc(r.report.Held, func(name string) bool { return slices.Contains(names, name) })
	for _, name := range names {
		d := p.Decisions[name]
		var hint tfhosts.Hint
		if d.Blocks != "" && d.Answered {
			hint = schedule.RedeployHint(name)
		}
		if d.Held && r.loaded.Setup.Nodes[name].Runner.InstallBootloader {
			return tfhosts.WithExit(tfhosts.ExitUsage, hint.Say("or leave the node out with --on"),
				fmt.Errorf("--install-bootloader would undo the rollback of %q", name))
		}
		if d.Held {
			r.report.Held = append(r.report.Held, name)
		}
		if d.RunsOther {
			r.report.Drifted = append(r.report.Drifted, name)
		}
		if d.Warning != "" {
			r.env.Events.WarnAbout(name, d.Warning, hint)
		}
	}
	return nil
}

// judgeAgain is for a host that answers only when it is deployed, or that has changed since its answer. The error refuses that deploy.
func (r *run) judgeAgain(ctx context.Context, p *proposal.Proposal, req runner.Request, seen tfhosts.Observed) error {
	wanted := decide.Wanted{Name: req.Name, Identity: req.Node.ConfigIdentity, System: req.Built}
	d := decide.Host(wanted, decide.Stored{}, decide.Facts{Asked: true, Observed: seen}, r.requestIn(p, req.Name))
	if d.Held && !req.OnlyKeys {
		return errors.New(d.Warning)
	}
	history := decide.History{Host: req.Name, Entries: seen.History, IsNode: true}
	if err := r.checkAddress([]decide.History{history}); err != nil {
		return err
	}
	return r.approver.Check(r.histories.Needs(ctx, history))
}
