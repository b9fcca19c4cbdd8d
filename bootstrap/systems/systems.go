// Package systems evaluates, builds and compares the systems of nodes on this machine.
package systems

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Nix evaluates and builds systems.
type Nix interface {
	// Identities returns the config identities of nodes, which change when their systems change, or the errors of their evaluation. found
	// gets each identity as soon as it is known, and may be nil.
	Identities(ctx context.Context, set nodes.Set, found func(node, identity string)) (map[string]string, map[string]error)
	// Build builds the systems with these identities. The error is that of the whole build.
	Build(ctx context.Context, identities []string) (map[string]nix.BuildResult, error)
	// Outputs returns the store paths of systems, without building them. Unknown ones are left out.
	Outputs(ctx context.Context, identities []string) (map[string]string, error)
	// Closures lists the packages of systems. Those that are not on this machine are left out.
	Closures(ctx context.Context, systems []string) (map[string][]nix.Path, error)
	// Release removes the GC roots of store paths.
	Release(storePaths ...string) error
	// RootsBefore returns the store paths whose GC roots were all added before a time.
	RootsBefore(t time.Time) ([]string, error)
}

// Systems has the results of the evaluations and builds of one run.
type Systems struct {
	nix    Nix
	events tfhosts.Events

	unevaluated map[string]error           // by node
	built       map[string]nix.BuildResult // by config identity
	paths       map[string]string          // by config identity
	early       *earlyBuilds               // may be nil
}

// New returns the systems of a run that has not evaluated anything. events may be nil.
func New(n Nix, events tfhosts.Events) *Systems {
	return &Systems{nix: n, events: events, built: map[string]nix.BuildResult{}, paths: map[string]string{}}
}

// Use continues with another Nix, which sees the files as they are now.
func (s *Systems) Use(n Nix) {
	s.StopEarlyBuilds()
	s.nix = n
}

// warn reports an error that does not stop the run, unless it comes from an interrupt or from a missing Nix.
func (s *Systems) warn(op string, err error) {
	if !errors.Is(err, nix.ErrNotInstalled) {
		s.events.WarnOf(op, err)
	}
}

// Evaluate returns some nodes with their config identities. Those that fail keep theirs, and are in Unevaluated until the next call. It fails
// only if ctx ends.
func (s *Systems) Evaluate(ctx context.Context, set nodes.Set, found func(node, identity string)) (nodes.Set, error) {
	s.unevaluated = nil
	if len(set) == 0 {
		return set, nil
	}
	s.events.Step("identify", "reading the configuration of "+english.Plural(len(set), "node", ""))
	identities, failures := s.nix.Identities(ctx, set, found)
	if err := tfhosts.Interrupted(ctx, "before the plan"); err != nil {
		return nil, err
	}
	s.unevaluated = failures
	evaluated := maps.Clone(set)
	for name, identity := range identities {
		n := set[name]
		n.ConfigIdentity = identity
		evaluated[name] = n
	}
	return evaluated, nil
}

// Unevaluated returns the errors of the last evaluation, by node. A system may need a value that the file of the machines does not have yet.
func (s *Systems) Unevaluated() map[string]error { return s.unevaluated }

// EvaluationFailure returns the error of a run that ends because of Unevaluated, or nil. While the machines of some hosts are missing, it
// ends only for a mistake that no machine can repair.
func (s *Systems) EvaluationFailure(set nodes.Set, missing []string) error {
	failures := maps.Clone(s.unevaluated)
	if len(missing) > 0 {
		maps.DeleteFunc(failures, func(_ string, err error) bool { return !nix.IsMistakeInCode(err) })
	}
	err := JoinFailures(set, failures)
	hint := tfhosts.Say("nothing was changed; fix the configuration, then run the same command again")
	switch {
	case err == nil:
		return nil
	case nix.HintOfMachine(err) != nil:
		hint = nix.HintOfMachine(err)
	case nix.IsMissingSystem(err):
		hint = tfhosts.Say(`if you have removed the system, also remove its entry from "nodes" in tf-hosts.json; if you have renamed it, correct its nixos_conf there`)
	case len(tfhosts.ExitErrors(err)) > 0: // the error has a better hint
		hint = nil
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, err)
}

