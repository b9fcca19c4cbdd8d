package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

// changeMachines applies a stage of the kind Machines. It runs no step and deploys no node. Nothing is lost if it is interrupted,
// because the next apply continues.
func (o *rollout) changeMachines(ctx context.Context, st schedule.Stage) (err error) {
	m, p := o.machines, o.approved
	if err := o.leaveSavedPlan(ctx, p); err != nil {
		return err
	}
	hosts := p.Hosts
	hasChanged := slices.ContainsFunc(st.Changes, func(c proposal.Change) bool { return c.Kind != proposal.Contact })
	if hasChanged {
		if hosts, err = o.applyMachines(ctx, st); err != nil {
			return errors.Join(m.failure, err)
		}
		if err := o.reloadSetup(ctx, false); err != nil {
			return errors.Join(m.failure, err)
		}
	}
	m.awaitUpdated(ctx, p.Updates, o.progress.Applied, hosts)
	if err := tfhosts.Interrupted(ctx, "while waiting for the machines"); err != nil {
		return err
	}
	hasPinned, err := m.meet(ctx, p.Scope, hosts)
	if err == nil && hasPinned {
		err = o.reloadSetup(ctx, false)
	}
	if m.isDone = true; err != nil || !hasChanged && !hasPinned {
		return err
	}
	if err := o.survey.begin(ctx, p.Scope); err != nil {
		return err
	}
	if err := o.evaluate(ctx, p.Scope, true); err != nil {
		return err
	}
	o.systems.sources = hashSources(ctx, o.Config) // only now, so that it has an edit during the evaluation
	return o.connect(ctx)
}

// applyMachines applies the user's resources that need no host, and writes the file. It returns the hosts with their new addresses.
func (o *rollout) applyMachines(ctx context.Context, st schedule.Stage) (fleet.Hosts, error) {
	m, p := o.machines, o.approved
	if err := o.preparePlans(ctx, 0); err != nil {
		return nil, err
	}
	now, err := o.planStage(ctx, "the plan of the machines", p.ScopeOfMachines(m.awaiting()), st.Changes, provider.Stage{})
	if err != nil {
		return nil, err
	}
	if len(p.Machines) > 0 {
		m.known().Begin(now.Plan, p.Machines)
		if err := m.writeNotes(); err != nil {
			return nil, err
		}
	}
	names := slices.Concat(tfhosts.SortedNames(p.Machines), tfhosts.SortedNames(machines.Updated(o.Setup, now.Plan)))
	slices.Sort(names)
	o.Events.Phase("machines", strings.Join(slices.Compact(names), ", "))
	o.report.Begin(p.Of(proposal.Machine))
	err = o.applyChanges(ctx, now, nil, provider.Stage{})
	if err != nil && (!isOnlyTofu(err) || tfhosts.ExitCodeOf(err) != tfhosts.ExitFailed) {
		return nil, err
	}
	m.failure = errors.Join(err, o.failure)
	o.failure = nil
	if len(p.Machines) == 0 { // updates in place, which leave the file as it is
		return p.Hosts, nil
	}
	if m.failure == nil {
		m.known().Succeed(now.Plan)
		if err := o.recordPlan(now.Plan, true); err != nil {
			return nil, err
		}
	} else if err := o.storeRefresh(ctx, now.Scope); err != nil { // after a failure, OpenTofu has not stored the output
		warn(o.Events, "machines", fmt.Errorf("cannot store which resources are machines, so an older checkout could destroy the new ones: %w", err))
	}
	if err := o.Fault.At("machines.read"); err != nil {
		return nil, err
	}
	after, err := o.list(ctx, fleet.Scope{})
	if err != nil {
		return nil, err
	}
	if err := m.follow(ctx, p.Machines, after); err != nil || len(p.Machines.Gone()) == 0 {
		return after.Hosts, err
	}
	// No note of this working directory may call these machines new. Without their old steps, they are met like any other.
	if after, err = o.list(ctx, fleet.Scope{}); err != nil {
		return nil, err
	}
	return after.Hosts, nil
}

// reloadSetup reads the setup again, with new connections. What the hosts have answered before may be about other machines.
func (r *run) reloadSetup(ctx context.Context, allNodes bool) error {
	r.survey.forget()
	r.systems.stopEarlyBuilds()
	return r.reload(ctx, allNodes)
}

