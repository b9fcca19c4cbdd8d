// Package preview describes a proposal for the person who approves it: the table of its nodes, the order of its stages, and what its new steps
// find on their hosts. It changes nothing.
package preview

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machinefile"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
	"fediversity.eu/tf-hosts/runner/system"
)

// View has what the description of a proposal needs besides that proposal.
type View struct {
	Verb           string
	HasHealthCheck bool
	Setup          *tfhosts.Setup
	Nodes          nodes.Set
	// Skipped are the hosts that the run leaves out, because they do not answer.
	Skipped  []string
	Systems  *systems.Systems
	Machines *machinefile.File
	// Closures returns the closures that some hosts run, by node.
	Closures func(context.Context, nodes.Set) map[string][]nix.Path
	// Steps is nil if the run has no steps.
	Steps  *provider.Previews
	Events tfhosts.Events
}

// Table returns the table of a proposal, and sends its rows as events.
func (v View) Table(ctx context.Context, p *proposal.Proposal) tfhosts.Plan {
	plan := tfhosts.Plan{
		Group: v.Setup.Group, Nodes: v.rowsOfSystems(ctx, p), IfEmpty: v.describeEmpty(p),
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
	for _, name := range v.Skipped {
		if p.Decisions[name].Pending != "" {
			plan.Nodes = append(plan.Nodes, tfhosts.PlannedNode{Name: name, Skipped: true})
		}
	}
	plan.Nodes = v.withMachines(plan.Nodes, p)
	slices.SortFunc(plan.Nodes, func(a, b tfhosts.PlannedNode) int { return tfhosts.CompareNatural(a.Name, b.Name) })
	covered, _ := p.Scope.Nodes(tfhosts.SortedNames(v.Nodes))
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
			v.Events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Node: n.Name, Op: "plan", Message: message})
		}
		n.Local = v.Nodes[n.Name].Settings.Local
		if n.Local {
			tell("is this machine")
		}
		n.Reboot = reboots[n.Name]
		if n.Reboot != "" {
			tell("reboots " + n.Reboot)
		}
		consent := v.Machines.InstallConsent(n.Name)
		hasInstaller := !n.Leaves && v.Nodes[n.Name].Settings.Install != nil
		mayErase := consent.Requested || consent.IsRecent()
		if hasInstaller && mayErase {
			n.Installs = true
		}
		if n.Installs {
			tell("erases the disks and installs NixOS, unless it is installed")
		}
		if !n.Installs || p.Decisions[n.Name].Answered { // otherwise, the user who would compare them does not exist yet
			n.Keys = keys[n.Name]
		}
		for _, line := range n.Keys {
			tell(line)
		}
	}
	return plan
}

// rowsOfSystems returns a row for each node whose resource changes.
func (v View) rowsOfSystems(ctx context.Context, p *proposal.Proposal) (rows []tfhosts.PlannedNode) {
	old := map[string]systems.Old{}
	for _, c := range p.Plan.Nodes {
		was := systems.Old{Running: p.Decisions[c.Name].Running}
		if c.Reason != "tainted" {
			was.Identity = c.Before.ConfigIdentity
		}
		old[c.Name] = was
	}
	diffs := v.Systems.Diffs(ctx, v.Nodes.Only(p.Deployed()), old, v.Closures)
	lost := machines.Lost(v.Setup, p.Plan)
	for _, c := range p.Plan.Nodes {
		d := diffs[c.Name]
		d.Reason = cmp.Or(p.Decisions[c.Name].Again, c.Reason)
		event := tfhosts.Event{Kind: tfhosts.EventNotice, Node: c.Name, Op: "plan"}
		switch {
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
			v.Events.Send(event)
		}
		rows = append(rows, tfhosts.PlannedNode{
			Name: c.Name, Leaves: c.Leaves, LosesMachine: lost[c.Name] != nil, Before: c.Before, After: c.After, Unknown: c.Unknown, Diff: d,
			Unbuilt: d.Unavailable == systems.NotBuilt, BuildErr: v.Systems.Built(c.After.ConfigIdentity).Err,
		})
	}
	return rows
}

// withMachines adds the machines to the rows of a table, and the nodes that wait for them.
func (v View) withMachines(rows []tfhosts.PlannedNode, p *proposal.Proposal) []tfhosts.PlannedNode {
	waiting := tfhosts.SortedNames(p.Machines)
	if v.Verb == "plan" || len(waiting) > 0 {
		waiting = append(waiting, tfhosts.SortedNames(v.Systems.Unevaluated())...)
	}
	for _, name := range waiting {
		m := p.Machines[name]
		i := slices.IndexFunc(rows, func(n tfhosts.PlannedNode) bool { return n.Name == name })
		if i < 0 {
			isLost := m.Action == machines.Removed && m.Loses != nil
			i = len(rows)
			rows = append(rows, tfhosts.PlannedNode{Name: name, AfterMachines: !isLost, Leaves: isLost, LosesMachine: isLost})
		} else if rows[i].OnlyKeys && (v.Systems.Unevaluated()[name] != nil || m.Action == machines.Created) {
			rows[i].AfterMachines = true
			rows[i].OnlyKeys = false
		}
		if m.Action != "" {
			rows[i].Machine = m.String()
			rows[i].Installs = (m.IsNew() || m.IsOurs) && v.Nodes[name].Settings.Install != nil
		}
	}
	return rows
}

