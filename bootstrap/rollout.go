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

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// rollout applies an approved plan. OpenTofu starts a step only after the one before it has succeeded on all hosts (spec 000). So for
// waves and batches, and to let hosts finish after another has failed, a rollout plans some hosts again and applies that plan.
//
// waves.go decides the order, and outcome.go follows what has happened to each host.
type rollout struct {
	s        *session
	reviewed *tofu.Planned
	flags    []string // of the plan
	set      *hostSet
	// parts are those that change. leaving has the nodes that leave the graph, and keysOnly those that only get keys.
	parts    []*part
	leaving  map[string]bool
	keysOnly []tofu.NodeChange
	// hostsOf has the hosts of each circuit, and needs the units that each unit depends on. needs is nil until readGraph.
	hostsOf, needs map[string]map[string]bool
	// silent has the addresses of hosts that did not answer during the plan.
	silent map[string]bool

	waves                   map[string]int
	unhealthy, failedBefore map[string]bool
	stages                  []stage
	checksHealth            bool

	// failed has the parts that cannot finish, reasons why hosts of circuits have failed, and failure the first error of OpenTofu.
	failed  map[*part]bool
	reasons map[string]tfhosts.Verdict
	failure error
	times   map[string][2]time.Time // by host: when its first stage began, and its last one ended
	// verified has the hosts whose last stage has come to its end.
	verified map[string]bool
	// isPartial is set once a plan of everything could repeat a step, and replacesSaved once the saved plan cannot be applied any more.
	isPartial, replacesSaved bool
}

// newRollout returns the rollout of a plan that was made with the given flags. It changes nothing.
func (s *session) newRollout(ctx context.Context, planned *tofu.Planned, flags []string) (*rollout, error) {
	r := &rollout{
		s: s, reviewed: planned, flags: flags, set: &hostSet{planned: planned}, keysOnly: s.fleet.keysOnly(planned),
		leaving: map[string]bool{}, hostsOf: map[string]map[string]bool{}, silent: s.unreachable(),
		unhealthy: map[string]bool{}, failedBefore: map[string]bool{}, failed: map[*part]bool{},
		reasons: map[string]tfhosts.Verdict{}, times: map[string][2]time.Time{}, verified: map[string]bool{},
	}
	if s.Verb.Name == "apply" && s.tofu.ServesSteps() {
		r.set = s.hostsOf(planned)
	}
	s.applied = map[string]bool{}
	for _, c := range slices.Concat(planned.Nodes, s.fleet.jobs(planned)) {
		r.parts, r.leaving[c.Name] = append(r.parts, &part{unit: nodesUnit, host: c.Name}), !c.Deploys
	}
	for _, p := range r.set.parts {
		if r.hostsOf[p.unit] == nil {
			r.hostsOf[p.unit] = map[string]bool{}
		}
		if slices.ContainsFunc(p.instances, func(c tofu.Change) bool { return c.After != nil }) {
			r.hostsOf[p.unit][p.host] = true
		}
		if len(r.pending(p)) > 0 {
			r.parts = append(r.parts, p)
		}
	}
	for _, c := range planned.Others {
		if p := (&part{unit: tofu.WithoutKeys(resourceOf(c)), instances: []tofu.Change{c}}); (!isStep(c) || r.set.hosts == nil) && len(r.pending(p)) > 0 {
			r.parts = append(r.parts, p)
		}
	}
	return r, r.schedule(ctx)
}

// show prints the order of batches, before the question.
func (r *rollout) show() {
	if len(r.stages) < 2 || !r.checksHealth {
		return
	}
	titles := make([]string, len(r.stages))
	for i, st := range r.stages {
		titles[i] = st.String()
	}
	r.s.Events.Notice("order: " + strings.Join(titles, ", then "))
	hosts := slices.DeleteFunc(tfhosts.SortedNames(r.set.hosts), func(name string) bool { return !r.set.hosts[name].runsHandler() || r.set.hosts[name].hasWait() })
	if len(hosts) > 0 && r.s.HealthCheck == "" {
		r.s.Events.Send(tfhosts.Event{
			Kind: tfhosts.EventWarning, Op: "health", Message: "nothing checks that the services are ready after their handlers on " + listResources(hosts),
			Hint: tfhosts.Say("add a wait_for step to the circuit, or use --health-check"),
		})
	}
}

