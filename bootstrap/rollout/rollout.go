// Package rollout applies the stages of an approved proposal.
//
// OpenTofu starts a step only after the one before it has succeeded on all hosts (spec 000). So for waves and batches, and to let hosts finish
// after another has failed, a rollout plans some hosts again, checks that plan against the approved one, and applies it.
package rollout

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/deploy"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Session plans and applies with OpenTofu. *session.Session is the real one.
type Session interface {
	Plan(context.Context, session.Planning) (*tofu.Planned, error)
	ProposalOf(fleet.Scope, *tofu.Planned) *proposal.Proposal
	List(context.Context, fleet.Scope) (*proposal.Proposal, error)
	Graph(context.Context) (tofu.Graph, error)
	ShowCircuits(io.Writer, *tofu.Planned) error
	UsesSavedPlan() bool

	SetStage(fleet.Scope, provider.Stage)
	Apply(context.Context, *proposal.Proposal, provider.Stage, session.DeployFunc) (tofu.Progress, error)
	SilentHosts() map[string]bool

	Version() string
	ReadableState(context.Context) ([]byte, error)
	StoreRefresh(context.Context, fleet.Scope) error
	RecordPlan(planned *tofu.Planned, done bool) error
	RecordFailure(ctx context.Context, earlier []byte, failed, stopped []string) error
}

// State is the locked state of the run. *state.State is the real one.
type State interface {
	CheckLock(context.Context) error
	Served() []byte
	StoredCount() int
}

// Config has what a rollout works with.
type Config struct {
	Setup    *tfhosts.Setup
	State    State
	Deployer *deploy.Deployer
	Approver *approval.Approver
	// Origin has the ID of the run.
	Origin tfhosts.Origin
	// Steps is nil if the run has no steps. HealthCheck has the arguments of a wait_for step for each of their hosts, or is nil.
	Steps       *provider.Runtime
	HealthCheck steps.Values
	// OnlyReboots is set for the verb reboot.
	OnlyReboots bool

	// FromSavedPlan is set if the run applies a saved plan, and IsSaved if the proposal still has that plan. LeaveSavedPlan makes other plans
	// possible.
	FromSavedPlan, IsSaved bool
	LeaveSavedPlan         func(context.Context) error
	// AskAgain gives those of some nodes that were silent a second chance, in the background. With isOld, they get their whole time-out.
	AskAgain func(ctx context.Context, nodes []string, isOld bool)
	// ReadDependencies sets the Dependencies of the proposal.
	ReadDependencies func(context.Context) error

	// Report receives the result, and Stderr the text of a plan that differs from the approved one.
	Report *schedule.Report
	Stderr io.Writer
	Events tfhosts.Events
	Fault  durable.Fault
}

// Rollout is the apply of one proposal.
type Rollout struct {
	// Progress has what was applied so far.
	Progress *schedule.Progress

	cfg      Config
	session  Session
	approved *proposal.Proposal
	stages   []schedule.Stage
	policy   schedule.Policy
	// failure is the first error of OpenTofu that only concerns some parts.
	failure error
	// isPartial is set if a plan of the whole scope could repeat a step, or could have more than the saved plan.
	isPartial bool
}

// New returns the rollout of a proposal whose stages were made with a policy.
func New(cfg Config, s Session, p *proposal.Proposal, stages []schedule.Stage, policy schedule.Policy) *Rollout {
	return &Rollout{Progress: schedule.NewProgress(p, policy), cfg: cfg, session: s, approved: p, stages: stages, policy: policy}
}

// TakeFailure returns the error of OpenTofu that ApplyChanges has kept back, and forgets it.
func (o *Rollout) TakeFailure() error {
	failure := o.failure
	o.failure = nil
	return failure
}

func (o *Rollout) addHostVerdict(name string, v tfhosts.Verdict) {
	_, isNode := o.cfg.Setup.Nodes[name]
	o.cfg.Events.Send(o.cfg.Report.AddHost(name, isNode, v))
}

