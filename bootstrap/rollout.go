package bootstrap

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// rollout applies the stages of an approved proposal. OpenTofu starts a step only after the one before it has succeeded on all hosts
// (spec 000). So for waves and batches, and to let hosts finish after another has failed, a rollout plans some hosts again, checks that
// plan against the approved one, and applies it.
type rollout struct {
	*run
	approved *proposal.Proposal
	stages   []schedule.Stage
	progress *schedule.Progress
	// failure is the first error of OpenTofu that only concerns some parts.
	failure error
	// isPartial is set if a plan of the whole scope could repeat a step, or could have more than the saved plan.
	isPartial bool
}

func (r *run) newRollout(p *proposal.Proposal, stages []schedule.Stage) *rollout {
	return &rollout{run: r, approved: p, stages: stages, progress: schedule.NewProgress(p, r.policy(p))}
}

func (o *rollout) isSaved() bool {
	return o.approved.Plan.File == o.args.savedPlan && o.args.savedPlan != ""
}

// begin announces a stage, unless the run must not begin anything new.
func (o *rollout) begin(ctx context.Context, i int) error {
	st := o.stages[i]
	if i > 0 || len(o.report.Begun) > 0 {
		if err := cmp.Or(tfhosts.Interrupted(ctx, "before "+cmp.Or(st.Title, "the next stage")), o.state.CheckLock(ctx)); err != nil {
			return err
		}
	}
	if o.approved.Scope.Destroy && !st.IsWhole {
		return o.Fault.At("destroy.round")
	}
	if st.Title == "" {
		return nil
	}
	if err := o.Fault.At("wave.begin"); err != nil {
		return err
	}
	o.Events.Phase(st.Title, cmp.Or(strings.Join(st.Hosts, ", "), "the rest of the plan"))
	return nil
}

// changeHosts applies a stage of the kind Hosts.
func (o *rollout) changeHosts(ctx context.Context, i int) error {
	st, started := o.stages[i], time.Now()
	o.setStage(o.approved.Scope, o.stageOfSteps(st)) // for the health checks, even if nothing is applied
	failures := o.progress.FailedParts()
	err := o.applyGraph(ctx, i)
	stopsOthers := func(c proposal.Change) bool {
		return o.progress.HasFailed(c.Part()) && o.progress.IsIndependent(c.Part())
	}
	for err == nil && o.progress.FailedParts() > failures && slices.ContainsFunc(st.Changes, stopsOthers) {
		failures = o.progress.FailedParts()
		err = o.continueWithOthers(ctx, st)
	}
	err = o.verify(ctx, st, started, err)
	err = o.runJobs(ctx, st, err)
	o.progress.NoteVerdicts(st, o.report.Nodes())
	return err
}

// applyGraph applies the resources, systems and steps of a stage.
func (o *rollout) applyGraph(ctx context.Context, i int) error {
	st, p := o.stages[i], o.approved
	isLast := !slices.ContainsFunc(o.stages[i+1:], func(later schedule.Stage) bool { return later.Kind == schedule.Hosts })
	if p.Plan.File == "" || !p.Plan.HasChanges && o.stages[len(o.stages)-1].Kind == schedule.Move {
		return nil
	}
	if st.IsWhole && o.isSaved() == o.nodesInPlan {
		return o.applyChanges(ctx, p, st.Changes, o.stageOfSteps(st))
	}
	if err := o.preparePlans(ctx, i); err != nil {
		return err
	}
	o.isPartial = o.isPartial || o.isSaved() && !p.Scope.Destroy
	todo, err := o.ready(ctx, st.Changes)
	switch {
	case err != nil:
		return err
	case isLast && !o.isPartial && o.progress.FailedParts() == 0:
		return o.planAndApply(ctx, st, p.ScopeAfter(o.progress.Applied), todo, o.stageOfSteps(st))
	case len(todo) == 0:
		return nil
	}
	scope, err := o.scopeOf(ctx, todo)
	if err != nil {
		return err
	}
	return o.planAndApply(ctx, st, scope, todo, o.stageOfSteps(st))
}

