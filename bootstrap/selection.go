package bootstrap

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// SelectNodes returns the selected nodes of a setup, as tfhosts.Select does. If a selector is the name of a host of a
// circuit, the error explains that it is not a node.
func SelectNodes(s *tfhosts.Setup, patterns []string) ([]string, error) {
	names, err := tfhosts.Select(s.Nodes, patterns)
	if err == nil {
		return names, nil
	}
	for _, word := range tfhosts.Selectors(patterns) {
		if err := checkNotInCircuit(s, strings.TrimPrefix(word, "!")); err != nil {
			return nil, err
		}
	}
	return nil, err
}

// checkNotInCircuit returns an error if name is a host of a circuit and not a node.
func checkNotInCircuit(s *tfhosts.Setup, name string) error {
	if _, isNode := s.Nodes[name]; isNode {
		return nil
	}
	if in, ok := WrittenHosts(s)[name]; ok {
		return tfhosts.WithExit(tfhosts.ExitUsage, "for such a host, use a reboot step to restart it, a plan to compare it, and the address of a step or of its machine to replace that",
			fmt.Errorf("%q is a host of the circuit %q; this command works only with nodes", name, in))
	}
	return nil
}

// WrittenHosts returns the hosts whose keys are written out in the circuits of the root module, each with one of its circuits. It needs
// no OpenTofu, and is only for errors and completions, so it returns none if the circuits cannot be read.
func WrittenHosts(s *tfhosts.Setup) map[string]string {
	if len(s.Circuits) == 0 {
		return nil
	}
	sources, err := circuit.Read(s.Circuits...)
	if err != nil {
		return nil
	}
	program, err := circuit.Parse(sources, steps.CircuitModules())
	if err != nil {
		return nil
	}
	hosts := map[string]string{}
	for _, c := range program.Circuits {
		for _, k := range c.HostKeys {
			hosts[k.Key] = c.Name
		}
	}
	return hosts
}

// NodeNamed returns a node of the setup. The hint of its error has the most similar name, or all names.
func NodeNamed(s *tfhosts.Setup, name string) (nodes.Node, error) {
	node, ok := nodes.Of(s)[name]
	if ok {
		return node, nil
	}
	if err := checkNotInCircuit(s, name); err != nil {
		return node, err
	}
	hint := tfhosts.SuggestOrList(name, "node", tfhosts.SortedNames(s.Nodes))
	if len(s.Nodes) == 0 && len(s.Circuits) > 0 {
		hint = "this command works only with NixOS nodes; for hosts of circuits, use plan and apply"
	}
	return node, tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("unknown node %q", name))
}

// selectNodes returns the scope of the arguments, limited to the nodes of --on and --on-failed. some is false if they select nothing. A
// node that a submission turns off can be selected, too: it then leaves the graph.
func (r *run) selectNodes(ctx context.Context) (scope fleet.Scope, some bool, err error) {
	scope = r.args.scope
	// A selection never changes a machine, so with machines even '*' is less than everything.
	selectsAll := len(r.On) == 0 || slices.Equal(tfhosts.Selectors(r.On), []string{"*"}) && r.Setup.MachinesFile == ""
	if selectsAll && !r.OnFailed {
		return withServer(r.graph, scope), true, nil
	}
	names := slices.DeleteFunc(tfhosts.SortedNames(r.Setup.Nodes), func(name string) bool { return !r.Setup.InGraph(name) })
	if len(r.On) > 0 {
		on := tfhosts.Matching(r.Setup.Nodes, r.On) // checkSelection or selectHosts refuses unknown names
		names = slices.DeleteFunc(names, func(name string) bool { return !slices.Contains(on, name) })
	}
	mayHaveHosts := r.selectsHosts(scope)
	if r.OnFailed {
		var hostsFailed bool
		if names, hostsFailed, err = failedNodes(ctx, r.graph, names); err != nil {
			return scope, false, err
		}
		mayHaveHosts = mayHaveHosts && hostsFailed
	}
	if len(names) == 0 && !mayHaveHosts {
		r.Events.Notice("no host failed in its last deploy: nothing to do")
		return scope, false, nil
	}
	for _, address := range scope.Replace {
		if tfhosts.NodeOf(address) == address && r.Setup.MachinesFile != "" {
			return scope, false, tfhosts.WithExit(tfhosts.ExitUsage, "run it without --on", fmt.Errorf("a selection of nodes never changes a machine, so it cannot replace %s", address))
		}
	}
	return withServer(r.graph, scope.With(fleet.Selection{Nodes: names})), true, nil
}

