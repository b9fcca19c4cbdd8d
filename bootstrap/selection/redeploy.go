package selection

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// WithRedeploys returns a scope that also replaces its nodes of --install, --redeploy and --install-bootloader, and those that were
// rolled back or have not recovered from a failure. OpenTofu would see no change in them.
func (s Selector) WithRedeploys(ctx context.Context, scope fleet.Scope) (fleet.Scope, error) {
	for _, name := range s.Request.Install {
		if _, inGraph := s.Nodes[name]; !inGraph && s.Setup.InGraph(name) {
			return scope, tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("--install: DEPLOYMENT turns off %q", name))
		}
	}
	members := tfhosts.SortedNames(s.Nodes)
	if scope.Only != nil {
		members, _ = scope.Nodes(members)
	}
	again := slices.Concat(s.Request.Install, s.Request.Redeploy)
	if s.Gatherer.RedeploysDrifted(scope) {
		drifted, err := s.driftedNodes(ctx, members)
		if err != nil {
			return scope, err
		}
		again = append(again, drifted...)
	}
	var decisions map[string]decide.Decision
	if s.Request.AsksAll {
		covered, _ := scope.Nodes(members)
		var err error
		if decisions, err = s.Gatherer.Ask(ctx, covered, gather.OnlyLooks); err != nil {
			return scope, err
		}
	}
	for _, name := range members {
		if slices.Contains(again, name) || decisions[name].IsDue || s.Setup.Nodes[name].Runner.InstallBootloader {
			scope = scope.Replacing(tfhosts.NodeAddress(name))
		}
	}
	return scope, nil
}

// driftedNodes returns the nodes that are deployed again because their hosts have drifted.
func (s Selector) driftedNodes(ctx context.Context, names []string) ([]string, error) {
	s.Events.Step("observe", "checking the hosts for drift")
	decisions, err := s.Gatherer.Ask(ctx, names, func(string) decide.Request { return decide.Request{RedeployDrifted: true} })
	if err != nil {
		return nil, err
	}
	var drifted, fields []string
	for _, name := range names {
		if d := decisions[name]; d.Action == decide.Deploy {
			drifted = append(drifted, name)
			fields = append(fields, fmt.Sprintf("%s (%s)", name, strings.Join(d.Drift, ", ")))
		}
	}
	if len(drifted) > 0 {
		s.Events.Notice("these hosts have drifted and will be deployed again: " + strings.Join(fields, "; "))
	} else if slices.Contains(s.Request.Redeploy, gather.Drifted) {
		s.Events.Notice("no host has drifted; deploying only the planned changes")
	}
	return drifted, nil
}