// run applies the stages one after the other, until too many hosts have failed. plan is the file of the reviewed plan.
func (r *rollout) run(ctx context.Context, plan string) (done applied, err error) {
	done.Planned, done.Nodes = *r.reviewed, nil
	if len(r.stages) > 1 || r.replacesSaved {
		if plan, err = "", r.prepareStages(ctx); err != nil {
			return done, err
		}
	}
	for i, st := range r.stages {
		after := r.stages[i+1:]
		changes, err := r.applyStage(ctx, st, plan, len(after) == 0)
		if done.Nodes = slices.Concat(done.Nodes, changes); errors.Is(err, errStale) {
			return done, err
		}
		err = r.runJobs(ctx, &done, func(c tofu.NodeChange) bool { return plan != "" || slices.Contains(nodesOf(st.parts), c.Name) }, err)
		if err != nil && ctx.Err() != nil {
			for _, c := range without(r.reviewed.Nodes, done.Nodes) {
				if c.Deploys { // finish adds a verdict for it
					done.Nodes = append(done.Nodes, c)
				}
			}
			_ = r.judge() // the interrupt replaces an earlier error of OpenTofu
			return done, err
		}
		r.noteFailedNodes()
		if n := r.countFailed(); err != nil || r.othersFailed() || n > st.maxFailures || n > 0 && len(after) > 0 && after[0].series != st.series {
			done.notBegun = append(done.notBegun, r.stop(st, after)...)
			return done, errors.Join(err, r.judge())
		}
	}
	if r.isPartial && r.countFailed() == 0 {
		err = r.endStages(ctx)
	}
	return done, errors.Join(err, r.judge())
}

// endStages does what no plan of only some hosts can do.
func (r *rollout) endStages(ctx context.Context) error {
	err := r.s.use(r.s.selection)
	if err == nil && len(r.set.hosts) > 1 {
		err = r.findOutdated(ctx)
	}
	if err != nil || !r.reviewed.ChangesOutputs {
		return err
	}
	return r.s.storeRefresh(ctx)
}

// runJobs deploys the keys and does the reboots of the nodes for which isHere returns true. It returns failure, or else its own error.
func (r *rollout) runJobs(ctx context.Context, done *applied, isHere func(tofu.NodeChange) bool, failure error) error {
	here := func(all []tofu.NodeChange) []tofu.NodeChange {
		return slices.DeleteFunc(slices.Clone(all), func(c tofu.NodeChange) bool { return !isHere(c) })
	}
	s, soFar := r.s, cmp.Or(failure, r.failure)
	done.Nodes = append(done.Nodes, s.deployKeys(ctx, here(r.keysOnly), soFar)...)
	if len(r.reasons) > 0 {
		soFar = cmp.Or(soFar, errors.New("a host has failed"))
	}
	if err := s.reboot(ctx, done, soFar, namesOf(here(s.fleet.onlyReboots(r.reviewed)))); soFar == nil {
		return err
	}
	return failure
}

// stop warns about the stages that do not begin after a failure, and returns their nodes.
func (r *rollout) stop(failed stage, after []stage) (nodes []string) {
	var titles []string
	for _, st := range after {
		titles, nodes = append(titles, st.String()), append(nodes, nodesOf(st.parts)...)
	}
	if len(after) > 0 {
		r.s.Events.Warn("wave.begin", fmt.Sprintf("%s failed; not started: %s", failed.title, strings.Join(titles, ", ")))
	}
	slices.Sort(nodes)
	return nodes
}

// nodesOf returns the nodes among some parts.
func nodesOf(parts []*part) (names []string) {
	for _, p := range parts {
		if p.unit == nodesUnit {
			names = append(names, p.host)
		}
	}
	return names
}

// preparePlans makes further plans possible after a saved one, with its variables.
func (r *rollout) preparePlans(ctx context.Context) error {
	s := r.s
	if !s.nodesInPlan {
		return nil
	}
	r.replacesSaved = true
	if err := s.tofu.UseVariablesOf(r.reviewed); err != nil {
		return err
	}
	return s.evaluateAfterAll(ctx)
}

// prepareStages is for a plan that is applied in several stages.
func (r *rollout) prepareStages(ctx context.Context) error {
	for _, address := range r.reviewed.Triggered() { // their trigger may be in an earlier stage
		r.flags = append(slices.Clip(r.flags), "-replace="+address)
	}
	if err := r.preparePlans(ctx); err != nil || len(r.reviewed.Moved()) == 0 {
		return err
	}
	return r.s.storeRefresh(ctx)
}

