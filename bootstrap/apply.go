package bootstrap

import (
	"context"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/rollout"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/runner"
)

// apply is the verbs apply, destroy and reboot. The verb plan is its first half.
func (r *run) apply(ctx context.Context, scope fleet.Scope) error {
	scope, err := r.beginApply(ctx, scope) // --on, --skip-unreachable, --redeploy, or the scope of a saved plan
	if err != nil {
		return err
	}
	return r.proposeAndApply(ctx, scope)
}

// proposeAndApply applies a scope. Most runs go through its loop once. It repeats if another run has changed the state before this one got
// the lock, after the stage of machines and other resources, and after the state has moved.
func (r *run) proposeAndApply(ctx context.Context, scope fleet.Scope) error {
	var earlier *approved
	for !r.isOver(scope) {
		p, err := r.propose(ctx, scope, earlier) // plan, and ask the hosts
		if err != nil {
			return err
		}
		stages, err := r.schedule(ctx, p) // every usage error is known now
		if err != nil {
			return err
		}
		if stages, err = r.buildAndShow(ctx, p, stages, earlier); err != nil { // the built systems decide which nodes are the canaries
			return err
		}
		if r.req.Verb.Name == "plan" {
			return r.endPlan(p, stages)
		}
		if err := r.approve(ctx, p, stages, earlier); err != nil { // one question, or the check against what was approved
			return err
		}
		if err := r.gatherer().AddUnchanged(ctx, p, r.hold); err != nil { // to the histories of hosts, so that a squashed branch needs no consent later
			return err
		}
		if len(stages) == 0 {
			return r.applyUnchanged(ctx, p)
		}
		isStale, err := r.lock(ctx, p) // until the end of the run
		if err != nil {
			return err
		}
		if isStale {
			if earlier, err = r.afterStale(ctx, p); err != nil {
				return err
			}
			continue
		}

		if earlier.followsResources() {
			p.KeepNewHosts(earlier.proposal)
		}
		r.copyAhead(ctx, p, schedule.DeployedFirst(stages)) // in the background
		out := r.newRollout(p, stages)
		isRenewed, err := out.Apply(ctx, func(stage schedule.Stage) error { // each stage of hosts, until one fails
			if stage.Kind == schedule.Machines {
				return r.changeMachines(ctx, out, p, stage) // resources that need no host; pin the host keys, evaluate again
			}
			return r.endFirstCycle(ctx, out, p) // [wait], [migrate], [cycle 2/2]
		})
		if !isRenewed {
			r.warnOfLateFiles(ctx, p)
			return err
		}
		if scope, earlier, err = r.rest(ctx, out, p, stages[0].Kind == schedule.Machines); err != nil {
			return err
		}
	}
	return nil
}

// approved is a proposal that had consent, and what is left of it.
type approved struct {
	proposal *proposal.Proposal
	due      proposal.Due
}

// followsResources reports whether the run has just applied its first stage, which has changed no machine. a may be nil.
func (a *approved) followsResources() bool {
	return a != nil && a.due.AfterMachines && len(a.proposal.Machines) == 0
}

// hasShown reports whether p is only what is left of an approved proposal after its first stage. a may be nil.
func (a *approved) hasShown(p *proposal.Proposal) bool {
	return a.hasShownGraph(p) && len(a.proposal.Note().Check(p)) == 0
}

// hasShownGraph is hasShown for a proposal that has no keys and reboots yet.
func (a *approved) hasShownGraph(p *proposal.Proposal) bool {
	return a.followsResources() && len(a.proposal.Check(p, proposal.Due{Changes: a.due.Changes}).All()) == 0
}

// needsNoteCheck reports whether the next proposal must have the keys and reboots of a saved plan. It need not after new machines, or after
// some hosts were changed. a is nil before the first proposal.
func (a *approved) needsNoteCheck() bool {
	return a == nil || a.due.IsStale || a.followsResources()
}

// beginApply connects OpenTofu, and returns the whole scope of the run.
func (r *run) beginApply(ctx context.Context, scope fleet.Scope) (_ fleet.Scope, err error) {
	if r.req.Verb.Name == "reboot" { // it needs OpenTofu only if a reboot fails
		return scope, nil
	}
	if scope, err = beginCycles(ctx, r, scope); err != nil {
		return scope, err
	}
	r.report.Skipped = r.args.note.Skipped
	for _, name := range r.args.note.Off {
		r.gatherer().SkipOff(name, "it was off when the plan was saved")
	}
	if err := r.session.Connect(ctx); err != nil || r.args.savedPlan != "" {
		return scope, err
	}
	if r.req.Verb.Name == "apply" && !scope.HasResources() { // no machine is going to help
		if scope, err = r.withoutDeferred(scope); err != nil {
			return scope, err
		}
	}
	if err := r.checkSelectedFiles(ctx, scope); err != nil {
		return scope, err
	}
	if scope, err = r.selector().WithRedeploys(ctx, scope); err != nil {
		return scope, err
	}
	return r.selectHosts(ctx, scope)
}

// isOver reports whether a scope is empty because its hosts have failed or were skipped, or because --on-failed has found none.
func (r *run) isOver(scope fleet.Scope) bool {
	isEmpty := scope.Only != nil && len(scope.Only.Nodes)+len(scope.Only.Instances) == 0
	lacksMachines := len(r.machines.Deferred) > 0 || r.machines.Failure != nil
	lostItsHosts := lacksMachines || len(r.report.Skipped) > 0 || r.req.OnFailed
	return isEmpty && lostItsHosts
}