// preparePlans makes plans of only some hosts possible before the first stage.
func (o *rollout) preparePlans(ctx context.Context, i int) error {
	if err := o.leaveSavedPlan(ctx, o.approved); err != nil || i > 0 {
		return err
	}
	hasMoves := o.approved.HasMoves()
	if o.approved.Scope.Destroy {
		body, err := o.readableState(ctx)
		if err != nil {
			return err
		}
		hasMoves = destroysMoved(o.approved.Plan, body)
	}
	if !hasMoves {
		return nil
	}
	return o.storeRefresh(ctx, o.approved.Scope)
}

// continueWithOthers applies the steps of a stage that have only stopped because an independent host has failed.
func (o *rollout) continueWithOthers(ctx context.Context, st schedule.Stage) error {
	todo, err := o.ready(ctx, st.Changes)
	if todo = proposal.Where(todo, func(c proposal.Change) bool { return c.Part().HasSteps() }); err != nil || len(todo) == 0 {
		return err
	}
	if err := cmp.Or(o.Fault.At("hosts.continue"), o.leaveSavedPlan(ctx, o.approved)); err != nil {
		return err
	}
	o.Events.Notice("continuing with the hosts that have not failed")
	scope, err := o.scopeOf(ctx, todo)
	if err != nil {
		return err
	}
	steps := o.stageOfSteps(st)
	scope.SkipRefresh, steps.Continues = true, true // the apply has stored what its plan had read
	return o.planAndApply(ctx, st, scope, todo, steps)
}

// ready returns the changes in the graph that can still be applied.
func (o *rollout) ready(ctx context.Context, changes []proposal.Change) ([]proposal.Change, error) {
	if o.progress.FailedParts() > 0 {
		if err := o.readDependencies(ctx, o.approved); err != nil {
			return nil, err
		}
	}
	return o.progress.Ready(proposal.Where(changes, proposal.Change.InGraph)), nil
}

// scopeOf returns the scope of a plan with only some changes.
func (o *rollout) scopeOf(ctx context.Context, todo []proposal.Change) (fleet.Scope, error) {
	p := o.approved
	s := proposal.Selecting{Changes: todo, Applied: o.progress.Applied}
	if !p.Scope.Destroy { // a destroy goes the other way: it takes with it what depends on its targets
		// Planning unchanged steps again would take most of the time of a batch. After a saved plan it is needed, because this
		// process has not seen them, and could not check them.
		s.Changes, s.MayLackHosts = p.WithUnchanged(todo, o.isSaved()), o.args.savedPlan != ""
		o.isPartial = o.isPartial || slices.ContainsFunc(todo, func(c proposal.Change) bool { return c.Kind == proposal.Step })
		if proposal.NeedsGraph(todo) {
			var err error
			if s.Graph, err = o.tofu.Graph(ctx); err != nil {
				return fleet.Scope{}, o.explain(ctx, err)
			}
		}
	}
	return p.ScopeAfter(o.progress.Applied).With(p.Select(s)), nil
}

// planStage plans a scope, and checks that this does the changes that are due.
func (o *rollout) planStage(ctx context.Context, title string, scope fleet.Scope, due []proposal.Change, steps provider.Stage) (*proposal.Proposal, error) {
	var text bytes.Buffer
	planned, err := o.plan(ctx, planning{
		scope: scope, stage: steps, text: &text,
		needsDetails: func(hasChanges bool) bool { return hasChanges || len(due) > 0 },
		goneMachines: func(*tofu.Planned) []string { return o.approved.Machines.Gone() },
	})
	if err != nil {
		_, unprinted := text.WriteTo(o.Stderr)
		return nil, errors.Join(err, unprinted)
	}
	now := o.proposalOf(scope, planned)
	now.State = version(o.state.Served())
	d := o.approved.Check(now, proposal.Due{Changes: due})
	if len(d.All()) > 0 && len(d.Foreign) == 0 {
		if _, err := text.WriteTo(o.Stderr); err != nil {
			return nil, err
		}
		if err := o.tofu.ShowCircuits(o.Stderr, planned); err != nil {
			return nil, err
		}
	}
	return now, acceptDifferences(ctx, o.graph, title, d)
}

func (o *rollout) planAndApply(ctx context.Context, st schedule.Stage, scope fleet.Scope, due []proposal.Change, steps provider.Stage) error {
	now, err := o.planStage(ctx, cmp.Or(st.Title, "the rest"), scope, due, steps)
	if err != nil {
		return err
	}
	if !now.Plan.HasChanges {
		o.markApplied(due)
		return nil
	}
	return o.applyChanges(ctx, now, due, steps)
}