// Apply applies the stages in their order, until one stops the rest. It leaves a stage that renews the proposal to renew. If that succeeds, Apply
// returns true, and the caller proposes the rest again.
func (o *Rollout) Apply(ctx context.Context, renew func(schedule.Stage) error) (isRenewed bool, _ error) {
	for i := 0; ; i++ {
		st := o.stages[i]
		err := o.begin(ctx, i)
		if err == nil && st.RenewsProposal() {
			if err = renew(st); err == nil {
				return true, nil
			}
		} else if err == nil {
			err = o.changeHosts(ctx, i) // resources, systems and steps; logins and health; keys and reboots
		}
		later := o.stages[i+1:]
		if err != nil || len(later) == 0 || o.Progress.StopsAfter(st, later, o.cfg.Deployer.Failed()) {
			return false, o.end(ctx, st, later, err)
		}
		o.stages = o.policy.ReplaceCanaries(o.approved, o.stages, i, o.cfg.Report.Nodes(), func(node string) bool { return o.cfg.Deployer.IsDown(ctx, node) })
	}
}

// begin announces a stage, unless the run must not begin anything new.
func (o *Rollout) begin(ctx context.Context, i int) error {
	st := o.stages[i]
	if i > 0 || len(o.cfg.Report.Begun) > 0 {
		if err := cmp.Or(tfhosts.Interrupted(ctx, "before "+cmp.Or(st.Title, "the next stage")), o.cfg.State.CheckLock(ctx)); err != nil {
			return err
		}
	}
	if st.IsBlocked() {
		return o.policy.ErrBlocked(o.approved, o.stages[i:])
	}
	if i == 0 {
		o.announce()
	}
	if o.approved.Scope.Destroy && !st.IsWhole {
		return o.cfg.Fault.At("destroy.round")
	}
	if st.Title == "" {
		return nil
	}
	if err := o.cfg.Fault.At("wave.begin"); err != nil {
		return err
	}
	o.cfg.Events.Phase(st.Title, cmp.Or(tfhosts.ListHosts(st.Hosts), "the rest of the plan"))
	return nil
}

// announce prints the ID of an apply before it changes a host, so that the log of a killed job has it too. It also sends the number of
// verdicts that the progress can expect.
func (o *Rollout) announce() {
	changesHost := slices.ContainsFunc(o.approved.Pending(), func(c proposal.Change) bool { return c.IsJob() || c.Deploys() || c.Kind == proposal.Step })
	if isApply := !o.cfg.OnlyReboots && !o.approved.Scope.Destroy; isApply && changesHost {
		if o.cfg.Report.Release == nil {
			o.cfg.Events.Notice("this is run " + o.cfg.Origin.Run)
		}
		o.cfg.Report.NoteRelease(o.cfg.Origin, o.approved)
	}
	due := proposal.HostsOf(proposal.Where(o.approved.Pending(), func(c proposal.Change) bool { return c.IsJob() || c.Deploys() }))
	if len(due) > 0 {
		o.cfg.Events.Send(tfhosts.Event{Kind: tfhosts.EventRollout, Total: int64(len(due))})
	}
}

// changeHosts applies a stage of the kind Hosts.
func (o *Rollout) changeHosts(ctx context.Context, i int) error {
	st := o.stages[i]
	started := time.Now()
	o.session.SetStage(o.approved.Scope, o.stageOfSteps(st)) // for the health checks, even if nothing is applied
	o.askSilentHosts(ctx, i)
	failures := o.Progress.FailedParts()
	err := o.applyGraph(ctx, i)
	stopsOthers := func(c proposal.Change) bool {
		return o.Progress.HasFailed(c.Part()) && o.Progress.IsIndependent(c.Part())
	}
	for err == nil && o.Progress.FailedParts() > failures && slices.ContainsFunc(st.Changes, stopsOthers) {
		failures = o.Progress.FailedParts()
		err = o.continueWithOthers(ctx, st)
	}
	err = o.verify(ctx, st, started, err)
	err = o.runJobs(ctx, st, err)
	o.Progress.NoteVerdicts(st, o.cfg.Report.Nodes())
	return err
}

// askSilentHosts gives the nodes of a stage that have not answered their second chance, all at once. Otherwise each would wait for its time-out in
// a slot that a living host could use.
func (o *Rollout) askSilentHosts(ctx context.Context, i int) {
	st := o.stages[i]
	mayStartHosts := len(o.approved.Of(proposal.Resource)) > 0
	mayHaveBroughtVPN := len(o.cfg.Report.Begun) > 0
	if i > 0 && o.stages[i-1].IsAhead && !mayStartHosts {
		return
	}
	changes := st.Changes
	for ; o.stages[i].IsAhead && !mayStartHosts; i++ { // the rest can be asked meanwhile
		changes = slices.Concat(changes, o.stages[i+1].Changes)
	}
	o.cfg.AskAgain(ctx, proposal.HostsOf(changes), mayStartHosts || mayHaveBroughtVPN)
}

