package runner

import (
	"context"
	"slices"
	"sync"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// Answers has what hosts have reported for the plan, by connection. That is recent enough for a copy, which changes nothing that runs. An
// activation may come minutes later, so it asks again. The zero value is empty.
type Answers struct {
	states   sync.Map // of system.State
	closures sync.Map // of system.Closure
}

// stateForCopy returns what a host has answered over its current connection, or asks it.
func (r *Runner) stateForCopy(ctx context.Context, h *host.Host, want system.Wanted) (system.State, error) {
	known, _ := r.cfg.Answers.states.Load(h.Conn())
	if s, ok := known.(system.State); ok {
		return s, nil
	}
	return system.Observe(ctx, h, "observe", want.Path)
}

// runningPaths returns the closure of the system that a host runs, if the host has listed it or this machine has it. Otherwise it is empty.
func (r *Runner) runningPaths(ctx context.Context, h *host.Host, running string) map[string]bool {
	known, _ := r.cfg.Answers.closures.Load(h.Conn())
	closure, _ := known.(system.Closure)
	if closure.System != running {
		closure.Paths = nil
	}
	if closure.Paths == nil && running != "" && len(NotInStore(running)) == 0 {
		closure.Paths, _ = r.cfg.Nix.Closure(ctx, running) // without it, the host is asked about all paths
	}
	has := map[string]bool{}
	for _, p := range closure.Paths {
		has[p.Path] = true
	}
	return has
}

// without returns the paths that are not in a set.
func without(paths []nix.Path, set map[string]bool) []nix.Path {
	return slices.DeleteFunc(slices.Clone(paths), func(p nix.Path) bool { return set[p.Path] })
}
