package systems

import (
	"context"
	"maps"
	"slices"
	"sync"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// earlyBuilds builds changed systems while others are evaluated and while OpenTofu plans. It runs one Nix at a time, so
// that the limit of --max-jobs holds.
type earlyBuilds struct {
	cancel  context.CancelFunc
	working sync.WaitGroup

	mu               sync.Mutex
	waiting, running []string
	built            map[string]nix.BuildResult
	then             map[string][]func(system string)
}

// BeginEarlyBuilds returns a function that builds a system in the background, until Build or StopEarlyBuilds. Its argument then gets the
// system if that succeeds; it may be nil, and must not wait. builder should report no steps, because the run is still at another one.
func (s *Systems) BeginEarlyBuilds(ctx context.Context, builder Nix) (add func(identity string, then func(system string))) {
	s.StopEarlyBuilds()
	ctx, cancel := context.WithCancel(ctx)
	b := &earlyBuilds{cancel: cancel, built: map[string]nix.BuildResult{}, then: map[string][]func(string){}}
	s.early = b
	return func(identity string, then func(string)) {
		if _, isBuilt := s.built[identity]; isBuilt {
			return
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		if then != nil {
			b.then[identity] = append(b.then[identity], then)
		}
		if b.running != nil {
			b.waiting = append(b.waiting, identity)
			return
		}
		first := []string{identity}
		b.running = first
		b.working.Go(func() { b.work(ctx, builder, first) })
	}
}

// work builds until nothing is waiting.
func (b *earlyBuilds) work(ctx context.Context, builder Nix, identities []string) {
	for identities != nil {
		built, _ := buildPresent(ctx, builder, identities) // Systems.Build tries again, and reports the error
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
		b.running = slices.DeleteFunc(b.waiting, func(id string) bool { _, done := b.built[id]; return done })
		b.waiting = nil
		if len(b.running) == 0 || ctx.Err() != nil {
			b.running = nil
		}
		identities = b.running
		b.mu.Unlock()
	}
}

// buildPresent builds systems, except those whose derivations are not in the store yet. Determinate Nix writes derivations in the
// background, so they can be missing until its evaluation ends.
func buildPresent(ctx context.Context, builder Nix, identities []string) (map[string]nix.BuildResult, error) {
	outputs, err := builder.Outputs(ctx, identities)
	if err != nil {
		return nil, err
	}
	isLate := func(id string) bool { return nix.IsDerivation(id) && outputs[id] == "" }
	return builder.Build(ctx, slices.DeleteFunc(slices.Clone(identities), isLate))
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

// StopEarlyBuilds ends the early builds, and removes the GC roots of systems that no plan has used.
func (s *Systems) StopEarlyBuilds() {
	if s.early == nil {
		return
	}
	s.early.cancel()
	s.early.working.Wait()
	var unused []string
	for _, result := range s.early.built {
		unused = append(unused, result.Out)
	}
	s.early = nil
	if len(unused) > 0 {
		s.warn("roots", s.nix.Release(unused...))
	}
}