// applyGraph applies the resources, systems and steps of a stage.
func (o *Rollout) applyGraph(ctx context.Context, i int) error {
	st := o.stages[i]
	p := o.approved
	isLast := !slices.ContainsFunc(o.stages[i+1:], func(later schedule.Stage) bool { return later.Kind == schedule.Hosts })
	if p.Plan.File == "" || !p.Plan.HasChanges && o.stages[len(o.stages)-1].Kind == schedule.Move {
		return nil
	}
	isStillValid := !o.cfg.IsSaved || o.session.UsesSavedPlan() // a saved plan cannot be applied after another plan
	if st.IsWhole && isStillValid {
		return o.ApplyChanges(ctx, p, st.Changes, o.stageOfSteps(st))
	}
	if err := o.PreparePlans(ctx, i); err != nil {
		return err
	}
	o.isPartial = o.isPartial || o.cfg.IsSaved && !p.Scope.Destroy
	todo, err := o.ready(ctx, st.Changes)
	switch {
	case err != nil:
		return err
	case isLast && !o.isPartial && o.Progress.FailedParts() == 0:
		return o.planAndApply(ctx, st, p.ScopeAfter(o.Progress.Applied), todo, o.stageOfSteps(st))
	case len(todo) == 0:
		return nil
	}
	scope, err := o.scopeOf(ctx, todo)
	if err != nil {
		return err
	}
	return o.planAndApply(ctx, st, scope, todo, o.stageOfSteps(st))
}

// PreparePlans makes plans of only some hosts possible before the first stage.
func (o *Rollout) PreparePlans(ctx context.Context, i int) error {
	if err := o.cfg.LeaveSavedPlan(ctx); err != nil || i > 0 {
		return err
	}
	hasMoves := o.approved.HasMoves()
	if o.approved.Scope.Destroy {
		body, err := o.session.ReadableState(ctx)
		if err != nil {
			return err
		}
		hasMoves = destroysMoved(o.approved.Plan, body)
	}
	if !hasMoves {
		return nil
	}
	return o.session.StoreRefresh(ctx, o.approved.Scope)
}

// continueWithOthers applies the steps of a stage that have only stopped because an independent host has failed.
func (o *Rollout) continueWithOthers(ctx context.Context, st schedule.Stage) error {
	todo, err := o.ready(ctx, st.Changes)
	todo = proposal.Where(todo, func(c proposal.Change) bool { return c.Part().HasSteps() })
	if err != nil || len(todo) == 0 {
		return err
	}
	if err := cmp.Or(o.cfg.Fault.At("hosts.continue"), o.cfg.LeaveSavedPlan(ctx)); err != nil {
		return err
	}
	o.cfg.Events.Notice("continuing with the hosts that have not failed")
	scope, err := o.scopeOf(ctx, todo)
	if err != nil {
		return err
	}
	steps := o.stageOfSteps(st)
	// the apply has stored what its plan had read
	scope.SkipRefresh = true
	steps.Continues = true
	return o.planAndApply(ctx, st, scope, todo, steps)
}

// ready returns the changes in the graph that can still be applied.
func (o *Rollout) ready(ctx context.Context, changes []proposal.Change) ([]proposal.Change, error) {
	if o.Progress.FailedParts() > 0 {
		if err := o.cfg.ReadDependencies(ctx); err != nil {
			return nil, err
		}
	}
	return o.Progress.Ready(proposal.Where(changes, proposal.Change.InGraph)), nil
}

// scopeOf returns the scope of a plan with only some changes.
func (o *Rollout) scopeOf(ctx context.Context, todo []proposal.Change) (fleet.Scope, error) {
	p := o.approved
	s := proposal.Selecting{Changes: todo, Applied: o.Progress.Applied}
	if !p.Scope.Destroy { // a destroy goes the other way: it takes with it what depends on its targets
		// Planning unchanged steps again would take most of the time of a batch. After a saved plan it is needed, because this
		// process has not seen them, and could not check them.
		s.Changes = p.WithUnchanged(todo, o.cfg.IsSaved)
		s.MayLackHosts = o.cfg.FromSavedPlan
		o.isPartial = o.isPartial || slices.ContainsFunc(todo, func(c proposal.Change) bool { return c.Kind == proposal.Step })
		if proposal.NeedsGraph(todo) {
			var err error
			if s.Graph, err = o.session.Graph(ctx); err != nil {
				return fleet.Scope{}, err
			}
		}
	}
	return p.ScopeAfter(o.Progress.Applied).With(p.Select(s)), nil
}

