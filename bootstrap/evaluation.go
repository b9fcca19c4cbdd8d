package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// ErrNeedsAllNodes means that Run has done nothing, and needs a setup with the settings of all nodes.
var ErrNeedsAllNodes = errors.New("your circuits or OpenTofu files may use any node, but not all nodes were read")

// evaluate finds the config identities that the plans of this run need. The other nodes keep an empty identity in the
// variable "nodes". OpenTofu does not read it, because the plans are limited with -target.
func (s *session) evaluate(ctx context.Context) error {
	twoCycles := s.state.Place == state.NoBackend || s.state.Place == state.Unmoved
	if s.nodesInPlan = s.args.savedPlan != "" && !twoCycles && s.Verb.Name != "destroy"; s.nodesInPlan { // see checkSavedNodes and evaluateAfterAll
		return nil
	}
	if s.changesMachines() || len(s.awaiting()) > 0 {
		s.fleet.unevaluated = map[string]error{}
	}
	names := tfhosts.SortedNames(s.fleet.nodes)
	// A step that depends on the nodes goes with any of them, and needs the login of its own.
	removesSteps := len(s.Setup.Circuits) > 0 && (s.Verb.Name == "destroy" || IsFlagOn(s.args.flags, "destroy", false))
	if mayStore := s.tofu.MayStoreNodes(); (mayStore || removesSteps) && s.Setup.HasUnread() {
		return ErrNeedsAllNodes
	} else if s.selected != nil && !mayStore {
		names = slices.DeleteFunc(names, func(name string) bool {
			return !slices.Contains(s.selected, name) && (!twoCycles || s.Setup.Self == nil || name != s.Setup.Self.Node)
		})
	}
	for _, name := range names {
		if err := s.fleet.nodes[name].Unread(); err != nil {
			return err
		}
	}
	// The first cycle must not wait for the builds of the second, and other flags may leave a changed node out.
	flags := s.args.flags
	if s.Verb.Name != "apply" || twoCycles || s.selected == nil && slices.ContainsFunc(flags, narrows) ||
		IsFlagOn(flags, "destroy", false) || IsFlagOn(flags, "refresh-only", false) {
		return s.fleet.identify(ctx, names, nil)
	}
	body, err := s.readableState(ctx)
	if err != nil {
		return err
	}
	deployed, err := state.Nodes(body)
	if err != nil {
		return err
	}
	s.fleet.early = newEarlyBuilds(ctx, s.fleet.hosts, s.Events)
	return s.fleet.identify(ctx, names, func(name, identity string) {
		if s.fleet.nodes[name].Settings.BuildOn != "target" && (s.selected == nil || slices.Contains(s.selected, name)) && deployed[name].Triggers.ConfigIdentity != identity {
			s.fleet.early.add(identity)
		}
	})
}

// checkSavedNodes evaluates the nodes that a saved plan deploys, which also creates their derivations on another machine.
// It refuses the plan if one of them has changed since.
func (s *session) checkSavedNodes(ctx context.Context, changes []tofu.NodeChange) error {
	changes = slices.DeleteFunc(slices.Clone(changes), func(c tofu.NodeChange) bool { return !c.Deploys })
	var names, changed []string
	for _, c := range changes {
		if _, inSetup := s.fleet.nodes[c.Name]; inSetup {
			names = append(names, c.Name)
		}
	}
	if err := s.fleet.identify(ctx, names, nil); err != nil {
		return err
	}
	for _, c := range changes {
		now, err := s.fleet.nodes[c.Name].Entry() // it is empty if the node has left the setup
		if s.Setup.Nodes[c.Name].Unread != nil {
			return err
		}
		if !c.Unknown && !reflect.DeepEqual(now.Triggers(), c.After.Triggers()) {
			changed = append(changed, tfhosts.NodeAddress(c.Name))
		}
	}
	if len(changed) > 0 {
		return tfhosts.WithExit(tfhosts.ExitFailed,
			tfhosts.Advise("check out the commit of the plan, or make and review a new plan", tfhosts.Cmd("plan", "-out="+s.args.operands[0])),
			fmt.Errorf("the saved plan was made from another configuration: this checkout differs in %s", listResources(changed)))
	}
	return nil
}

// evaluateAfterAll prepares a new plan in place of a stale saved plan.
func (s *session) evaluateAfterAll(ctx context.Context) error {
	s.fleet.nodes, s.nodesInPlan, s.made = s.graphNodes(), false, nil
	if err := s.fleet.identify(ctx, tfhosts.SortedNames(s.fleet.nodes), nil); err != nil {
		return err
	}
	if err := s.disconnectTofu(); err != nil {
		return err
	}
	return s.connectTofu(ctx)
}

// earlyBuilds builds changed systems while others are evaluated and while OpenTofu plans. It runs one Nix at a time, so
// that the limit of --max-jobs holds.
type earlyBuilds struct {
	add     func(identity string)
	cancel  context.CancelFunc
	working sync.WaitGroup

	mu               sync.Mutex
	waiting, running []string
	built            map[string]nix.BuildResult
}

func newEarlyBuilds(ctx context.Context, hosts Hosts, events tfhosts.Events) *earlyBuilds {
	hosts = hosts.With(func(e tfhosts.Event) {
		if e.Kind != tfhosts.EventStep { // the run is still at another step
			events.Send(e)
		}
	})
	ctx, cancel := context.WithCancel(ctx)
	b := &earlyBuilds{cancel: cancel, built: map[string]nix.BuildResult{}}
	b.add = func(identity string) {
		b.mu.Lock()
		defer b.mu.Unlock()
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
		built, _ := hosts.Build(ctx, identities) // fleet.build tries again, and reports the error
		b.mu.Lock()
		maps.Copy(b.built, built)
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
func (f *fleet) stopEarlyBuilds() {
	if f.early == nil {
		return
	}
	f.early.cancel()
	f.early.working.Wait()
	var unused []string
	for _, result := range f.early.built {
		unused = append(unused, result.Out)
	}
	if len(unused) > 0 {
		f.warn("roots", f.hosts.Release(unused...))
	}
}