// failedNodes returns those of some nodes whose last deploy has failed, and whether that is so for a host of a circuit.
func failedNodes(ctx context.Context, g *graph, names []string) (failed []string, hostsFailed bool, err error) {
	record, err := workdir.ReadRecord(g.dir.Path)
	if err != nil {
		return nil, false, tfhosts.WithExit(tfhosts.ExitFailed, "run it without --on-failed: the next apply writes a new file", err)
	}
	body, err := g.readableState(ctx)
	if err != nil {
		return nil, false, err
	}
	stored, err := state.Nodes(body)
	if err != nil {
		return nil, false, err
	}
	failed = slices.DeleteFunc(names, func(name string) bool {
		last, tried := record.Nodes[name] // the state does not show failures of keys, or that all builds failed
		return !stored[name].Tainted && (!tried || !last.Failed())
	})
	if record.Run == "" && bytes.Contains(body, []byte(provider.Source)) {
		const unknown = "--on-failed cannot find the failed hosts of circuits, because no apply has run on this machine"
		if len(failed) == 0 {
			return nil, false, tfhosts.WithExit(tfhosts.ExitUsage, "run it without --on-failed: an apply does only what is left", errors.New(unknown))
		}
		g.Events.Warn("steps", unknown+"; selecting only the failed nodes")
	}
	return failed, schedule.CountFailed(record.Hosts) > 0, nil
}

// selectsHosts reports whether a selection may cover hosts of circuits. OpenTofu cannot destroy the steps of only one host.
func (c *Config) selectsHosts(scope fleet.Scope) bool {
	return len(c.Setup.Circuits) > 0 && slices.Contains([]string{"apply", "plan", "refresh"}, c.Verb.Name) && !scope.Destroy
}

// selectHosts adds the steps of the hosts of --on and --on-failed to a scope, and leaves out the hosts that are off and those of
// --skip-unreachable.
func (r *run) selectHosts(ctx context.Context, scope fleet.Scope) (fleet.Scope, error) {
	isSelection, skips := scope.Only != nil && (len(r.On) > 0 || r.OnFailed), r.SkipUnreachable && !scope.Destroy
	if !skips && (r.Verb.Name == "apply" || r.Verb.Name == "plan") {
		var err error
		if skips, err = r.survey.hasHostsOff(ctx, scope); err != nil {
			return scope, err
		}
	}
	if !skips && (!isSelection || !r.selectsHosts(scope)) {
		return scope, nil
	}
	listed, names, err := r.listSelected(ctx, scope, skips)
	if err != nil {
		return scope, err
	}
	if skips {
		if err := r.skipUnreachable(ctx, listed, scope, names); err != nil {
			return scope, err
		}
	}
	if !isSelection && len(r.report.Skipped) == 0 {
		return scope, nil
	}

	s := proposal.Selecting{KeepsMachines: isSelection}
	var skipped []string
	for _, c := range listed.Changes {
		_, isDeferred := r.machines.deferred[c.Host]
		switch {
		case c.Kind == proposal.Step && slices.Contains(r.report.Skipped, c.Host):
			skipped = append(skipped, c.ResourceAddress())
		case c.Kind == proposal.Step && slices.Contains(names, c.Host) && !isDeferred, c.Kind == proposal.Resource && !isSelection:
			s.Changes = append(s.Changes, c)
		}
	}
	if len(s.Changes) > 0 {
		if s.Graph, err = r.tofu.Graph(ctx); err != nil {
			return scope, r.explain(ctx, err)
		}
	}
	only := listed.Select(s)
	only.Nodes = slices.Concat(tfhosts.SortedNames(r.nodes), proposal.HostsOf(proposal.Where(listed.Changes, proposal.Change.Leaves)))
	if scope.Only != nil {
		only.Nodes = slices.Clone(scope.Only.Nodes)
	}
	only.Nodes = slices.DeleteFunc(only.Nodes, func(name string) bool { return slices.Contains(r.report.Skipped, name) })
	only.HasResources, only.Skipped = !isSelection, slices.Compact(skipped)
	if !isSelection && len(only.Nodes)+len(only.Instances) == 0 && len(r.report.Missed()) > 0 {
		return scope, tfhosts.WithExit(tfhosts.ExitNodesFailed, "see the warnings above for the reasons, and check the network of this machine", errors.New("no host answers"))
	}
	for _, c := range listed.Changes {
		if c.Kind == proposal.Step && c.Was != "" && !slices.Contains(only.Instances, c.Address) {
			return scope, tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("first store the new names, which changes no host", tfhosts.Cmd("apply", "-refresh-only")),
				fmt.Errorf("OpenTofu cannot plan only some hosts while a moved block renames %s", c.Was))
		}
	}
	return scope.With(only), nil
}

