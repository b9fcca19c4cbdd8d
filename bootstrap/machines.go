package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/rollout"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

// proposeMachines adds the changes of machines to a proposal, and what needs consent in its graph.
func (r *run) proposeMachines(ctx context.Context, p *proposal.Proposal) error {
	changes, err := r.machines.Compare(ctx, p)
	if err != nil {
		return err
	}
	if err := checkServerMachine(r, changes.Ending()); err != nil {
		return err
	}
	if r.machines.MayChange(p.Scope) {
		awaited := append(tfhosts.SortedNames(changes), r.machines.Awaiting()...)
		if r.req.Verb.Name == "plan" && r.req.buildsSystems() { // it checks the systems, perhaps against an empty state that replaces every machine
			awaited = append(changes.WithNewValues(), r.machines.Awaiting()...)
			if lacksOtherAttribute(r.systems.Unevaluated(), p, awaited) {
				awaited = nil
			}
		}
		if err := r.systems.EvaluationFailure(r.nodes, awaited); err != nil {
			return err
		}
		if len(changes) == 0 && r.req.Verb.Name == "apply" && r.args.savedPlan == "" {
			if err := r.machines.Abandon(); err != nil {
				return err
			}
		}
	}
	r.machines.AddTo(p, changes)
	p.Plan.Nodes = asAfterMachines(p, r.nodes, r.systems.Unevaluated())
	p.Sources = r.sources
	return nil
}

// changeMachines applies a stage of the kind Machines. It runs no step and deploys no node. Nothing is lost if it is interrupted,
// because the next apply continues.
func (r *run) changeMachines(ctx context.Context, out *rollout.Rollout, p *proposal.Proposal, st schedule.Stage) (err error) {
	m := r.machines
	if err := r.leaveSavedPlan(ctx, p); err != nil {
		return err
	}
	hosts := p.Hosts
	hasChanged := slices.ContainsFunc(st.Changes, func(c proposal.Change) bool { return c.Kind != proposal.Contact })
	if hasChanged {
		if hosts, err = r.applyMachines(ctx, out, p, st); err != nil {
			return errors.Join(m.Failure, err)
		}
		hasChanged = r.mayHaveNewFiles(ctx, p)
	}
	if hasChanged {
		if err := r.reloadSetup(ctx, false); err != nil {
			return errors.Join(m.Failure, err)
		}
	}
	m.AwaitUpdated(ctx, p.Updates, out.Progress.Applied, hosts)
	if err := tfhosts.Interrupted(ctx, "while waiting for the machines"); err != nil {
		return err
	}
	hasPinned, err := m.AwaitLogin(ctx, p.Scope, hosts)
	if err == nil && hasPinned {
		err = r.reloadSetup(ctx, false)
	}
	m.IsDone = true
	if err != nil || !hasChanged && !hasPinned {
		return err
	}
	return r.evaluateAgain(ctx, p.Scope, p.Written(r.checkout.Untracked(ctx)))
}

