package bootstrap

import (
	"cmp"
	"context"
	"io"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Display prints the results of a run. It alone knows the output device, so a run does the same for a
// terminal as for a log.
type Display interface {
	Plan(w io.Writer, plan tfhosts.Plan) error
	Status(w io.Writer, seen tfhosts.StatusResult) error
	// Verdicts also prints the group of each node, unless group is nil.
	Verdicts(w io.Writer, all map[string]tfhosts.Verdict, group func(node string) string) error
	// Outputs prints a document in the form of "tofu output -json".
	Outputs(w io.Writer, doc []byte) error
}

// planOutput returns the writer for the description of a plan. It is the result of the verb plan, unless -json
// asks for OpenTofu's objects. For other verbs it is a message.
func (r *run) planOutput() io.Writer {
	if r.req.Verb.Name == "plan" && !IsFlagOn(r.req.Args, "json", false) {
		return r.env.Stdout
	}
	return r.env.Stderr
}

// buildsSystems reports whether the run builds the systems that it would deploy.
func (req *Request) buildsSystems() bool {
	return req.Verb.Name != "plan" || req.BuildPlan || req.WhatRestarts
}

// buildAndShow builds the systems of a proposal, and prints its table and the order of its stages. The verb plan builds only if it is
// asked to.
func (r *run) buildAndShow(ctx context.Context, p *proposal.Proposal, stages []schedule.Stage) error {
	if r.req.buildsSystems() {
		if err := r.systems.Build(ctx, r.nodes.Only(firstSystems(p, stages)), r.loaded.Setup.Runner.Limits.Build); err != nil {
			return err
		}
	}
	p.Needs = append(p.Needs, r.needsOfSystems(p)...)
	if err := r.env.Display.Plan(r.planOutput(), r.table(ctx, p)); err != nil {
		return err
	}
	if r.req.WhatRestarts {
		if err := r.env.Fault.At("plan.restarts"); err != nil {
			return err
		}
		r.copyAhead(ctx, p, p.Deployed())
		r.newDeployer(p).ShowRestarts(ctx, p.Deployed())
	}
	showOrder(r, p, stages)
	return nil
}

// firstSystems returns the nodes whose systems are built before the question. The first cycle of a bootstrap does not wait for the builds of
// the second.
func firstSystems(p *proposal.Proposal, stages []schedule.Stage) []string {
	if len(stages) < 2 || stages[1].Kind != schedule.Move {
		return p.Deployed()
	}
	return slices.DeleteFunc(p.Deployed(), func(name string) bool { return !slices.Contains(proposal.HostsOf(stages[0].Changes), name) })
}

// checkBuilds returns how many systems do not build. It ends the run if nothing else is left, or if a machine would be lost for them.
func (r *run) checkBuilds(ctx context.Context, p *proposal.Proposal, stages []schedule.Stage) (unbuilt int, _ error) {
	if err := r.checkReplacements(p); err != nil {
		return 0, err
	}
	var failed []string
	for _, name := range firstSystems(p, stages) {
		if r.systems.Built(r.nodes[name].ConfigIdentity).Err != nil {
			failed = append(failed, name)
		}
	}
	canSucceed := func(c proposal.Change) bool {
		isOfSystem := c.Deploys() || c.WithSystem
		return !isOfSystem || !slices.Contains(failed, c.Host)
	}
	for _, st := range stages {
		if st.Kind == schedule.Move {
			break
		}
		if slices.ContainsFunc(st.Changes, canSucceed) {
			return len(failed), nil
		}
	}
	for _, name := range failed { // they get their verdicts; applying the plan would only taint them
		r.newDeployer(p).System(ctx, r.nodes[name])
	}
	if len(failed) == 0 {
		return 0, nil
	}
	return len(failed), tfhosts.WithExit(tfhosts.ExitNodesFailed, "fix the errors above, then run the same command again", schedule.ErrNothingBuilds)
}

// showOrder prints the order of waves and batches, and the hosts on which all steps run again.
func showOrder(r *run, p *proposal.Proposal, stages []schedule.Stage) {
	if again := p.RepeatedSteps(r.loaded.Setup); len(again) > 0 {
		r.env.Events.Notice("all steps run again on the new machine of " + proposal.List(proposal.HostsOf(again)))
	}
	var titles []string
	for _, st := range stages {
		if st.Title != "" {
			titles = append(titles, st.String())
		}
	}
	if len(titles) == 0 {
		return
	}
	r.env.Events.Notice("order: " + strings.Join(titles, ", then "))
	unchecked := slices.DeleteFunc(proposal.HostsOf(proposal.Where(p.Changes, proposal.Change.RunsHandler)), func(name string) bool {
		return slices.ContainsFunc(p.Hosts[name].Steps, fleet.IsWait)
	})
	if len(unchecked) > 0 && r.req.HealthCheck == "" && stages[len(stages)-1].ChecksHealth {
		r.env.Events.Send(tfhosts.Event{
			Kind: tfhosts.EventWarning, Op: "health", Message: "nothing checks that the services are ready after their handlers on " + proposal.List(unchecked),
			Hint: tfhosts.Say("add a wait_for step to the circuit, or use --health-check"),
		})
	}
}

// table returns the table of a proposal, and sends its rows as events.
func (r *run) table(ctx context.Context, p *proposal.Proposal) tfhosts.Plan {
	plan := tfhosts.Plan{
		Group: r.loaded.Setup.Group, Nodes: r.rowsOfSystems(ctx, p), IfEmpty: describeEmpty(r, p),
		ChangesOthers: p.Plan.ChangesOthers(), Others: schedule.CountResources(p.Plan.Others, false), Actions: map[string]string{}, OnHost: map[string]string{},
	}
	for _, c := range p.Plan.Others {
		if c.Action != "" {
			plan.Actions[c.Address] = c.Action
			plan.OnHost[c.Address] = c.OnHost.Summary()
		}
	}
	hasRow := func(name string) bool {
		return slices.ContainsFunc(plan.Nodes, func(n tfhosts.PlannedNode) bool { return n.Name == name })
	}
	for _, c := range proposal.Where(p.Pending(), proposal.Change.IsJob) { // keys come first
		if !hasRow(c.Host) {
			plan.Nodes = append(plan.Nodes, tfhosts.PlannedNode{Name: c.Host, OnlyKeys: c.Kind == proposal.Key, OnlyReboot: c.Kind == proposal.Reboot})
		}
	}
	for _, name := range r.report.Skipped {
		if p.Decisions[name].Pending != "" {
			plan.Nodes = append(plan.Nodes, tfhosts.PlannedNode{Name: name, Skipped: true})
		}
	}
	plan.Nodes = r.withMachines(plan.Nodes, p)
	covered, _ := p.Scope.Nodes(tfhosts.SortedNames(r.nodes))
	plan.Unchanged = slices.DeleteFunc(covered, hasRow)

	reboots := map[string]string{}
	for _, c := range p.Of(proposal.Reboot) {
		reboots[c.Host] = p.Decisions[c.Host].Reboot
	}
	keys := map[string][]string{}
	for _, c := range p.Changes {
		keys[c.Host] = append(keys[c.Host], c.Lines...)
	}
	for i := range plan.Nodes {
		n := &plan.Nodes[i]
		tell := func(message string) {
			r.env.Events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Node: n.Name, Op: "plan", Message: message})
		}
		n.Local = r.nodes[n.Name].Settings.Local
		if n.Local {
			tell("is this machine")
		}
		n.Reboot = reboots[n.Name]
		if n.Reboot != "" {
			tell("reboots " + n.Reboot)
		}
		consent := r.machines.InstallConsent(n.Name)
		mayErase := !n.Leaves && r.nodes[n.Name].Settings.Install != nil && (consent.Requested || consent.IsRecent())
		n.Installs = n.Installs || mayErase
		if n.Installs {
			tell("erases the disks and installs NixOS, unless it is installed")
		}
		n.Keys = keys[n.Name]
		for _, line := range n.Keys {
			tell(line)
		}
	}
	return plan
}