// withoutDeferred gives a verdict to the nodes of a scope that cannot be deployed before their machines, and returns the scope without
// them.
func (r *run) withoutDeferred(scope fleet.Scope) (fleet.Scope, error) {
	m := r.machines
	if err := r.systems.evaluationFailure(slices.Concat(m.awaiting(), tfhosts.SortedNames(m.deferred))); err != nil {
		if len(r.report.Begun) > 0 {
			err = tfhosts.WithExit(tfhosts.ExitFailed, "the machines have changed, but no node was deployed; fix the configuration, then apply again",
				evaluationError(r.nodes, r.systems.unevaluated))
		}
		return scope, err
	}
	covered, _ := scope.Nodes(tfhosts.SortedNames(r.nodes))
	var ready []string
	for _, name := range covered {
		v, isDeferred := m.whyDeferred(name, r.systems.unevaluated[name])
		if !isDeferred {
			ready = append(ready, name)
			continue
		}
		m.deferred[name] = v
		r.report.AddNode(v)
		r.Events.Send(tfhosts.Event{Kind: tfhosts.EventVerdict, Node: name, Verdict: &v, Message: v.Sentence})
	}
	if len(m.deferred) == 0 && m.failure == nil {
		return scope, nil
	}
	return scope.With(fleet.Selection{Nodes: ready}), nil
}

// withoutMissing returns a scope and its due changes without the hosts that cannot be set up after the stage of machines.
func (o *rollout) withoutMissing(ctx context.Context, scope fleet.Scope, due []proposal.Change) (fleet.Scope, []proposal.Change, error) {
	m, p := o.machines, o.approved
	if scope.HasUserLimits() && (len(m.deferred) > 0 || m.failure != nil) { // only the plan knows which nodes they cover
		scope = scope.With(fleet.Selection{Nodes: p.Plan.Covers})
	}
	ready, err := o.withoutDeferred(scope)
	if err == nil {
		err = checkServerReady(o.graph, m.deferred)
	}
	if err != nil || len(m.deferred) == 0 && m.failure == nil {
		return scope, due, err
	}
	missing := map[string]tfhosts.Verdict{} // by host
	for _, c := range p.Changes {
		for _, name := range slices.Concat(c.Awaits, tfhosts.SortedNames(p.Updates)) {
			if v, isDeferred := m.deferred[name]; isDeferred && c.Kind == proposal.Step && c.IsOn(o.Setup, name) {
				missing[c.Host] = v
			}
		}
	}
	// After a failure, a plan of steps or resources would try the failed resources again.
	isReady := func(c proposal.Change) bool {
		if c.Unit == proposal.NodesUnit {
			_, isDeferred := m.deferred[c.Host]
			return !isDeferred && (m.failure == nil || slices.Contains(ready.Only.Nodes, c.Host))
		}
		_, isMissing := missing[c.Host]
		return !isMissing && m.failure == nil && c.Placeholder(m.awaiting()) == ""
	}
	for _, host := range proposal.HostsOf(proposal.Where(due, func(c proposal.Change) bool { return c.Part().HasSteps() && !isReady(c) })) {
		v, isMissing := missing[host]
		if !isMissing || p.Hosts[host].IsNode { // a node has a verdict of its own
			v = tfhosts.Verdict{Status: tfhosts.NotStarted}
		}
		o.addHostVerdict(host, v)
	}
	s := proposal.Selecting{Changes: proposal.Where(p.Changes, func(c proposal.Change) bool { return c.InGraph() && isReady(c) }), Applied: o.progress.Applied, KeepsMachines: true}
	if proposal.NeedsGraph(s.Changes) {
		if s.Graph, err = o.tofu.Graph(ctx); err != nil {
			return scope, nil, o.explain(ctx, err)
		}
	}
	isMachine := p.MachineResources(s.Graph)
	s.Changes = proposal.Where(s.Changes, func(c proposal.Change) bool { return !slices.Contains(isMachine, c.Unit) })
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
			c.Unknown, c.After.ConfigIdentity = true, set[name].ConfigIdentity
			changes[name] = c
		}
		if c.Deploys && unevaluated[name] != nil {
			delete(changes, name)
		}
	}
	return slices.SortedFunc(maps.Values(changes), func(a, b tofu.NodeChange) int { return strings.Compare(a.Name, b.Name) })
}

// checkReplacements refuses to change machines if their nodes could not be set up afterwards.
func (r *run) checkReplacements(p *proposal.Proposal) error {
	for _, name := range tfhosts.SortedNames(p.Machines) {
		c, node := p.Machines[name], r.nodes[name]
		if c.Loses != nil && r.systems.unevaluated[name] != nil { // if the file has all entries, no machine is going to repair the system
			if err := r.systems.evaluationFailure(r.machines.awaiting()); err != nil {
				return err
			}
		}
		if c.Loses != nil && r.systems.built[node.ConfigIdentity].Err != nil {
			return tfhosts.WithExit(tfhosts.ExitFailed, "fix the build, then run the same command again",
				fmt.Errorf("not replacing the machine of %q, because its system does not build; nothing was changed", name))
		}
		if c.IsNew() && node.Settings.Install != nil {
			if err := runner.FindInstaller(r.Setup.Dir, node.Settings.Install); err != nil {
				return tfhosts.WithExit(tfhosts.ExitFailed, "nothing was changed; install it, then run the same command again", fmt.Errorf("node %q: %w", name, err))
			}
		}
	}
	return nil
}
