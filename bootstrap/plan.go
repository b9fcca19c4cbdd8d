package bootstrap

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// planAndCheck is the verb plan.
func (r *run) planAndCheck(ctx context.Context, scope fleet.Scope) error {
	err := r.apply(ctx, scope)
	isPlanned := err == nil || tfhosts.ExitCodeOf(err) == tfhosts.ExitChanges
	if !isPlanned || !r.buildsSystems() || !scope.Updates() {
		return err
	}
	return cmp.Or(r.checkSystems(ctx, scope), err)
}

// checkSystems ends a plan with --build. It also builds the changed systems of the nodes that the plan has skipped, fails if one does not
// build, and warns about each that it cannot check.
func (r *run) checkSystems(ctx context.Context, scope fleet.Scope) error {
	stored, err := r.storedNodes(ctx)
	if err != nil {
		return err
	}
	notChecked := func(node, why string) {
		r.Events.Send(tfhosts.Event{Kind: tfhosts.EventWarning, Node: node, Op: "build", Message: "its system was not built: " + why})
	}
	covered, _ := scope.Nodes(tfhosts.SortedNames(r.nodes))
	var changes []tofu.NodeChange
	for _, name := range tfhosts.SortedNames(r.nodes) {
		node := r.nodes[name]
		change := tofu.NodeChange{Name: name, Deploys: true, After: tfhosts.Node{ConfigIdentity: node.ConfigIdentity}}
		unevaluated := cmp.Or(r.Setup.Nodes[name].Deferred, r.systems.unevaluated[name])
		_, isBuilt := r.systems.built[node.ConfigIdentity]
		isDeployed := !stored[name].Tainted && stored[name].Triggers.ConfigIdentity == node.ConfigIdentity
		switch {
		case isBuilt:
			changes = append(changes, change)
		case !slices.Contains(covered, name):
		case unevaluated != nil:
			notChecked(name, "it does not evaluate before the machines exist: "+unevaluated.Error())
		case isDeployed, r.survey.held[name]:
		case node.Settings.BuildOn != "target":
			changes = append(changes, change)
		case !r.WhatRestarts || slices.Contains(r.report.Skipped, name):
			notChecked(name, `build_on is "target"`)
		}
	}
	err = r.systems.build(ctx, changes)
	if len(r.report.Skipped) > 0 {
		warn(r.Events, "roots", r.systems.savePlanned(changes))
	}
	if err != nil {
		return err
	}
	var checked []tofu.NodeChange
	for _, c := range changes {
		if nix.NeedsOtherPlatform(r.systems.built[c.After.ConfigIdentity].Err) && r.mayBeOff(c.Name) {
			notChecked(c.Name, "this machine cannot build for its platform") // its owner deploys it from another one
			continue
		}
		checked = append(checked, c)
	}
	return r.systems.buildFailure(checked)
}

// lacksOtherAttribute reports whether an evaluation has failed for an attribute that the entries of some awaited machines are not going to have,
// such as a mistyped package.
func lacksOtherAttribute(failures map[string]error, p *proposal.Proposal, awaited []string) bool {
	words := fmt.Sprint("id host host_key port values", awaited, p.Plan.Machines.Value, p.Plan.Machines.Unknown, p.Plan.Texts)
	for _, err := range failures {
		attribute := nix.MissingAttribute(err)
		namesMachine := slices.ContainsFunc(awaited, func(name string) bool { return strings.HasPrefix(attribute, name) })
		if attribute != "" && !namesMachine && !strings.Contains(words, attribute) {
			return true
		}
	}
	return false
}
