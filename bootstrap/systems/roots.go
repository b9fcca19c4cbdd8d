package systems

import (
	"cmp"
	"context"
	"slices"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// rootLifetime is how long a GC root lasts if no apply evaluates all nodes, and so none can see that it is superseded.
const rootLifetime = 30 * 24 * time.Hour

// ReleaseRoots ends an apply that began at a time. It removes the GC roots of the systems that were deployed, and of those that no node
// wants any more. A node that has failed or is still pending keeps its system.
func (s *Systems) ReleaseRoots(ctx context.Context, all nodes.Set, verdicts map[string]tfhosts.Verdict, began time.Time) {
	var kept, unneeded []string
	supersededBefore := began
	for name, n := range all {
		v, hasVerdict := verdicts[name]
		switch {
		case n.ConfigIdentity == "":
			supersededBefore = began.Add(-rootLifetime)
		case hasVerdict && !v.IsError() && v.Status != tfhosts.Unreachable: // a host that may be off is unreachable without a failure
			unneeded = append(unneeded, n.ConfigIdentity, s.built[n.ConfigIdentity].Out)
		default:
			kept = append(kept, n.ConfigIdentity)
		}
	}
	old, err := s.nix.RootsBefore(supersededBefore)
	s.warn("roots", err)
	if slices.ContainsFunc(old, func(path string) bool { return !nix.IsDerivation(path) && !slices.Contains(unneeded, path) }) {
		s.Paths(ctx, kept) // an earlier plan may have built one of them
	}
	isNeeded := map[string]bool{"": true}
	for _, identity := range kept {
		isNeeded[identity] = true
		isNeeded[cmp.Or(s.built[identity].Out, s.paths[identity])] = true
	}
	unneeded = slices.DeleteFunc(append(unneeded, old...), func(path string) bool { return isNeeded[path] })
	if len(unneeded) > 0 {
		s.warn("roots", s.nix.Release(unneeded...))
	}
}