// JoinFailures returns the errors of evaluations, with the nixos_conf of each node.
func JoinFailures(set nodes.Set, failures map[string]error) error {
	return nix.JoinFailures(failures, func(name string) string { return fmt.Sprintf("%q (nixos_conf %q)", name, set[name].NixosConf) })
}

// Identity returns the config identity of one node.
func Identity(ctx context.Context, n Nix, node nodes.Node) (string, error) {
	set := nodes.Set{node.Name: node}
	identities, failures := n.Identities(ctx, set, nil)
	return identities[node.Name], JoinFailures(set, failures)
}

// defaultBuildLimit limits a build if runner.limits.build does not.
const defaultBuildLimit = 2 * time.Hour

// Build builds the systems of some nodes, all at once. It leaves out those that it has built before, and those that their hosts build. A system
// that does not build fails only its own node: see Built. limit is in seconds, and 0 is two hours.
func (s *Systems) Build(ctx context.Context, set nodes.Set, limit int) error {
	var identities []string
	for _, name := range tfhosts.SortedNames(set) {
		id := set[name].ConfigIdentity
		if !s.HasTried(id) && !slices.Contains(identities, id) && set[name].Settings.BuildOn != "target" {
			identities = append(identities, id)
		}
	}
	if len(identities) == 0 {
		return nil
	}
	duration := cmp.Or(time.Duration(limit)*time.Second, defaultBuildLimit)
	tooLong := tfhosts.WithExit(tfhosts.ExitFailed, "raise runner.limits.build, or build the systems before the apply",
		fmt.Errorf("the build did not finish within %s", duration))
	limited, cancel := context.WithTimeoutCause(ctx, duration, tooLong)
	defer cancel()

	maps.Copy(s.built, s.early.finish(limited, identities, s.events))
	var err error
	if rest := slices.DeleteFunc(identities, s.HasTried); len(rest) > 0 {
		var built map[string]nix.BuildResult
		built, err = s.nix.Build(limited, rest)
		maps.Copy(s.built, built)
	}
	if err := tfhosts.Interrupted(ctx, "during the build; nothing was changed"); err != nil {
		return err
	}
	if err != nil {
		return fmt.Errorf("building the systems: %w", err)
	}
	return nil
}

// HasTried reports whether Build has a result for the system with a config identity.
func (s *Systems) HasTried(identity string) bool {
	_, ok := s.built[identity]
	return ok
}

// Built returns that result, or the zero value.
func (s *Systems) Built(identity string) nix.BuildResult { return s.built[identity] }

// BuildFailure returns an error with the nodes whose systems do not build, or nil. It has each cause once, except those of the
// nodes that a plan has shown.
func (s *Systems) BuildFailure(set nodes.Set, shown []string) error {
	errorOf := func(name string) error { return s.built[set[name].ConfigIdentity].Err }
	failed := slices.DeleteFunc(tfhosts.SortedNames(set), func(name string) bool { return errorOf(name) == nil })
	if len(failed) == 0 {
		return nil
	}
	errs := []error{fmt.Errorf("%d of %d systems do not build: %s", len(failed), len(set), tfhosts.ListHosts(failed))}
	for _, names := range tfhosts.GroupBy(failed, func(name string) string { return tfhosts.CauseOf(name, errorOf(name).Error()) }) {
		if !slices.ContainsFunc(names, func(name string) bool { return slices.Contains(shown, name) }) {
			errs = append(errs, fmt.Errorf("%s: %w", tfhosts.SomeOf(names), errorOf(names[0])))
		}
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, nix.HintOfMachine(errorOf(failed[0])), errors.Join(errs...))
}

// Paths returns the store paths of systems by their config identities, as far as this machine knows them. It builds nothing.
func (s *Systems) Paths(ctx context.Context, identities []string) map[string]string {
	paths := map[string]string{}
	var ask []string
	for _, id := range identities {
		paths[id] = cmp.Or(s.built[id].Out, s.paths[id])
		switch {
		case paths[id] != "", id == "", slices.Contains(ask, id):
		case nix.IsStorePath(id) && !nix.IsDerivation(id):
			paths[id] = id
		default:
			ask = append(ask, id)
		}
	}
	if len(ask) > 0 {
		outputs, err := s.nix.Outputs(ctx, ask)
		s.warn("plan", err)
		maps.Copy(paths, outputs)
		maps.Copy(s.paths, outputs)
	}
	return paths
}