// storeRefresh stores outputs and moved blocks, and changes nothing else. While a move is pending, OpenTofu refuses to plan only some hosts.
func (s *session) storeRefresh(ctx context.Context) error {
	flags := []string{"-refresh-only"}
	if s.selected != nil || s.listed != nil { // outputs must not see nodes that were not evaluated
		flags = append(flags, slices.DeleteFunc(slices.Clone(s.args.flags), func(flag string) bool { return !narrows(flag) })...)
	}
	plan, _, err := s.makePlan(ctx, flags, nil)
	if err != nil {
		return err
	}
	return s.runApply(ctx, plan)
}

// applyStage applies a stage and checks its hosts. It makes a plan unless it gets one, and returns the changes of nodes in that plan.
func (r *rollout) applyStage(ctx context.Context, st stage, plan string, isLast bool) (nodes []tofu.NodeChange, err error) {
	s, started, failures := r.s, time.Now(), len(r.failed)
	if len(r.stages) > 1 {
		if err := cmp.Or(tfhosts.Interrupted(ctx, "before "+st.title), s.Fault.At("wave.begin")); err != nil {
			return nil, err
		}
		s.Events.Phase(st.title, cmp.Or(strings.Join(st.hosts, ", "), "the rest of the plan"))
	}
	todo, err := r.ready(ctx, st.parts)
	if err != nil {
		return nil, err
	}
	r.prepareSteps(st, false)
	switch {
	case plan != "":
		nodes, err = r.reviewed.Nodes, r.apply(ctx, plan, todo, r.reviewed)
	case isLast && !r.isPartial && failures == 0 && !r.replacesSaved:
		if err = s.use(s.selection); err == nil {
			nodes, err = r.planAndApply(ctx, st, todo, r.flagsWith(nil, todo))
		}
	case len(todo) > 0:
		nodes, err = r.applyParts(ctx, st, todo)
	}
	if errors.Is(err, errStale) {
		return nodes, err
	}
	stopsOthers := func(p *part) bool { return r.failed[p] && r.isIndependent(p) }
	for err == nil && len(r.failed) > failures && slices.ContainsFunc(st.parts, stopsOthers) {
		failures = len(r.failed)
		err = r.continueWithOthers(ctx, st)
	}
	return nodes, r.checkHosts(ctx, st, started, err)
}

// continueWithOthers applies the steps of a stage that have only stopped because an independent host has failed.
func (r *rollout) continueWithOthers(ctx context.Context, st stage) error {
	todo, err := r.ready(ctx, st.parts)
	if todo = slices.DeleteFunc(todo, func(p *part) bool { return !p.hasSteps() }); err != nil || len(todo) == 0 {
		return err
	}
	if err := cmp.Or(r.s.Fault.At("hosts.continue"), r.preparePlans(ctx)); err != nil {
		return err
	}
	r.prepareSteps(st, true)
	r.s.Events.Notice("continuing with the hosts that have not failed")
	_, err = r.applyParts(ctx, st, todo, "-refresh=false") // the apply has stored what its plan had read
	return err
}

// applyParts plans and applies only some parts.
func (r *rollout) applyParts(ctx context.Context, st stage, parts []*part, extra ...string) ([]tofu.NodeChange, error) {
	l, err := r.s.limitTo(ctx, r.set, r.withoutUnchanged(parts), "stage")
	if err == nil {
		err = r.s.use(l)
	}
	if err != nil {
		return nil, err
	}
	r.isPartial = r.isPartial || r.replacesSaved || slices.ContainsFunc(parts, (*part).hasSteps)
	return r.planAndApply(ctx, st, parts, append(r.flagsWith(append(targets(nodesOf(parts)), l.flags...), parts), extra...))
}

// withoutUnchanged returns parts without the instances that the reviewed plan found as they are stored. Planning them again would take
// most of the time of a batch. After a saved plan it is needed, because this process has not seen them, and could not check them.
func (r *rollout) withoutUnchanged(parts []*part) []*part {
	if r.replacesSaved {
		return parts
	}
	drifted := map[string]bool{} // the refresh may have found a new revision, which runs a handler
	for _, c := range r.reviewed.Drift {
		drifted[c.Address] = true
	}
	smaller := make([]*part, len(parts))
	for i, p := range parts {
		smaller[i] = &part{unit: p.unit, host: p.host, instances: slices.DeleteFunc(slices.Clone(p.instances), func(c tofu.Change) bool {
			return c.Action == "" && !c.Imported && !drifted[c.Address]
		})}
	}
	return smaller
}