func (o *rollout) markApplied(changes []proposal.Change) {
	for _, c := range proposal.Where(changes, proposal.Change.InGraph) {
		o.progress.Applied[c.Address] = true
	}
}

// applyChanges applies the plan of now, which has the changes that are due. If OpenTofu fails only because of parts, it records them and
// returns nil.
func (o *rollout) applyChanges(ctx context.Context, now *proposal.Proposal, due []proposal.Change, steps provider.Stage) error {
	changes := proposal.Where(now.Pending(), proposal.Change.InGraph)
	o.report.Begin(changes)
	steps.TakenOver, steps.Doomed = o.approved.Plan.TakenOver(), machines.Doomed(o.Setup, now.Plan)
	for _, c := range o.approved.Of(proposal.Step) {
		if c.Action == "create" || c.Action == "replace" {
			steps.Created = append(steps.Created, newStep(c.Change))
		}
	}
	progress, err := o.applyPlan(ctx, now, steps, o.deployer.deploy)
	if err == nil {
		o.markApplied(slices.Concat(changes, due))
		return nil
	}
	for _, c := range changes {
		action, isDone := progress.Done[c.Address]
		isHalfReplaced := action == "delete" && c.Action != "delete"
		if isDone && !isHalfReplaced && !progress.Failed[c.Address] {
			o.progress.Applied[c.Address] = true
		}
	}
	known, silent := o.progress.FailedParts(), o.silentHosts()
	for _, c := range o.approved.Changes {
		if !c.InGraph() || !progress.Failed[c.Address] {
			continue
		}
		o.progress.Fail(c.Part())
		if c.Part().HasSteps() {
			o.progress.Blame(c.Host, o.stepFailure(ctx, c, silent))
		}
	}
	if !isOnlyTofu(err) || o.progress.FailedParts() == known {
		return err
	}
	o.failure = cmp.Or(o.failure, err)
	return nil
}

// isOnlyTofu reports whether an error says nothing but that a command of OpenTofu has failed.
func isOnlyTofu(err error) bool {
	exit, ok := errors.AsType[*tofu.ExitError](err)
	return ok && err.Error() == exit.Error()
}

// stepFailure returns the verdict of a host on which a step has failed. OpenTofu has printed the error.
func (o *rollout) stepFailure(ctx context.Context, c proposal.Change, silent map[string]bool) tfhosts.Verdict {
	if ctx.Err() != nil {
		return tfhosts.Verdict{Status: tfhosts.Incomplete}
	}
	if silent[o.approved.Hosts[c.Host].Address] {
		return noAnswer()
	}
	what, circuit := c.Address, o.approved.Circuits[c.Unit].Name
	if _, name, _ := strings.Cut(c.Resource, "__"); c.Role.RunsHandler {
		what = fmt.Sprintf("handler %q of circuit %s", name, circuit)
	} else if c.Role.Position > 0 {
		what = fmt.Sprintf("step %q of circuit %s", name, circuit)
	}
	return tfhosts.Verdict{Status: tfhosts.StepFailed, Sentence: what + "; its error is above"}
}

func noAnswer() tfhosts.Verdict {
	return tfhosts.Verdict{Status: tfhosts.Unreachable, Sentence: "the host does not answer"}
}

// runJobs deploys the keys and does the reboots of a stage, after its graph has ended with failure. A resource that has failed does not
// hold keys back, but an apply that could not begin does. No host goes down after anything has failed.
func (o *rollout) runJobs(ctx context.Context, st schedule.Stage, failure error) error {
	jobs := proposal.Where(st.Changes, proposal.Change.IsJob)
	keys := proposal.Where(jobs, func(c proposal.Change) bool { return c.Kind == proposal.Key })
	reboots := proposal.Where(jobs, func(c proposal.Change) bool { return c.Kind == proposal.Reboot })
	hasBegun := errors.As(failure, new(*tofu.ExitError)) && o.state.StoredCount() > 0
	if failure == nil || hasBegun || ctx.Err() != nil {
		o.report.Begin(keys)
		o.deployer.deployKeys(ctx, proposal.HostsOf(keys))
	}
	if len(reboots) == 0 || failure != nil || o.failure != nil || len(o.progress.Blamed()) > 0 || schedule.CountFailed(o.report.Nodes()) > 0 {
		return failure
	}
	o.report.Begin(reboots)
	return o.deployer.reboot(ctx, proposal.HostsOf(reboots))
}