// rowsOfSystems returns a row for each node whose resource changes.
func (r *run) rowsOfSystems(ctx context.Context, p *proposal.Proposal) (rows []tfhosts.PlannedNode) {
	old := map[string]systems.Old{}
	for _, c := range p.Plan.Nodes {
		was := systems.Old{Running: p.Decisions[c.Name].Running}
		if c.Reason != "tainted" {
			was.Identity = c.Before.ConfigIdentity
		}
		old[c.Name] = was
	}
	diffs := r.systems.Diffs(ctx, r.nodes.Only(p.Deployed()), old, r.survey.Closures)
	lost := machines.Lost(r.loaded.Setup, p.Plan)
	for _, c := range p.Plan.Nodes {
		d := diffs[c.Name]
		d.Reason = cmp.Or(p.Decisions[c.Name].Again, c.Reason)
		event := tfhosts.Event{Kind: tfhosts.EventNotice, Node: c.Name, Op: "plan"}
		switch {
		case p.Decisions[c.Name].Held:
			rows = append(rows, tfhosts.PlannedNode{Name: c.Name, Held: true})
			continue
		case c.Deploys:
			event.Kind = tfhosts.EventDiff
			event.Diff = &d
			event.Message = cmp.Or(tfhosts.ShortPath(d.Old), "unknown") + " -> " + cmp.Or(tfhosts.ShortPath(d.New), "unknown")
			if c.Reason != "" {
				event.Message += " (" + c.Reason + ")"
			}
		case c.Leaves && lost[c.Name] != nil:
			event.Message = "will be removed, and its machine will be destroyed"
		case c.Leaves:
			event.Message = "will be removed from the state; the host keeps running"
		}
		if event.Message != "" {
			r.env.Events.Send(event)
		}
		rows = append(rows, tfhosts.PlannedNode{
			Name: c.Name, Leaves: c.Leaves, LosesMachine: lost[c.Name] != nil, Before: c.Before, After: c.After, Unknown: c.Unknown, Diff: d,
			Unbuilt: d.Unavailable == systems.NotBuilt, BuildErr: r.systems.Built(c.After.ConfigIdentity).Err,
		})
	}
	return rows
}