// PlanStage plans a scope, and checks that this does the changes that are due.
func (o *Rollout) PlanStage(ctx context.Context, title string, scope fleet.Scope, due []proposal.Change, steps provider.Stage) (*proposal.Proposal, error) {
	var text bytes.Buffer
	planned, err := o.session.Plan(ctx, session.Planning{
		Scope: scope, Stage: steps, Text: &text,
		NeedsDetails: func(hasChanges bool) bool { return hasChanges || len(due) > 0 },
		GoneMachines: func(*tofu.Planned) []string { return o.approved.Machines.Gone() },
	})
	if err != nil {
		_, unprinted := text.WriteTo(o.cfg.Stderr)
		return nil, errors.Join(err, unprinted)
	}
	now := o.session.ProposalOf(scope, planned)
	now.State = o.session.Version()
	d := o.approved.Check(now, proposal.Due{Changes: due})
	if len(d.All()) > 0 && len(d.Foreign) == 0 {
		if _, err := text.WriteTo(o.cfg.Stderr); err != nil {
			return nil, err
		}
		if err := o.session.ShowCircuits(o.cfg.Stderr, planned); err != nil {
			return nil, err
		}
	}
	return now, o.cfg.Approver.AcceptDifferences(ctx, title, d)
}

func (o *Rollout) planAndApply(ctx context.Context, st schedule.Stage, scope fleet.Scope, due []proposal.Change, steps provider.Stage) error {
	now, err := o.PlanStage(ctx, cmp.Or(st.Title, "the rest"), scope, due, steps)
	if err != nil {
		return err
	}
	if !now.Plan.HasChanges {
		o.markApplied(due)
		return nil
	}
	return o.ApplyChanges(ctx, now, due, steps)
}

func (o *Rollout) markApplied(changes []proposal.Change) {
	for _, c := range proposal.Where(changes, proposal.Change.InGraph) {
		o.Progress.Applied[c.Address] = true
	}
}

// ApplyChanges applies the plan of now, which has the changes that are due. If OpenTofu fails only because of parts, it records them and
// returns nil.
func (o *Rollout) ApplyChanges(ctx context.Context, now *proposal.Proposal, due []proposal.Change, steps provider.Stage) error {
	changes := proposal.Where(now.Pending(), proposal.Change.InGraph)
	o.cfg.Report.Begin(changes)
	steps.TakenOver = o.approved.Plan.TakenOver()
	steps.LostHosts = machines.LostHosts(o.cfg.Setup, now.Plan)
	for _, c := range o.approved.Of(proposal.Step) {
		if c.Action == "create" || c.Action == "replace" {
			steps.Created = append(steps.Created, fleet.NewStep(c.Change))
		}
	}
	before := o.cfg.State.Served()
	progress, err := o.session.Apply(ctx, now, steps, o.cfg.Deployer.HandedOver)
	if session.IsOnlyTofu(err) {
		o.recordFailure(ctx, before, changes)
	}
	if err == nil {
		o.markApplied(slices.Concat(changes, due))
		return nil
	}
	for _, c := range changes {
		action, isDone := progress.Done[c.Address]
		isHalfReplaced := action == "delete" && c.Action != "delete"
		if isDone && !isHalfReplaced && !progress.Failed[c.Address] {
			o.Progress.Applied[c.Address] = true
		}
	}
	known := o.Progress.FailedParts()
	silent := o.session.SilentHosts()
	for _, c := range o.approved.Changes {
		if !c.InGraph() || !progress.Failed[c.Address] {
			continue
		}
		o.Progress.Fail(c.Part())
		if c.Part().HasSteps() {
			o.Progress.Blame(c.Host, o.stepFailure(ctx, c, silent))
		}
	}
	if !session.IsOnlyTofu(err) || o.Progress.FailedParts() == known {
		return err
	}
	o.failure = cmp.Or(o.failure, err)
	return nil
}