// applyMachines applies the user's resources that need no host, and writes the file. It returns the hosts with their new addresses.
func (r *run) applyMachines(ctx context.Context, out *rollout.Rollout, p *proposal.Proposal, st schedule.Stage) (fleet.Hosts, error) {
	m := r.machines
	if err := out.PreparePlans(ctx, 0); err != nil {
		return nil, err
	}
	graph, err := r.session.Graph(ctx)
	if err != nil {
		return nil, err
	}
	scope := p.ScopeOfMachines(m.Awaiting())
	scope.HeldOutputs = p.LaterOutputs(graph)
	now, err := out.PlanStage(ctx, "the plan of your resources", scope, st.Changes, provider.Stage{})
	if err != nil {
		return nil, err
	}
	if len(p.Machines) > 0 {
		if err := m.Begin(now.Plan, p.Machines); err != nil {
			return nil, err
		}
	}
	names := slices.Concat(tfhosts.SortedNames(p.Machines), tfhosts.SortedNames(machines.Updated(r.loaded.Setup, now.Plan)))
	if len(names) > 0 {
		r.env.Events.Phase("machines", tfhosts.ListHosts(tfhosts.Sorted(names)))
	}
	r.report.Begin(p.Of(proposal.Machine))
	err = out.ApplyChanges(ctx, now, nil, provider.Stage{})
	if err != nil && (!session.IsOnlyTofu(err) || tfhosts.ExitCodeOf(err) != tfhosts.ExitFailed) {
		return nil, err
	}
	m.Failure = errors.Join(err, out.TakeFailure())
	if len(p.Machines) == 0 { // the file stays as it is
		return p.Hosts, r.session.RecordPlan(now.Plan, m.Failure == nil)
	}
	if m.Failure == nil {
		m.Known().Succeed(now.Plan)
		if err := r.session.RecordPlan(now.Plan, true); err != nil {
			return nil, err
		}
	} else if err := r.session.StoreRefresh(ctx, now.Scope); err != nil { // after a failure, OpenTofu has not stored the output
		r.env.Events.WarnOf("machines", fmt.Errorf("cannot store which resources are machines, so an older checkout could destroy the new ones: %w", err))
	}
	if err := r.env.Fault.At("machines.read"); err != nil {
		return nil, err
	}
	after, err := r.session.List(ctx, fleet.Scope{})
	if err != nil {
		return nil, err
	}
	if err := m.Follow(ctx, p.Machines, after); err != nil || len(p.Machines.Gone()) == 0 {
		return after.Hosts, err
	}
	// No note of this working directory may call these machines new. Without their old steps, they are met like any other.
	if after, err = r.session.List(ctx, fleet.Scope{}); err != nil {
		return nil, err
	}
	return after.Hosts, nil
}

// withoutDeferred gives a verdict to the nodes of a scope that cannot be deployed before their machines, and returns the scope without
// them.
func (r *run) withoutDeferred(scope fleet.Scope) (fleet.Scope, error) {
	m := r.machines
	if err := r.evaluationFailure(slices.Concat(m.Awaiting(), tfhosts.SortedNames(m.Deferred))); err != nil {
		return scope, err
	}
	covered, _ := scope.Nodes(tfhosts.SortedNames(r.nodes))
	var ready []string
	for _, name := range covered {
		v, isDeferred := m.WhyDeferred(name, r.systems.Unevaluated()[name])
		if !isDeferred {
			ready = append(ready, name)
			continue
		}
		m.Deferred[name] = v
		r.report.AddNode(v)
		r.env.Events.Send(tfhosts.Event{Kind: tfhosts.EventVerdict, Node: name, Verdict: &v, Message: v.Message})
	}
	if len(m.Deferred) == 0 && m.Failure == nil {
		return scope, nil
	}
	return scope.With(fleet.Selection{Nodes: ready}), nil
}