// policy returns how the stages of a proposal are ordered.
func (r *run) policy(p *proposal.Proposal) schedule.Policy {
	if r.session.LacksHosts() {
		return schedule.Policy{}
	}
	policy := schedule.Policy{
		Waves: r.args.waves, Rollout: r.req.Rollout, HasHealthCheck: r.req.HealthCheck != "", HasMachines: r.loaded.Setup.MachinesFile != "",
		// A selection has checked the waves against all hosts. The tags of nodes that were not read are unknown.
		KnowsAllHosts: p.Plan.IsComplete && !p.Scope.IsLimited() && !r.loaded.Setup.HasUnread(),
		IsSavedPlan:   r.args.savedPlan != "",
		RebootsAtOnce: r.args.rebootsAtOnce,
		On:            r.req.On,
		Local:         r.loaded.Setup.LocalNode(),
		MovesState:    r.state.Place == state.NoBackend,
		Bare:          slices.Concat(r.req.Install, r.machines.NewOnes()),
	}
	if r.loaded.Setup.Self != nil {
		policy.Server = r.loaded.Setup.Self.Node
	}
	return policy
}

// schedule returns the stages of a proposal, after it has added the facts that their order depends on.
func (r *run) schedule(ctx context.Context, p *proposal.Proposal) ([]schedule.Stage, error) {
	silent := r.session.SilentHosts()
	for _, h := range p.Hosts.WithSteps() {
		h.Silent = silent[h.Address]
	}
	policy := r.policy(p)
	wantsGraph, wantsHealth := schedule.Wants(p, policy)
	if wantsGraph {
		if err := r.readDependencies(ctx, p); err != nil {
			return nil, err
		}
	}
	if wantsHealth {
		if err := r.findFailed(ctx, p); err != nil {
			return nil, err
		}
	}
	return schedule.Of(p, policy)
}

// readDependencies asks OpenTofu which components of a proposal depend on which others.
func (r *run) readDependencies(ctx context.Context, p *proposal.Proposal) error {
	if p.Dependencies != nil || !schedule.HasSeveralComponents(p.Pending()) {
		return nil
	}
	if err := r.leaveSavedPlan(ctx, p); err != nil {
		return err
	}
	graph, err := r.session.Graph(ctx)
	if err == nil {
		p.UseGraph(graph)
	}
	return err
}

// lock locks the state before the first change. Unless the proposal is stale, it records the plan in case the run is killed.
func (r *run) lock(ctx context.Context, p *proposal.Proposal) (isStale bool, err error) {
	if isStale, err := r.hold(ctx, p); isStale || err != nil {
		return isStale, err
	}
	if err := r.machines.NoteTargets(p); err != nil {
		return false, err
	}
	return false, r.session.RecordPlan(p.Plan, false)
}

// hold takes the lock for the rest of the run, which gives the run its ID. It reports whether the state has changed since the proposal was made.
func (r *run) hold(ctx context.Context, p *proposal.Proposal) (isStale bool, err error) {
	if err := r.session.Connect(ctx); err != nil {
		return false, err
	}
	hold := state.Hold{Wait: r.args.wait, Lost: r.abort, CheckEvery: r.env.LockCheck}
	if r.req.Verb.Name == "reboot" { // after another run, the answers of the hosts would be out of date
		hold.Wait = 0
	}
	if err := r.state.Hold(ctx, hold); err != nil {
		return false, err
	}
	r.report.Run = r.env.RunID()
	return p.State != "" && p.State != r.session.Version(), nil
}

// afterStale prepares a new proposal in place of one whose state has changed. Nobody has reviewed the one that replaces a saved plan, so
// it must do the same.
func (r *run) afterStale(ctx context.Context, p *proposal.Proposal) (*approved, error) {
	r.env.Events.Notice("the state has changed since the plan was made; planning again")
	r.approver.Forget()
	r.restartSurvey()
	if r.args.savedPlan == "" {
		return nil, nil
	}
	if p.Plan.File != r.args.savedPlan {
		return nil, fmt.Errorf("planning under the lock: %w", session.ErrStale)
	}
	return &approved{proposal: p, due: proposal.Due{Changes: p.Pending(), IsStale: true}}, r.leaveSavedPlan(ctx, p)
}

// rest returns the scope that is left after a stage that renews the proposal, and what is approved in it.
func (r *run) rest(ctx context.Context, out *rollout.Rollout, p *proposal.Proposal, afterMachines bool) (fleet.Scope, *approved, error) {
	scope := p.ScopeAfter(out.Progress.Applied)
	due := out.Progress.Open(p.Pending())
	if !afterMachines {
		out.AddVerdicts(false)
		return scope, &approved{proposal: p, due: proposal.Due{Changes: due}}, nil
	}
	scope, due, err := r.withoutMissing(ctx, out, p, scope, due)
	// Nobody has reviewed what would follow a saved plan. After a failure, a file may be incomplete.
	followsFiles := p.WritesFirst() && r.args.savedPlan == "" && r.machines.Failure == nil
	return scope, &approved{proposal: p, due: proposal.Due{Changes: due, AfterMachines: true, FollowsFiles: followsFiles, Applied: out.Progress.Applied}}, err
}

// copyAhead begins to copy the systems of some nodes of a proposal, and ends all other copies.
func (r *run) copyAhead(ctx context.Context, p *proposal.Proposal, names []string) {
	r.newDeployer(p).CopyAhead(ctx, names, func(req *runner.Request) bool {
		r.approver.AddTo(&req.Settings, req.Name)
		return r.approver.Refusal(req.Name, nil) == nil && !slices.Contains(r.req.Install, req.Name)
	})
}