// recordFailure marks the nodes that have failed, in case they no longer answer the next run. It also removes the taint that OpenTofu has given to
// those that were stopped before their turn. If that fails, the next apply deploys the same nodes anyway.
func (o *Rollout) recordFailure(ctx context.Context, before []byte, changes []proposal.Change) {
	deployed := proposal.HostsOf(proposal.Where(changes, proposal.Change.Deploys))
	failed := among(o.cfg.Deployer.Failed(), deployed)
	stopped := among(o.cfg.Report.Stopped(), deployed)
	if len(failed)+len(stopped) == 0 {
		return
	}
	err := o.cfg.Fault.At("apply.pending")
	if err == nil {
		err = o.session.RecordFailure(ctx, before, failed, stopped)
	}
	if err != nil {
		o.cfg.Events.WarnOf("apply.pending", fmt.Errorf("the state does not show which nodes have failed, and which were not begun: %w", err))
	}
}

func among(names, wanted []string) []string {
	return slices.DeleteFunc(names, func(name string) bool { return !slices.Contains(wanted, name) })
}

// stepFailure returns the verdict of a host on which a step has failed. OpenTofu has printed the error.
func (o *Rollout) stepFailure(ctx context.Context, c proposal.Change, silent map[string]bool) tfhosts.Verdict {
	if ctx.Err() != nil {
		return tfhosts.Verdict{Status: tfhosts.Incomplete}
	}
	if silent[o.approved.Hosts[c.Host].Address] {
		return noAnswer()
	}
	v := tfhosts.Verdict{Status: tfhosts.StepFailed, Message: o.nameOf(c) + "; its error is above"}
	for _, h := range o.Progress.Open(o.approved.Pending()) {
		if h.Part() == c.Part() && h.RunsHandler() && h.Role.NotifiedFrom < c.Role.Position {
			v.Hint = v.Hint.Advise(o.nameOf(h)+" is still due; if the step needs it, run it first", commandOfHandler(h))
		}
	}
	return v
}

func noAnswer() tfhosts.Verdict {
	return tfhosts.Verdict{Status: tfhosts.Unreachable, Message: "the host does not answer"}
}

// runJobs deploys the keys and does the reboots of a stage, after its graph has ended with failure. A resource that has failed does not
// hold keys back, but an apply that could not begin does. No host goes down after a resource or a step has failed, or without its keys.
func (o *Rollout) runJobs(ctx context.Context, st schedule.Stage, failure error) error {
	jobs := proposal.Where(st.Changes, proposal.Change.IsJob)
	keys := proposal.Where(jobs, func(c proposal.Change) bool { return c.Kind == proposal.Key })
	reboots := proposal.Where(jobs, func(c proposal.Change) bool { return c.Kind == proposal.Reboot })
	hasBegun := errors.As(failure, new(*tofu.ExitError)) && o.cfg.State.StoredCount() > 0
	if failure == nil || hasBegun || ctx.Err() != nil {
		o.cfg.Report.Begin(keys)
		if err := o.deployKeys(ctx, proposal.HostsOf(keys)); err != nil {
			return errors.Join(failure, err)
		}
	}
	verdicts := o.cfg.Report.Nodes()
	reboots = slices.DeleteFunc(reboots, func(c proposal.Change) bool { v, hasVerdict := verdicts[c.Host]; return hasVerdict && v.IsError() })
	graphFailed := failure != nil || o.Progress.ResourceFailed() || len(o.Progress.Blamed()) > 0
	if len(reboots) == 0 || graphFailed {
		return failure
	}
	o.cfg.Report.Begin(reboots)
	return o.reboot(ctx, proposal.HostsOf(reboots))
}

// end ends the rollout after a stage, and adds it to the report. later are the stages that do not begin.
func (o *Rollout) end(ctx context.Context, st schedule.Stage, later []schedule.Stage, failure error) error {
	hasFailed := failure != nil || o.Progress.FailedParts() > 0 || o.Progress.FailedHosts() > 0
	hasStopped := hasFailed || len(later) > 0 || len(o.cfg.Deployer.Failed()) > o.policy.Tolerated(o.approved)
	switch {
	case failure != nil && ctx.Err() != nil:
		o.cfg.Report.Begin(proposal.Where(o.approved.Changes, proposal.Change.Deploys)) // finish adds their verdicts
		o.AddVerdicts(true)
		return failure // the interrupt replaces an earlier error of OpenTofu
	case hasStopped:
		o.noteNotBegun(st, later)
		o.restoreLostKeys(ctx)
	default:
		failure = o.EndPartialPlans(ctx)
	}
	o.AddVerdicts(true)
	isExplained := len(o.Progress.Blamed()) > 0 && !o.cfg.Report.InLockstep && !o.Progress.ResourceFailed() // by the verdicts
	if !isExplained {
		failure = errors.Join(failure, o.failure)
	}
	if failure != nil || len(o.Progress.Blamed()) > 0 {
		return failure
	}
	return o.session.RecordPlan(o.approved.Plan, true)
}