// describeEmpty returns what it means if a proposal changes no resource.
func (v View) describeEmpty(p *proposal.Proposal) tfhosts.Hint {
	switch {
	case v.Verb == "reboot":
		return tfhosts.Say("There is no node to reboot.")
	case v.Verb == "destroy" && p.Scope.IsLimited():
		return tfhosts.Say("There is nothing to remove.")
	case v.Verb == "destroy":
		return tfhosts.Say("There is nothing to remove: the state is empty.")
	case slices.ContainsFunc(p.Plan.Others, func(c tofu.Change) bool { return c.Imported }):
		return tfhosts.Say("Only the state changes. Your hosts stay as they are.")
	case slices.ContainsFunc(p.Plan.Others, func(c tofu.Change) bool { return c.Was != "" }):
		return tfhosts.Say("Only addresses in the state change. Your hosts stay as they are.")
	case len(v.Machines.Deferred) > 0:
		return tfhosts.Say("Nothing else has changed, but these hosts wait for their machines: " + proposal.List(tfhosts.SortedNames(v.Machines.Deferred)))
	case len(v.Nodes) > 0:
		return tfhosts.Advise("No node has changed since the last apply. To look at the hosts", tfhosts.Cmd("status"))
	}
	return tfhosts.Say("No resource has changed since the last apply.") // an output may have changed
}

// WarnOfInhibitors names the nodes whose built systems NixOS is going to refuse, because the settings allow no reboot.
func (v View) WarnOfInhibitors(p *proposal.Proposal) {
	for _, name := range p.Deployed() {
		settings := v.Nodes[name].Settings
		built := v.Systems.Built(v.Nodes[name].ConfigIdentity).Out
		reboots := p.Decisions[name].Reboot != "" && !settings.Local
		waitsForBoot := settings.Goal == system.Boot || settings.OnInhibitor == system.Boot
		if built == "" || reboots || waitsForBoot {
			continue
		}
		next, _ := os.ReadFile(filepath.Join(built, system.InhibitorsFile)) // older systems have none
		if changed := system.ChangedInhibitors(p.Decisions[name].Inhibitors, string(next)); len(changed) > 0 {
			v.Events.WarnAbout(name, "NixOS will refuse to switch without a reboot, because of: "+strings.Join(changed, ", "), tfhosts.Say(runner.AllowReboot(settings)))
		}
	}
}

// stagesShown limits the stages that the order names.
const stagesShown = 10

// ShowOrder prints the order of waves and batches, and the hosts on which all steps run again.
func (v View) ShowOrder(p *proposal.Proposal, stages []schedule.Stage) {
	if again := p.RepeatedSteps(v.Setup); len(again) > 0 {
		v.Events.Notice("all steps run again on the new machine of " + proposal.List(proposal.HostsOf(again)))
	}
	if p.WritesFirst() {
		v.Events.Notice("your resources go first; if they change a file that a system, a key or a step reads, more changes may follow")
	}
	if deployed := p.Deployed(); v.HasHealthCheck && len(deployed) > 0 {
		v.Events.Send(tfhosts.Event{
			Kind: tfhosts.EventWarning, Op: "health", Message: "--health-check checks no node, so it does not cover the deploy of " + proposal.List(deployed),
			Hint: tfhosts.Say("for nodes, set health in the setup file"),
		})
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
	if len(titles) > stagesShown {
		titles = append(titles[:stagesShown-1], fmt.Sprintf("%d more stages", len(titles)-stagesShown+1))
	}
	order := "order: " + strings.Join(titles, ", then ")
	hasCanaries := slices.ContainsFunc(stages, func(st schedule.Stage) bool { return st.IsCanary })
	if hasCanaries && slices.ContainsFunc(p.Rows, func(n tfhosts.PlannedNode) bool { return n.Unbuilt }) {
		order += "; after the build, other nodes may be better canaries"
	}
	v.Events.Notice(order)
	unchecked := slices.DeleteFunc(proposal.HostsOf(proposal.Where(p.Changes, proposal.Change.RunsHandler)), func(name string) bool {
		return slices.ContainsFunc(p.Hosts[name].Steps, fleet.IsWait)
	})
	if len(unchecked) > 0 && !v.HasHealthCheck && stages[len(stages)-1].ChecksHealth {
		v.Events.Send(tfhosts.Event{
			Kind: tfhosts.EventWarning, Op: "health", Message: "nothing checks that the services are ready after their handlers on " + proposal.List(unchecked),
			Hint: tfhosts.Say("add a wait_for step to the circuit, or use --health-check"),
		})
	}
}