// flagsWith returns the flags for a plan of some parts. limits replace those of the user, unless they are nil. Nothing is replaced twice.
func (r *rollout) flagsWith(limits []string, parts []*part) []string {
	return append(limits, slices.DeleteFunc(slices.Clone(r.flags), func(flag string) bool {
		address, replaces := strings.CutPrefix(flag, "-replace=")
		if node := tfhosts.NodeOf(address); replaces && node != address {
			return !slices.Contains(nodesOf(parts), node)
		}
		return limits != nil && narrows(flag) || replaces && r.s.applied[address]
	})...)
}

// planAndApply plans and applies a stage. The review has shown its changes.
func (r *rollout) planAndApply(ctx context.Context, st stage, parts []*part, flags []string) ([]tofu.NodeChange, error) {
	s := r.s
	for range 2 {
		var text bytes.Buffer
		plan, changed, err := s.makePlan(ctx, flags, &text)
		if err != nil {
			_, unprinted := text.WriteTo(s.Stderr)
			return nil, errors.Join(err, unprinted)
		}
		if !changed {
			r.noteDone(parts, &tofu.Planned{})
			return nil, nil
		}
		planned, err := s.readPlan(ctx, plan)
		if err == nil {
			err = s.checkWithin(planned)
		}
		if err != nil {
			return nil, err
		}
		if more := planned.Beyond(r.reviewed); len(more) > 0 {
			if _, err := text.WriteTo(s.Stderr); err != nil {
				return nil, err
			}
			if _, err := s.review(ctx, plan, flags); err != nil {
				return nil, err
			}
			if err := s.confirmStage(ctx, cmp.Or(st.title, "the rest"), more, differsHint); err != nil {
				return nil, err
			}
		}
		if err := r.apply(ctx, plan, parts, planned); !errors.Is(err, errStale) {
			return planned.Nodes, err
		}
		s.Events.Notice(planAgain)
	}
	return nil, tfhosts.WithExit(tfhosts.ExitFailed, staleHint, fmt.Errorf("the state changed again during %s", st.title))
}

const differsHint = "the earlier hosts are done; to plan the rest, run the same command again; " +
	"if a value differs in every plan, as plantimestamp() does, use ignore_changes, or no waves and batches"

// confirmStage asks whether to apply changes that the first plan did not show. It refuses them if there is nobody to ask.
func (s *session) confirmStage(ctx context.Context, title string, more []string, hint string) error {
	difference := fmt.Sprintf("%s now differs from the first plan in %s", title, listResources(more))
	if ask := s.asker(); ask != nil {
		ok, err := ask(difference + "; continue?")
		if err = cmp.Or(tfhosts.Interrupted(ctx, "before "+title), err); ok || err != nil {
			return err
		}
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, errors.New(difference))
}

// flagsFor returns the flags to plan only some nodes, from those of the whole plan. The nodes replace the user's limits.
func flagsFor(nodes, flags []string) []string {
	return append(targets(nodes), slices.DeleteFunc(slices.Clone(flags), func(flag string) bool {
		node, replaces := replacedBy(flag)
		return narrows(flag) || replaces && !slices.Contains(nodes, node)
	})...)
}

// replacedBy returns the node that a -replace flag names, or the address of another resource.
func replacedBy(flag string) (node string, replaces bool) {
	address, replaces := strings.CutPrefix(flag, "-replace=")
	return tfhosts.NodeOf(address), replaces
}

// targets returns the -target flags of nodes.
func targets(names []string) []string {
	flags := make([]string, len(names))
	for i, name := range names {
		flags[i] = "-target=" + tfhosts.NodeAddress(name)
	}
	return flags
}

// without returns the changes of nodes that are not in others.
func without(changes, others []tofu.NodeChange) []tofu.NodeChange {
	return slices.DeleteFunc(slices.Clone(changes), func(c tofu.NodeChange) bool {
		return slices.ContainsFunc(others, func(o tofu.NodeChange) bool { return o.Name == c.Name })
	})
}