// noteNotBegun warns about the stages and the reboots that do not begin after a failure.
func (o *Rollout) noteNotBegun(failed schedule.Stage, later []schedule.Stage) {
	var titles []string
	var changes []proposal.Change
	for _, st := range later {
		changes = append(changes, st.Changes...)
		if st.Title != "" {
			titles = append(titles, st.String())
		}
	}
	isFailedWave := failed.Title != "" && !failed.IsAhead && !failed.IsBlocked()
	if len(titles) > 0 && isFailedWave && !o.cfg.OnlyReboots {
		o.cfg.Events.Warn("wave.begin", fmt.Sprintf("%s failed; not started: %s", failed.Title, tfhosts.SomeOf(titles)))
	}
	verdicts := o.cfg.Report.Nodes()
	reboots := proposal.Where(o.approved.Of(proposal.Reboot), func(c proposal.Change) bool {
		v, hasVerdict := verdicts[c.Host]
		hadItsTurn := v.OnlyReboot || hasVerdict && v.IsError()
		return c.IsJob() && !hadItsTurn
	})
	ofNodes := proposal.Where(changes, func(c proposal.Change) bool { return c.Component == proposal.NodesComponent })
	o.cfg.Report.NotBegun = tfhosts.Sorted(slices.Concat(proposal.HostsOf(ofNodes), proposal.HostsOf(reboots), o.cfg.Report.Stopped()))
	if len(reboots) > 0 {
		o.cfg.Events.Warn("reboot", "not rebooted, because the run has stopped: "+tfhosts.ListHosts(proposal.HostsOf(reboots)))
	}
	if stopping := o.Progress.StoppingNodes(failed, later, o.cfg.Deployer.Failed()); len(stopping) > 0 {
		o.cfg.Report.FailedAgain, o.cfg.Report.WayPast = schedule.FailedAgain(o.approved, stopping, verdicts)
		if len(o.cfg.Report.NotBegun) > 0 {
			o.cfg.Report.WayPast = o.policy.WayPast(stopping).Or(o.cfg.Report.WayPast)
		}
	}
}

// EndPartialPlans does what no plan of only some hosts can do.
func (o *Rollout) EndPartialPlans(ctx context.Context) error {
	if !o.isPartial {
		return nil
	}
	if err := o.findOutdated(ctx); err != nil || !o.approved.Plan.ChangesOutputs {
		return err
	}
	return o.session.StoreRefresh(ctx, o.approved.Scope)
}

// AddVerdicts adds the hosts of circuits to the report. Unless this is the end of the run, it leaves out those that have not started.
func (o *Rollout) AddVerdicts(isEnd bool) {
	verdicts, settled := o.Progress.Judge()
	for _, c := range o.approved.Of(proposal.Step) {
		if count := verdicts[c.Host].Steps; count != nil && c.Action != "" && o.cfg.Steps.Verifier.HasNotRun(conditionOf(c)) {
			count.NotRun++
		}
	}
	for _, name := range tfhosts.SortedNames(verdicts) {
		v := verdicts[name]
		if !slices.Contains(o.cfg.Report.Skipped, name) && (isEnd || v.Status != tfhosts.NotStarted) {
			o.addHostVerdict(name, v)
		}
	}
	for _, name := range settled {
		if _, hasVerdict := o.cfg.Report.Hosts[name]; !hasVerdict {
			o.cfg.Report.Settled = append(o.cfg.Report.Settled, name)
		}
	}
	o.cfg.Report.InLockstep = o.Progress.InLockstep(o.stages)
}

// destroysMoved reports whether a destroy plan has a resource at an address that the state does not have. Unlike other plans,
// it does not name the old address.
func destroysMoved(planned *tofu.Planned, state []byte) bool {
	stored := map[string]bool{}
	for _, r := range gjson.GetBytes(state, "resources").Array() {
		name := strings.TrimPrefix(r.Get("module").Str+"."+r.Get("type").Str+"."+r.Get("name").Str, ".")
		for _, i := range r.Get("instances").Array() {
			stored[strings.TrimSuffix(name+"["+i.Get("index_key").Raw+"]", "[]")] = true
		}
	}
	return slices.ContainsFunc(planned.Resources(), func(c tofu.Change) bool { return !stored[c.Address] })
}