// listSelected returns all hosts with their steps, and the names of those that --on and --on-failed select. skips is set if
// some hosts may be left out.
func (r *run) listSelected(ctx context.Context, scope fleet.Scope, skips bool) (listed *proposal.Proposal, names []string, err error) {
	whole := scope
	whole.Only = nil
	listed = r.proposalOf(whole, &tofu.Planned{})
	if r.tofu.HasCircuits() || skips && (len(r.Setup.Circuits) > 0 || scope.Only == nil) {
		if listed, err = r.list(ctx, whole); err != nil {
			return nil, nil, err
		}
	}
	for i, patterns := range r.args.waves {
		if _, err := listed.Hosts.Select(patterns); err != nil && !r.Setup.HasUnread() && r.Verb.Name == "apply" {
			return nil, nil, fmt.Errorf("runner.waves[%d]: %w", i, err)
		}
	}
	names = tfhosts.SortedNames(listed.Hosts)
	if len(r.On) > 0 {
		if names, err = listed.Hosts.Select(r.On); err != nil {
			return nil, nil, err
		}
	}
	if r.OnFailed {
		record, err := workdir.ReadRecord(r.dir.Path)
		if err != nil {
			return nil, nil, err
		}
		names = slices.DeleteFunc(names, func(name string) bool { last, tried := record.Hosts[name]; return !tried || !last.Failed() })
	}
	needsNode := func(name string) bool { return len(listed.Hosts[name].Steps) > 0 && r.nodes[name].Unread() != nil }
	if !slices.ContainsFunc(names, needsNode) || r.systems.hasAllNodes {
		return listed, names, nil
	}
	if err := r.readAllNodes(ctx, scope); err != nil {
		return nil, nil, err
	}
	if err := errors.Join(r.evaluateFirst(ctx, scope), r.connect(ctx)); err != nil {
		return nil, nil, err
	}
	return r.listSelected(ctx, scope, skips)
}

// redeployDrifted is the value of --redeploy for all nodes that have drifted.
const redeployDrifted = "drifted"

// withRedeploys returns a scope that also replaces its nodes of --install, --redeploy and --install-bootloader.
func (r *run) withRedeploys(ctx context.Context, scope fleet.Scope) (fleet.Scope, error) {
	for _, name := range r.Install {
		if _, inGraph := r.nodes[name]; !inGraph && r.Setup.InGraph(name) {
			return scope, tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("--install: DEPLOYMENT turns off %q", name))
		}
	}
	members := tfhosts.SortedNames(r.nodes)
	if scope.Only != nil {
		members, _ = scope.Nodes(members)
	}
	again := slices.Concat(r.Install, r.Redeploy)
	bySetup := r.Setup.Runner.RedeployDrifted && scope.Updates() && !scope.SkipRefresh
	if bySetup || slices.Contains(r.Redeploy, redeployDrifted) {
		drifted, err := driftedNodes(ctx, r.survey, members)
		if err != nil {
			return scope, err
		}
		again = append(again, drifted...)
	}
	for _, name := range members {
		if slices.Contains(again, name) || r.Setup.Nodes[name].Runner.InstallBootloader {
			scope = scope.Replacing(tfhosts.NodeAddress(name))
		}
	}
	return scope, nil
}

// driftedNodes returns the nodes whose hosts have drifted. It warns about hosts that it cannot look at.
func driftedNodes(ctx context.Context, s *survey, names []string) ([]string, error) {
	s.Events.Step("observe", "checking the hosts for drift")
	if err := s.askHosts(ctx, names); err != nil { // with the short limits for a host that is down
		return nil, err
	}
	if s.Verb.Name == "plan" {
		for _, name := range names {
			if seen := s.answers[name]; seen.Status != "" && !s.isOff(name, seen) {
				warnAbout(s.Events, name, fmt.Sprintf("cannot check for drift: %s: %s", seen.Status, seen.Error), nil)
			}
		}
	}
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return s.answers[name].Status != "" }) // addTo warns
	body, err := s.currentState(ctx)
	if err != nil {
		return nil, err
	}
	seen, err := compareNodes(ctx, s.graph, names, body)
	if err != nil {
		return nil, err
	}
	var drifted, fields []string
	for _, o := range seen {
		switch {
		case o.Status != "":
			s.Events.Send(tfhosts.Event{Kind: tfhosts.EventWarning, Node: o.Node, Message: tfhosts.Printable(fmt.Sprintf("cannot check for drift: %s: %s", o.Status, o.Error))})
		case len(o.Drift) > 0 && !o.Held:
			drifted, s.drifted[o.Node] = append(drifted, o.Node), true
			fields = append(fields, fmt.Sprintf("%s (%s)", o.Node, strings.Join(o.Drift, ", ")))
		}
	}
	if len(drifted) > 0 {
		s.Events.Notice("these hosts have drifted and will be deployed again: " + strings.Join(fields, "; "))
	} else if slices.Contains(s.Redeploy, redeployDrifted) {
		s.Events.Notice("no host has drifted; deploying only the planned changes")
	}
	return drifted, nil
}
