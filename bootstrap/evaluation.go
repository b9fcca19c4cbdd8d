package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/selection"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// evaluateFirst evaluates the systems for the first plan of a run. A saved plan has them: see checkSavedNodes and leaveSavedPlan.
func (r *run) evaluateFirst(ctx context.Context, scope fleet.Scope) error {
	if r.machines.IsUpdated(scope) || r.req.deploys(scope) && r.tofu.MayHaveResources() { // before the evaluation, so that an edit during it counts
		r.readSources(ctx)
	}
	if r.session.UsesSavedPlan() {
		return nil
	}
	if err := r.evaluate(ctx, scope, true); err != nil || !r.req.deploys(scope) {
		return err
	}
	if r.machines.MayChange(scope) { // the plan shows whether a machine is going to help
		return nil
	}
	return r.evaluationFailure(r.machines.Awaiting())
}

// evaluationFailure is Systems.EvaluationFailure, with a hint that is still true after the first stage.
func (r *run) evaluationFailure(missing []string) error {
	err := r.systems.EvaluationFailure(r.nodes, missing)
	if err == nil || len(r.report.Begun) == 0 {
		return err
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, "your machines or resources have changed, but no node was deployed; fix the configuration, then apply again",
		systems.JoinFailures(r.nodes, r.systems.Unevaluated()))
}

// deploys reports whether the verb deploys, or plans to deploy, the nodes of a scope.
func (req *Request) deploys(scope fleet.Scope) bool {
	return (req.Verb.Name == "apply" || req.Verb.Name == "plan") && scope.Updates()
}

// checkDespiteFlake returns the error of a broken nodes_from if a proposal needs a node after all. Nodes without last good settings are missing
// in the variable "nodes", or have a placeholder, which must not reach a firewall or a DNS record.
func (r *run) checkDespiteFlake(ctx context.Context, p *proposal.Proposal) error {
	if r.loaded.Broken == nil || !p.Scope.Updates() {
		return nil
	}
	stored, err := r.session.StoredNodes(ctx)
	if err != nil {
		return err
	}
	names := tfhosts.SortedNames(r.nodes)
	lacksNodes := len(r.nodes.Only(tfhosts.SortedNames(stored))) < len(stored)
	needsNode := func(c proposal.Change) bool { return c.Kind == proposal.System || c.Placeholder(names) != "" }
	if slices.ContainsFunc(p.Pending(), needsNode) || lacksNodes && r.tofu.MayReadNodes() {
		return r.loaded.Broken
	}
	return nil
}

// deployable returns the nodes that a scope can deploy. Only a plan knows which of them a target depends on, or an exclusion leaves.
func (r *run) deployable(ctx context.Context, scope fleet.Scope) ([]string, error) {
	covered, isExact := scope.Nodes(tfhosts.SortedNames(r.nodes))
	if isExact || len(r.nodes) == 0 {
		return covered, nil
	}
	if err := r.session.Connect(ctx); err != nil {
		return nil, err
	}
	listed, err := r.session.List(ctx, scope)
	if err != nil {
		return nil, err
	}
	r.resetNodes() // the next plan gets their identities
	return listed.Plan.Covers, nil
}

// useStoredSystems gives the nodes that are not evaluated the config identities that the state has. So you can destroy, import, refresh and
// target your own resources while the flake is broken.
func (r *run) useStoredSystems(ctx context.Context, evaluated []string) error {
	if r.loaded.Broken != nil {
		r.env.Events.Warn("nodes", "using the last good addresses, if this machine has any: "+r.loaded.Broken.Error())
	}
	stored, err := r.session.StoredNodes(ctx)
	for name, n := range r.nodes {
		if !slices.Contains(evaluated, name) {
			n.ConfigIdentity = cmp.Or(n.ConfigIdentity, stored[name].Triggers.ConfigIdentity)
			r.nodes[name] = n
		}
	}
	return err
}

// evaluate finds the config identities that the plans of a scope need. The other nodes keep an empty identity in the variable "nodes".
// OpenTofu does not read it, because the plans are limited with -target. With buildsEarly, changed systems begin to build at once.
func (r *run) evaluate(ctx context.Context, scope fleet.Scope, buildsEarly bool) error {
	// A step that depends on the nodes goes with any of them, and needs the login of its own.
	removesSteps := len(r.loaded.Setup.Circuits) > 0 && scope.Destroy
	mayStore := r.tofu.MayStoreNodes()
	lacksNodes := r.loaded.Setup.HasUnread() && !r.hasAllNodes && r.loaded.Broken == nil
	if lacksNodes && (mayStore || removesSteps) {
		if err := r.readAllNodes(ctx, scope); err != nil {
			return err
		}
	}
	if r.req.Verb.Name == "drift" && r.loaded.Broken == nil { // like status, it shows which deploys are pending
		err := r.identify(ctx, tfhosts.SortedNames(r.nodes), nil)
		if failures := r.evaluationFailure(r.machines.Awaiting()); failures != nil {
			r.env.Events.Warn("identify", "cannot check whether a deploy is pending: "+failures.Error())
		}
		return errors.Join(err, r.useStoredSystems(ctx, nil))
	}
	if !r.req.deploys(scope) {
		return r.useStoredSystems(ctx, nil)
	}
	covered, err := r.deployable(ctx, scope)
	if err != nil {
		return err
	}
	names := covered
	if len(covered) > 0 && mayStore || scope.Only == nil && r.tofu.MayReadSystems() {
		names = tfhosts.SortedNames(r.nodes)
	}
	if r.loaded.Broken != nil && (len(names) > 0 || !scope.HasUserLimits()) {
		return r.loaded.Broken
	}
	if scope.HasUserLimits() {
		if err := r.useStoredSystems(ctx, names); err != nil {
			return err
		}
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
