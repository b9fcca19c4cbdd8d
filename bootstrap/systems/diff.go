package systems

import (
	"cmp"
	"context"
	"maps"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// The values of tfhosts.Diff.Unavailable.
const (
	FailsToBuild = "the new system does not build"
	NotBuilt     = "the new system is not built yet"
	HostBuilds   = `build_on is "target", so the host builds the new system, during an apply or with --what-restarts`
	MissingNew   = "this machine does not have the new system"
	MissingOld   = "this machine does not have the system that the host runs"
	UnknownOld   = "the host could not be asked what it runs"
)

// Old is the system that a deploy replaces.
type Old struct {
	// Running is the store path that the host has reported. If it is "", Identity may have the config identity of the last deploy.
	Running, Identity string
}

// Diffs compares the systems of some nodes with their old ones. fromHosts returns the closures that some hosts run, by node; it is called if
// this machine lacks them. If something is missing or fails, the diff explains why.
func (s *Systems) Diffs(ctx context.Context, set nodes.Set, old map[string]Old, fromHosts func(context.Context, nodes.Set) map[string][]nix.Path) map[string]tfhosts.Diff {
	if len(set) == 0 {
		return nil
	}
	var identities []string
	for _, name := range tfhosts.SortedNames(set) {
		identities = append(identities, set[name].ConfigIdentity)
		if old[name].Running == "" {
			identities = append(identities, old[name].Identity)
		}
	}
	paths := s.Paths(ctx, identities)

	diffs := map[string]tfhosts.Diff{}
	listed := map[string]bool{}
	for name, n := range set {
		d := tfhosts.Diff{
			Old: cmp.Or(old[name].Running, paths[old[name].Identity], old[name].Identity),
			New: cmp.Or(paths[n.ConfigIdentity], n.ConfigIdentity),
		}
		diffs[name] = d
		listed[cmp.Or(old[name].Running, paths[old[name].Identity])] = true
		listed[paths[n.ConfigIdentity]] = true
	}
	maps.DeleteFunc(listed, func(path string, _ bool) bool { return path == "" || nix.IsDerivation(path) })
	closures, err := s.nix.Closures(ctx, tfhosts.SortedNames(listed))
	s.warn("plan", err)

	lacking := maps.Clone(set)
	maps.DeleteFunc(lacking, func(name string, _ nodes.Node) bool {
		return old[name].Running == "" || closures[diffs[name].Old] != nil || closures[diffs[name].New] == nil
	})
	var reported map[string][]nix.Path
	if len(lacking) > 0 {
		reported = fromHosts(ctx, lacking)
	}
	for name, d := range diffs {
		before := closures[d.Old]
		if before == nil { // what a host reports counts only for its own node
			before = reported[name]
		}
		diffs[name] = s.compare(set[name], d, before, closures[d.New])
	}
	return diffs
}

// compare completes a diff that has only its two systems. A closure is nil if it is not known.
func (s *Systems) compare(n nodes.Node, d tfhosts.Diff, before, after []nix.Path) tfhosts.Diff {
	switch {
	case s.built[n.ConfigIdentity].Err != nil:
		d.Unavailable = FailsToBuild
	case d.Old == d.New && d.New != "":
	case after == nil && n.Settings.BuildOn == "target":
		d.Unavailable = HostBuilds
	case after == nil && !s.HasTried(n.ConfigIdentity):
		d.Unavailable = NotBuilt
	case after == nil:
		d.Unavailable = MissingNew
	case d.Old == "":
		d.Unavailable = UnknownOld
	case before == nil:
		d.Unavailable = MissingOld
	default:
		complete := nix.Diff(before, after)
		complete.Old = d.Old
		complete.New = d.New
		complete.Parts = nix.ChangedParts(d.Old, d.New, before, after)
		return complete
	}
	return d
}
