package bootstrap

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// planAndCheck is the verb plan.
func (r *run) planAndCheck(ctx context.Context, scope fleet.Scope, unevaluated error) error {
	err := r.applyWithFiles(ctx, scope, unevaluated)
	isPlanned := err == nil || tfhosts.ExitCodeOf(err) == tfhosts.ExitChanges
	if !isPlanned || !r.req.buildsSystems() || !scope.Updates() {
		return err
	}
	if unevaluated != nil { // --build promises that the systems build
		return unevaluated
	}
	return cmp.Or(r.checkSystems(ctx, scope), err)
}

// checkSystems ends a plan with --build. It also builds the changed systems of the nodes that the plan has skipped, fails if one does not
// build, and warns about each that it cannot check.
func (r *run) checkSystems(ctx context.Context, scope fleet.Scope) error {
	covered, _ := scope.Nodes(tfhosts.SortedNames(r.nodes))
	decisions, err := r.gatherer().Decide(ctx, r.nodes.Only(covered), gather.OnlyLooks)
	if err != nil {
		return err
	}
	notChecked := func(node, why string) {
		r.env.Events.Send(tfhosts.Event{Kind: tfhosts.EventWarning, Node: node, Op: "build", Message: "its system was not built: " + why})
	}
	checked := nodes.Set{}
	var shown []string
	for _, name := range tfhosts.SortedNames(r.nodes) {
		node := r.nodes[name]
		unevaluated := cmp.Or(r.loaded.Setup.Nodes[name].Deferred, r.systems.Unevaluated()[name])
		switch d, isCovered := decisions[name]; {
		case r.systems.HasTried(node.ConfigIdentity):
			checked[name] = node
			if !slices.Contains(r.report.Skipped, name) {
				shown = append(shown, name)
			}
		case !isCovered:
		case unevaluated != nil:
			notChecked(name, "it does not evaluate before the machines exist: "+unevaluated.Error())
		case d.Pending == "":
		case node.Settings.BuildOn != "target":
			checked[name] = node
		case !r.req.WhatRestarts || slices.Contains(r.report.Skipped, name):
			notChecked(name, `build_on is "target"`)
		}
	}
	if err := r.systems.Build(ctx, checked, r.loaded.Setup.Runner.Limits.Build); err != nil {
		return err
	}
	for _, name := range tfhosts.SortedNames(checked) {
		isLaptop := r.loaded.Setup.MayBeOff(name, r.req.On) // its owner may deploy it from another machine
		if isLaptop && nix.NeedsOtherPlatform(r.systems.Built(r.nodes[name].ConfigIdentity).Err) {
			notChecked(name, "this machine cannot build for its platform")
			delete(checked, name)
		}
	}
	return r.systems.BuildFailure(checked, shown)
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
