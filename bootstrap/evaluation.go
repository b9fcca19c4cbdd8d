package bootstrap

import (
	"context"
	"errors"
	"maps"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/selection"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// evaluateFirst evaluates the systems for the first plan of a run. A saved plan has them: see checkSavedNodes and leaveSavedPlan.
func (r *run) evaluateFirst(ctx context.Context, scope fleet.Scope) error {
	if r.machines.IsUpdated(scope) { // before the evaluation, so that an edit during it counts
		r.sources = r.checkout.Sources(ctx, r.loaded.Setup.MachinesFile)
	}
	if r.session.UsesSavedPlan() {
		return nil
	}
	if err := r.evaluate(ctx, scope, true); err != nil || r.machines.MayChange(scope) { // the plan shows whether a machine is going to help
		return err
	}
	return r.systems.EvaluationFailure(r.nodes, r.machines.Awaiting())
}

// evaluate finds the config identities that the plans of a scope need. The other nodes keep an empty identity in the variable "nodes".
// OpenTofu does not read it, because the plans are limited with -target. With buildsEarly, changed systems begin to build at once.
func (r *run) evaluate(ctx context.Context, scope fleet.Scope, buildsEarly bool) error {
	// A step that depends on the nodes goes with any of them, and needs the login of its own.
	removesSteps := len(r.loaded.Setup.Circuits) > 0 && scope.Destroy
	mayStore := r.tofu.MayStoreNodes()
	lacksNodes := r.loaded.Setup.HasUnread() && !r.hasAllNodes
	if lacksNodes && (mayStore || removesSteps) {
		if err := r.readAllNodes(ctx, scope); err != nil {
			return err
		}
	}
	names := tfhosts.SortedNames(r.nodes)
	covered, _ := scope.Nodes(names)
	if scope.Only != nil && !mayStore {
		names = covered
	}
	for _, name := range names {
		if err := r.nodes[name].Unread(); err != nil {
			return err
		}
	}
	// The first cycle must not wait for the builds of the second, and the user's limits may leave a changed node out.
	isApply := r.req.Verb.Name == "apply" && scope.Updates()
	deploysAllChanged := isApply && r.state.Place == state.OnBackend && !scope.HasUserLimits()
	if !buildsEarly || !deploysAllChanged {
		return r.identify(ctx, names, nil)
	}
	deployed, err := r.session.StoredNodes(ctx)
	if err != nil {
		return err
	}
	build := r.systems.BeginEarlyBuilds(ctx, r.loaded.Driver.With(func(e tfhosts.Event) {
		if e.Kind != tfhosts.EventStep {
			r.env.Events.Send(e)
		}
	}))
	return r.identify(ctx, names, func(name, identity string) {
		isChanged := slices.Contains(covered, name) && deployed[name].Triggers.ConfigIdentity != identity
		isBuiltHere := r.nodes[name].Settings.BuildOn != "target"
		if isChanged && isBuiltHere && !r.loaded.Setup.MayBeOff(name, r.req.On) {
			build(identity, r.copyEarly(ctx, name, deployed[name].Triggers.ConfigIdentity))
		}
	})
}

// readAllNodes reads the settings of the nodes that the run does not select, because the user's files may use any node.
func (r *run) readAllNodes(ctx context.Context, scope fleet.Scope) error {
	if err := r.reloadSetup(ctx, true); err != nil {
		return err
	}
	r.hasAllNodes = true
	return r.gatherer().BeginSurvey(ctx, scope)
}

// identify gives some nodes their config identities. found may be nil.
func (r *run) identify(ctx context.Context, names []string, found func(node, identity string)) error {
	evaluated, err := r.systems.Evaluate(ctx, r.nodes.Only(names), found)
	maps.Copy(r.nodes, evaluated)
	return err
}

// copyEarly returns what to do with the changed system of a node as soon as it is built, before there is a plan. Nothing has been approved
// then, so only a host that runs what the state has for its node gets it. The result is nil if the user wants to be asked.
func (r *run) copyEarly(ctx context.Context, name, stored string) func(system string) {
	req, err := r.nodes[name].Request()
	question := r.survey.Question(name)
	if err != nil || question == nil || r.env.Ask != nil {
		return nil
	}
	driver := r.loaded.Driver
	return func(system string) {
		req.Built = system
		r.copies.Add(ctx, driver, req, func(ctx context.Context) bool { return question.Await(ctx).Runs(stored) })
	}
}

// selectHosts completes the selection of a run. If that needs the settings of more nodes, it reads them first.
func (r *run) selectHosts(ctx context.Context, scope fleet.Scope) (fleet.Scope, error) {
	selected, err := r.selector().SelectHosts(ctx, scope)
	if !errors.Is(err, selection.ErrNeedsAllNodes) {
		return selected, err
	}
	if err := r.readAllNodes(ctx, scope); err != nil {
		return scope, err
	}
	if err := errors.Join(r.evaluateFirst(ctx, scope), r.session.Connect(ctx)); err != nil {
		return scope, err
	}
	return r.selector().SelectHosts(ctx, scope)
}
