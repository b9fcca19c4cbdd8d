package bootstrap

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/steps"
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
func (c *Config) planOutput() io.Writer {
	if c.Verb.Name == "plan" && !IsFlagOn(c.Args, "json", false) {
		return c.Stdout
	}
	return c.Stderr
}

func (c *Config) showPlan(plan tfhosts.Plan) error {
	plan.Group = c.Setup.Group
	return c.Display.Plan(c.planOutput(), plan)
}

// show reports what a plan with these flags changes on the nodes, as events and as a table.
func (f *fleet) show(ctx context.Context, planned *tofu.Planned, flags []string) error {
	jobs, reboots := f.jobs(planned), f.plannedReboots(planned)
	plan := tfhosts.Plan{
		Unchanged: f.unchanged(slices.Concat(planned.Nodes, jobs), flags), IfEmpty: f.describeEmpty(planned, flags),
		ChangesOthers: planned.ChangesOthers(), Others: countOthers(planned.Others, false), Actions: map[string]string{}, OnHost: map[string]string{},
	}
	for _, c := range planned.Others {
		if c.Action != "" {
			plan.Actions[c.Address], plan.OnHost[c.Address] = c.Action, c.OnHost.Summary()
		}
	}
	diffs, lost := f.diffs(ctx, f.withoutHeld(planned.Nodes)), f.lostMachines(planned)
	for _, c := range planned.Nodes {
		d := diffs[c.Name]
		switch {
		case f.held[c.Name]:
			plan.Nodes = append(plan.Nodes, tfhosts.PlannedNode{Name: c.Name, Held: true})
			continue
		case c.Deploys:
			message := cmp.Or(nix.ShortPath(d.Old), "unknown") + " -> " + cmp.Or(nix.ShortPath(d.New), "unknown")
			if c.Reason != "" {
				message += " (" + c.Reason + ")"
			}
			f.events.Send(tfhosts.Event{Kind: tfhosts.EventDiff, Node: c.Name, Op: "plan", Message: message, Diff: &d})
		case c.Leaves && lost[c.Name] != nil:
			f.events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Node: c.Name, Op: "plan", Message: "will be removed, and its machine will be destroyed"})
		case c.Leaves:
			f.events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Node: c.Name, Op: "plan", Message: "will be removed from the state; the host keeps running"})
		}
		plan.Nodes = append(plan.Nodes, tfhosts.PlannedNode{
			Name: c.Name, Leaves: c.Leaves, LosesMachine: lost[c.Name] != nil, Before: c.Before, After: c.After, Unknown: c.Unknown, Diff: d,
			Unbuilt: d.Unavailable == notBuilt, HostBuilds: d.Unavailable == hostBuilds, BuildErr: f.built[c.After.ConfigIdentity].Err,
		})
	}
	for _, c := range jobs {
		hasKeys := len(f.keys[c.Name].describe()) > 0
		plan.Nodes = append(plan.Nodes, tfhosts.PlannedNode{Name: c.Name, OnlyKeys: hasKeys, OnlyReboot: !hasKeys})
	}
	f.showMachines(&plan)
	for i, n := range plan.Nodes {
		if plan.Nodes[i].Reboot = reboots[n.Name]; reboots[n.Name] != "" {
			f.events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Node: n.Name, Op: "plan", Message: "reboots " + reboots[n.Name]})
		}
		if c := f.installConsent(n.Name); n.Installs || !n.Leaves && f.nodes[n.Name].Settings.Install != nil && (c.Requested || c.IsRecent()) {
			plan.Nodes[i].Installs = true
			f.events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Node: n.Name, Op: "plan", Message: "erases the disks and installs NixOS, unless it is installed"})
		}
		plan.Nodes[i].Keys = f.keys[n.Name].describe()
		for _, line := range plan.Nodes[i].Keys {
			f.events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Node: n.Name, Op: "plan", Message: line})
		}
	}
	if err := f.showPlan(plan); err != nil {
		return err
	}
	return f.showRestarts(ctx, f.withoutHeld(planned.Nodes))
}

// describeEmpty returns what it means if a plan with these flags changes no resource.
func (f *fleet) describeEmpty(planned *tofu.Planned, flags []string) tfhosts.Hint {
	switch {
	case f.verb.Name == "reboot":
		return tfhosts.Say("No host needs a reboot.")
	case f.verb.Name == "destroy" && slices.ContainsFunc(flags, narrows):
		return tfhosts.Say("There is nothing to remove.")
	case f.verb.Name == "destroy":
		return tfhosts.Say("There is nothing to remove: the state is empty.")
	case slices.ContainsFunc(planned.Others, func(c tofu.Change) bool { return c.Imported }):
		return tfhosts.Say("Only the state changes. Your hosts stay as they are.")
	case slices.ContainsFunc(planned.Others, func(c tofu.Change) bool { return c.Was != "" }):
		return tfhosts.Say("Only addresses in the state change. Your hosts stay as they are.")
	case len(f.nodes) > 0:
		return tfhosts.Advise("No node has changed since the last apply. To look at the hosts", tfhosts.Cmd("status"))
	}
	return tfhosts.Say("No resource has changed since the last apply.") // an output may have changed
}

// unchanged returns the nodes that a plan with these flags does not change. It returns none if the flags
// limit the plan to something else than nodes.
func (f *fleet) unchanged(changes []tofu.NodeChange, flags []string) []string {
	var targets []string
	for _, flag := range flags {
		address, ok := strings.CutPrefix(flag, "-target=")
		switch {
		case ok:
			targets = append(targets, tfhosts.NodeOf(address))
		case narrows(flag) && !slices.Contains(flags, noNode): // the file of a limit has no nodes
			return nil
		}
	}
	return slices.DeleteFunc(tfhosts.SortedNames(f.nodes), func(name string) bool {
		return targets != nil && !slices.Contains(targets, name) ||
			slices.ContainsFunc(changes, func(c tofu.NodeChange) bool { return c.Name == name })
	})
}

// isStep reports whether a change is about a step or a handler.
func isStep(c tofu.Change) bool { return strings.HasPrefix(c.Resource, steps.ResourcePrefix) }

// countOthers describes the planned changes of resources that are not nodes, as in "2 to create, 1 to
// update", or after the apply "2 created, 1 updated".
func countOthers(others []tofu.Change, applied bool) string {
	counts := map[string]int{}
	for _, c := range others {
		if !isStep(c) {
			counts[c.Action]++
		}
	}
	var parts []string
	for _, w := range []struct{ action, planned, applied string }{
		{"create", "to create", "created"},
		{"update", "to update", "updated"},
		{"replace", "to replace", "replaced"},
		{"delete", "to delete", "deleted"},
		{"forget", "to remove from the state", "removed from the state"},
	} {
		word := w.planned
		if applied {
			word = w.applied
		}
		if n := counts[w.action]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, word))
		}
	}
	return strings.Join(parts, ", ")
}
