package bootstrap

import (
	"context"
	"maps"
	"slices"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// evaluateFirst evaluates the systems for the first plan of a run. A saved plan has them: see checkSavedNodes and leaveSavedPlan.
func (r *run) evaluateFirst(ctx context.Context, scope fleet.Scope) error {
	if r.machines.isUpdated(scope) { // before the evaluation, so that an edit during it counts
		r.systems.sources = hashSources(ctx, r.Config)
	}
	if r.nodesInPlan {
		return nil
	}
	if err := r.evaluate(ctx, scope, true); err != nil || r.machines.mayChange(scope) { // the plan shows whether a machine is going to help
		return err
	}
	return r.systems.evaluationFailure(r.machines.awaiting())
}

// evaluate finds the config identities that the plans of a scope need. The other nodes keep an empty identity in the variable "nodes".
// OpenTofu does not read it, because the plans are limited with -target. With buildsEarly, changed systems begin to build at once.
func (r *run) evaluate(ctx context.Context, scope fleet.Scope, buildsEarly bool) error {
	// A step that depends on the nodes goes with any of them, and needs the login of its own.
	removesSteps, mayStore := len(r.Setup.Circuits) > 0 && scope.Destroy, r.tofu.MayStoreNodes()
	if (mayStore || removesSteps) && r.Setup.HasUnread() && !r.systems.hasAllNodes {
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
	clear(r.systems.unevaluated)
	// The first cycle must not wait for the builds of the second, and the user's limits may leave a changed node out.
	isApply := r.Verb.Name == "apply" && scope.Updates()
	if !buildsEarly || !isApply || r.state.Place != state.OnBackend || scope.HasUserLimits() {
		return r.systems.identify(ctx, names, nil)
	}
	deployed, err := r.storedNodes(ctx)
	if err != nil {
		return err
	}
	r.systems.stopEarlyBuilds()
	r.systems.early = newEarlyBuilds(ctx, r.Hosts, r.Events)
	return r.systems.identify(ctx, names, func(name, identity string) {
		_, isBuilt := r.systems.built[identity]
		isChanged := slices.Contains(covered, name) && deployed[name].Triggers.ConfigIdentity != identity
		isBuiltHere := r.nodes[name].Settings.BuildOn != "target"
		if isChanged && !isBuilt && isBuiltHere && !r.mayBeOff(name) {
			r.systems.early.add(identity, r.copyEarly(ctx, name, deployed[name].Triggers.ConfigIdentity))
		}
	})
}

// readAllNodes reads the settings of the nodes that the run does not select, because the user's files may use any node.
func (r *run) readAllNodes(ctx context.Context, scope fleet.Scope) error {
	if err := r.reloadSetup(ctx, true); err != nil {
		return err
	}
	r.systems.hasAllNodes = true
	return r.survey.begin(ctx, scope)
}

// earlyBuilds builds changed systems while others are evaluated and while OpenTofu plans. It runs one Nix at a time, so
// that the limit of --max-jobs holds.
type earlyBuilds struct {
	// add asks for a build. then gets the system if that succeeds. It may be nil, and must not wait.
	add     func(identity string, then func(system string))
	cancel  context.CancelFunc
	working sync.WaitGroup

	mu               sync.Mutex
	waiting, running []string
	built            map[string]nix.BuildResult
	then             map[string][]func(system string)
}

func newEarlyBuilds(ctx context.Context, hosts Hosts, events tfhosts.Events) *earlyBuilds {
	hosts = hosts.With(func(e tfhosts.Event) {
		if e.Kind != tfhosts.EventStep { // the run is still at another step
			events.Send(e)
		}
	})
	ctx, cancel := context.WithCancel(ctx)
	b := &earlyBuilds{cancel: cancel, built: map[string]nix.BuildResult{}, then: map[string][]func(string){}}
	b.add = func(identity string, then func(string)) {
		b.mu.Lock()
		defer b.mu.Unlock()
		if then != nil {
			b.then[identity] = append(b.then[identity], then)
		}
		if b.waiting = append(b.waiting, identity); b.running == nil {
			b.running, b.waiting = b.waiting, nil
			first := b.running
			b.working.Go(func() { b.work(ctx, hosts, first) })
		}
	}
	return b
}

// work builds until nothing is waiting.
func (b *earlyBuilds) work(ctx context.Context, hosts Hosts, identities []string) {
	for identities != nil {
		built, _ := hosts.Build(ctx, identities) // systems.build tries again, and reports the error
		b.mu.Lock()
		maps.Copy(b.built, built)
		for id, result := range b.built {
			for _, then := range b.then[id] {
				if result.Err == nil {
					then(result.Out)
				}
			}
			delete(b.then, id)
		}
		b.running, b.waiting = slices.DeleteFunc(b.waiting, func(id string) bool { _, done := b.built[id]; return done }), nil
		if len(b.running) == 0 || ctx.Err() != nil {
			b.running = nil
		}
		identities = b.running
		b.mu.Unlock()
	}
}

// finish starts no more builds, and returns the results for the wanted systems. It waits for the running build if that has
// one of them and ctx has not ended, and stops it otherwise. b may be nil.
func (b *earlyBuilds) finish(ctx context.Context, wanted []string, events tfhosts.Events) map[string]nix.BuildResult {
	results := map[string]nix.BuildResult{}
	if b == nil {
		return results
	}
	b.mu.Lock()
	b.waiting = nil
	needed := slices.ContainsFunc(b.running, func(id string) bool { return slices.Contains(wanted, id) })
	b.mu.Unlock()
	if needed {
		events.Step("build", "building the systems")
		defer context.AfterFunc(ctx, b.cancel)()
	} else {
		b.cancel()
	}
	b.working.Wait()
	for _, id := range wanted {
		if result, ok := b.built[id]; ok {
			results[id] = result
			delete(b.built, id)
		}
	}
	return results
}

// stopEarlyBuilds ends the early builds, and removes the GC roots of systems that no plan has used.
func (s *systems) stopEarlyBuilds() {
	if s.early == nil {
		return
	}
	s.early.cancel()
	s.early.working.Wait()
	var unused []string
	for _, result := range s.early.built {
		unused = append(unused, result.Out)
	}
	if s.early = nil; len(unused) > 0 {
		warn(s.Events, "roots", s.Hosts.Release(unused...))
	}
}