// withoutMissing returns a scope and its due changes without the hosts that cannot be set up after the stage of machines.
func (r *run) withoutMissing(ctx context.Context, out *rollout.Rollout, p *proposal.Proposal, scope fleet.Scope, due []proposal.Change) (fleet.Scope, []proposal.Change, error) {
	m := r.machines
	if scope.HasUserLimits() && (len(m.Deferred) > 0 || m.Failure != nil) { // only the plan knows which nodes they cover
		scope = scope.With(fleet.Selection{Nodes: p.Plan.Covers})
	}
	ready, err := r.withoutDeferred(scope)
	if err == nil {
		err = checkServerReady(r, m.Deferred)
	}
	if err != nil || len(m.Deferred) == 0 && m.Failure == nil {
		return scope, due, err
	}
	missing := map[string]tfhosts.Verdict{} // by host
	for _, c := range p.Changes {
		for _, name := range slices.Concat(c.Awaits, tfhosts.SortedNames(p.Updates)) {
			if v, isDeferred := m.Deferred[name]; isDeferred && c.Kind == proposal.Step && c.IsOn(r.loaded.Setup, name) {
				missing[c.Host] = v
			}
		}
	}
	graph, err := r.session.Graph(ctx)
	if err != nil {
		return scope, nil, err
	}
	waits := p.AfterFailedResources(out.Progress.Applied, graph)
	mayLackMachine := m.Failure != nil && len(p.Machines)+len(p.Updates) > 0
	isReady := func(c proposal.Change) bool {
		if c.Component == proposal.NodesComponent {
			_, isDeferred := m.Deferred[c.Host]
			return !isDeferred && (m.Failure == nil || slices.Contains(ready.Only.Nodes, c.Host))
		}
		_, isMissing := missing[c.Host]
		hasResources := !mayLackMachine && !waits[c.Component]
		return !isMissing && hasResources && c.Placeholder(m.Awaiting()) == ""
	}
	for _, host := range proposal.HostsOf(proposal.Where(due, func(c proposal.Change) bool { return c.Part().HasSteps() && !isReady(c) })) {
		v, isMissing := missing[host]
		if !isMissing || p.Hosts[host].IsNode { // a node has a verdict of its own
			v = tfhosts.Verdict{Status: tfhosts.NotStarted}
		}
		r.addHostVerdict(host, v)
	}
	s := proposal.Selecting{Changes: proposal.Where(p.Changes, func(c proposal.Change) bool { return c.InGraph() && isReady(c) }), Applied: out.Progress.Applied, KeepsMachines: true, Graph: graph}
	isMachine := p.MachineResources(s.Graph)
	s.Changes = proposal.Where(s.Changes, func(c proposal.Change) bool { return !slices.Contains(isMachine, c.Component) })
	return scope.With(p.Select(s)), proposal.Where(due, isReady), nil
}

// asAfterMachines changes the nodes of a plan with placeholders to what is going to happen after the stage of machines.
func asAfterMachines(p *proposal.Proposal, set nodes.Set, unevaluated map[string]error) []tofu.NodeChange {
	changes := map[string]tofu.NodeChange{}
	for name, m := range p.Machines {
		if entry, err := set[name].Entry(); m.Action == machines.Replaced && err == nil && entry.ConfigIdentity != "" {
			changes[name] = tofu.NodeChange{Name: name, Deploys: true, Before: entry, After: entry}
		}
	}
	for _, c := range p.Plan.Nodes {
		changes[c.Name] = c
	}
	for name, c := range changes {
		if _, isChanging := p.Machines[name]; c.Deploys && (isChanging || set[name].AwaitsMachine()) {
			c.Unknown = true
			c.After.ConfigIdentity = set[name].ConfigIdentity
			changes[name] = c
		}
		if c.Deploys && unevaluated[name] != nil {
			delete(changes, name)
		}
	}
	return slices.SortedFunc(maps.Values(changes), func(a, b tofu.NodeChange) int { return tfhosts.CompareNatural(a.Name, b.Name) })
}

// checkReplacements refuses to change machines if their nodes could not be set up afterwards.
func (r *run) checkReplacements(p *proposal.Proposal) error {
	for _, name := range tfhosts.SortedNames(p.Machines) {
		c := p.Machines[name]
		node := r.nodes[name]
		if c.Loses != nil && r.systems.Unevaluated()[name] != nil { // if the file has all entries, no machine is going to repair the system
			if err := r.systems.EvaluationFailure(r.nodes, r.machines.Awaiting()); err != nil {
				return err
			}
		}
		if c.Loses != nil && r.systems.Built(node.ConfigIdentity).Err != nil {
			return tfhosts.WithExit(tfhosts.ExitFailed, "fix the build, then run the same command again",
				fmt.Errorf("not replacing the machine of %q, because its system does not build; nothing was changed", name))
		}
		if c.IsNew() && node.Settings.Install != nil {
			if err := runner.FindInstaller(r.loaded.Setup.Dir, node.Settings.Install); err != nil {
				return tfhosts.WithExit(tfhosts.ExitFailed, "nothing was changed; install it, then run the same command again", fmt.Errorf("node %q: %w", name, err))
			}
		}
	}
	return nil
}