// end ends the rollout after a stage, and adds it to the report. later are the stages that do not begin.
func (o *rollout) end(ctx context.Context, st schedule.Stage, later []schedule.Stage, failure error) error {
	hasStopped := failure != nil || len(later) > 0 || o.progress.FailedParts() > 0 || o.progress.FailedHosts() > 0
	switch {
	case failure != nil && ctx.Err() != nil:
		o.report.Begin(proposal.Where(o.approved.Changes, proposal.Change.Deploys)) // finish adds their verdicts
		o.judge(true)
		return failure // the interrupt replaces an earlier error of OpenTofu
	case hasStopped:
		o.noteNotBegun(st, later)
	default:
		failure = o.endPartialPlans(ctx)
	}
	o.judge(true)
	isExplained := len(o.progress.Blamed()) > 0 && !o.report.InLockstep && !o.progress.ResourceFailed() // by the verdicts
	if !isExplained {
		failure = errors.Join(failure, o.failure)
	}
	if failure != nil || len(o.progress.Blamed()) > 0 {
		return failure
	}
	return o.recordPlan(o.approved.Plan, true)
}

// noteNotBegun warns about the stages and the reboots that do not begin after a failure.
func (o *rollout) noteNotBegun(failed schedule.Stage, later []schedule.Stage) {
	var titles []string
	var changes []proposal.Change
	for _, st := range later {
		if changes = append(changes, st.Changes...); st.Title != "" {
			titles = append(titles, st.String())
		}
	}
	if len(titles) > 0 && failed.Title != "" && o.Verb.Name != "reboot" {
		o.Events.Warn("wave.begin", fmt.Sprintf("%s failed; not started: %s", failed.Title, strings.Join(titles, ", ")))
	}
	verdicts := o.report.Nodes()
	reboots := proposal.Where(o.approved.Of(proposal.Reboot), func(c proposal.Change) bool { return c.IsJob() && !verdicts[c.Host].OnlyReboot })
	o.report.NotBegun = proposal.HostsOf(append(proposal.Where(changes, func(c proposal.Change) bool { return c.Unit == proposal.NodesUnit }), reboots...))
	if len(reboots) > 0 {
		warnNotRebooted(o.Events, reboots)
	}
}

// endPartialPlans does what no plan of only some hosts can do.
func (o *rollout) endPartialPlans(ctx context.Context) error {
	if !o.isPartial {
		return nil
	}
	if err := o.findOutdated(ctx); err != nil || !o.approved.Plan.ChangesOutputs {
		return err
	}
	return o.storeRefresh(ctx, o.approved.Scope)
}

// judge adds the hosts of circuits to the report. Unless this is the end of the run, it leaves out those that have not started.
func (o *rollout) judge(isEnd bool) {
	verdicts, settled := o.progress.Judge()
	for _, name := range tfhosts.SortedNames(verdicts) {
		v := verdicts[name]
		if !slices.Contains(o.report.Skipped, name) && (isEnd || v.Status != tfhosts.NotStarted) {
			o.addHostVerdict(name, v)
		}
	}
	for _, name := range settled {
		if _, hasVerdict := o.report.Hosts[name]; !hasVerdict {
			o.report.Settled = append(o.report.Settled, name)
		}
	}
	o.report.InLockstep = o.progress.InLockstep(o.stages)
}

// rest returns the scope that is left after a stage that renews the proposal, and what is approved in it.
func (o *rollout) rest(ctx context.Context) (fleet.Scope, *approval, error) {
	p, afterMachines := o.approved, o.stages[0].Kind == schedule.Machines
	scope := p.ScopeAfter(o.progress.Applied)
	due := o.progress.Open(p.Pending())
	if !afterMachines {
		o.judge(false)
		return scope, &approval{proposal: p, due: proposal.Due{Changes: due}}, nil
	}
	scope, due, err := o.withoutMissing(ctx, scope, due)
	return scope, &approval{proposal: p, due: proposal.Due{Changes: due, AfterMachines: true, Applied: o.progress.Applied}}, err
}
