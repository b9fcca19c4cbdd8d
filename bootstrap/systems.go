package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// systems evaluates and builds the systems of the nodes. diff.go compares them, and gcroots.go protects them.
type systems struct {
	*graph
	// unevaluated has the failures of evaluations: a system may need a value that the file of the machines does not have yet.
	unevaluated map[string]error
	// sources is proposal.Proposal.Sources for the last evaluation.
	sources proposal.Sources
	// hasAllNodes is set after the setup was read with the settings of all nodes.
	hasAllNodes bool
	built       map[string]nix.BuildResult // by config identity
	early       *earlyBuilds               // may be nil
}

func newSystems(g *graph) *systems {
	return &systems{graph: g, unevaluated: map[string]error{}, built: map[string]nix.BuildResult{}}
}

// warn reports an error that does not stop the run. It ignores errors that come from an interrupt
// or from a missing Nix.
func warn(events tfhosts.Events, op string, err error) {
	if err != nil && !errors.Is(err, context.Canceled) && !errors.Is(err, nix.ErrNotInstalled) {
		events.Warn(op, err.Error())
	}
}

// identify finds the config identities of nodes, which OpenTofu needs for a plan. found may be nil; see Hosts. Those that
// fail are in unevaluated afterwards.
func (s *systems) identify(ctx context.Context, names []string, found func(node, identity string)) error {
	if len(names) == 0 {
		return nil
	}
	set := nodes.Set{}
	for _, name := range names {
		set[name] = s.nodes[name]
	}
	s.Events.Step("identify", "reading the configuration of "+english.Plural(len(set), "node", ""))
	identities, failures := s.Hosts.Identities(ctx, set, found)
	if err := tfhosts.Interrupted(ctx, "before the plan"); err != nil {
		return err
	}
	for name, identity := range identities {
		n := s.nodes[name]
		n.ConfigIdentity = identity
		s.nodes[name] = n
	}
	maps.Copy(s.unevaluated, failures)
	return nil
}

// evaluationFailure returns the error of a run that ends because of unevaluated, or nil. While the machines of some hosts are missing, it
// ends only for a mistake that no machine can repair.
func (s *systems) evaluationFailure(missing []string) error {
	failures := maps.Clone(s.unevaluated)
	if len(missing) > 0 {
		maps.DeleteFunc(failures, func(_ string, err error) bool { return !nix.IsMistakeInCode(err) })
	}
	err := evaluationError(s.nodes, failures)
	hint := tfhosts.Say("nothing was changed; fix the configuration, then run the same command again")
	switch {
	case err == nil:
		return nil
	case strings.Contains(err.Error(), "cannot connect to socket at"):
		hint = tfhosts.Advise("the Nix daemon does not answer on this machine", tfhosts.Shell("systemctl start nix-daemon.socket"))
	case len(tfhosts.ExitErrors(err)) > 0: // the error has a better hint
		hint = nil
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, err)
}

// evaluationError returns the errors of evaluations, with the nixos_conf of each node.
func evaluationError(set nodes.Set, failures map[string]error) error {
	return nix.JoinFailures(failures, func(name string) string { return fmt.Sprintf("%q (nixos_conf %q)", name, set[name].NixosConf) })
}

// Identity returns the config identity of one node.
func Identity(ctx context.Context, hosts Hosts, node nodes.Node) (string, error) {
	set := nodes.Set{node.Name: node}
	identities, failures := hosts.Identities(ctx, set, nil)
	return identities[node.Name], evaluationError(set, failures)
}

// buildLimit limits a build if runner.limits.build does not.
const buildLimit = 2 * time.Hour

// build builds the systems that a plan deploys, all at once, and without those that this run has
// built before. A system that does not build only fails its own node.
func (s *systems) build(ctx context.Context, changes []tofu.NodeChange) error {
	var identities []string
	for _, c := range changes {
		id := c.After.ConfigIdentity
		if _, built := s.built[id]; built || !c.Deploys || slices.Contains(identities, id) || s.nodes[c.Name].Settings.BuildOn == "target" {
			continue
		}
		identities = append(identities, id)
	}
	if len(identities) == 0 {
		return nil
	}
	limit := cmp.Or(time.Duration(s.Setup.Runner.Limits.Build)*time.Second, buildLimit)
	limited, cancel := context.WithTimeoutCause(ctx, limit, tfhosts.WithExit(tfhosts.ExitFailed, "raise runner.limits.build, or build the systems before the apply",
		fmt.Errorf("the build did not finish within %s", limit)))
	defer cancel()
	built := s.early.finish(limited, identities, s.Events)
	var err error
	if identities = slices.DeleteFunc(identities, func(id string) bool { _, done := built[id]; return done }); len(identities) > 0 {
		var rest map[string]nix.BuildResult
		rest, err = s.Hosts.Build(limited, identities)
		maps.Copy(built, rest)
	}
	if err := tfhosts.Interrupted(ctx, "during the build; nothing was changed"); err != nil {
		return err
	}
	if err != nil {
		return fmt.Errorf("building the systems: %w", err)
	}
	maps.Copy(s.built, built)
	return nil
}

// buildFailure returns an error with the nodes whose systems do not build, or nil.
func (s *systems) buildFailure(changes []tofu.NodeChange) error {
	var failed []error
	for _, c := range changes {
		if err := s.built[c.After.ConfigIdentity].Err; err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", c.Name, err))
		}
	}
	if len(failed) == 0 {
		return nil
	}
	return fmt.Errorf("%d of %d systems do not build: %w", len(failed), len(changes), errors.Join(failed...))
}