// withMachines adds the machines to the rows of a table, and the nodes that wait for them.
func (r *run) withMachines(rows []tfhosts.PlannedNode, p *proposal.Proposal) []tfhosts.PlannedNode {
	waiting := tfhosts.SortedNames(p.Machines)
	if r.req.Verb.Name == "plan" || len(waiting) > 0 {
		waiting = append(waiting, tfhosts.SortedNames(r.systems.Unevaluated())...)
	}
	for _, name := range waiting {
		m := p.Machines[name]
		i := slices.IndexFunc(rows, func(n tfhosts.PlannedNode) bool { return n.Name == name })
		if i < 0 {
			isLost := m.Action == machines.Removed && m.Loses != nil
			i = len(rows)
			rows = append(rows, tfhosts.PlannedNode{Name: name, AfterMachines: !isLost, Leaves: isLost, LosesMachine: isLost})
		} else if rows[i].OnlyKeys && (r.systems.Unevaluated()[name] != nil || m.Action == machines.Created) {
			rows[i].AfterMachines = true
			rows[i].OnlyKeys = false
		}
		if m.Action != "" {
			rows[i].Machine = m.String()
			rows[i].Installs = (m.IsNew() || m.IsOurs) && r.nodes[name].Settings.Install != nil
		}
	}
	return rows
}

// describeEmpty returns what it means if a proposal changes no resource.
func describeEmpty(r *run, p *proposal.Proposal) tfhosts.Hint {
	switch {
	case r.req.Verb.Name == "reboot":
		return tfhosts.Say("There is no node to reboot.")
	case r.req.Verb.Name == "destroy" && p.Scope.IsLimited():
		return tfhosts.Say("There is nothing to remove.")
	case r.req.Verb.Name == "destroy":
		return tfhosts.Say("There is nothing to remove: the state is empty.")
	case slices.ContainsFunc(p.Plan.Others, func(c tofu.Change) bool { return c.Imported }):
		return tfhosts.Say("Only the state changes. Your hosts stay as they are.")
	case slices.ContainsFunc(p.Plan.Others, func(c tofu.Change) bool { return c.Was != "" }):
		return tfhosts.Say("Only addresses in the state change. Your hosts stay as they are.")
	case len(r.machines.Deferred) > 0:
		return tfhosts.Say("Nothing else has changed, but these hosts wait for their machines: " + proposal.List(tfhosts.SortedNames(r.machines.Deferred)))
	case len(r.nodes) > 0:
		return tfhosts.Advise("No node has changed since the last apply. To look at the hosts", tfhosts.Cmd("status"))
	}
	return tfhosts.Say("No resource has changed since the last apply.") // an output may have changed
}
