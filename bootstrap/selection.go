package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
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
	sources, err := language.Read(s.Circuits...)
	if err != nil {
		return nil
	}
	program, err := language.Parse(sources, steps.CircuitModules())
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

const nothingFailed = "no host failed in its last deploy: nothing to do"

// selectNodes returns the scope of the arguments, limited to the nodes of --on and --on-failed. some is false if they select nothing. A
// node that a submission turns off can be selected, too: it then leaves the graph.
func (r *run) selectNodes(ctx context.Context) (scope fleet.Scope, some bool, err error) {
	scope = r.args.scope
	// A selection never changes a machine, so with machines even '*' is less than everything.
	selectsAll := len(r.req.On) == 0 || slices.Equal(tfhosts.Selectors(r.req.On), []string{"*"}) && r.loaded.Setup.MachinesFile == ""
	if selectsAll && !r.req.OnFailed {
		return withServer(r, scope), true, nil
	}
	names := r.req.selectedNodes(r.loaded.Setup)
	if r.req.OnFailed {
		decisions, err := r.askAndJudge(ctx, names, onlyLooks)
		if err != nil {
			return scope, false, err
		}
		for _, name := range names {
			if d := decisions[name]; !d.FailedLast && d.Status != "" && !r.loaded.Setup.MayBeOff(name, r.req.On) {
				r.env.Events.WarnAbout(name, d.Warning, nil)
			}
		}
		names = slices.DeleteFunc(names, func(name string) bool { return !decisions[name].FailedLast })
	}
	if len(names) == 0 && !r.req.selectsHosts(r.loaded.Setup, scope) {
		r.env.Events.Notice(nothingFailed)
		return scope, false, nil
	}
	for _, address := range scope.Replace {
		if tfhosts.NodeOf(address) == address && r.loaded.Setup.MachinesFile != "" {
			return scope, false, tfhosts.WithExit(tfhosts.ExitUsage, "run it without --on", fmt.Errorf("a selection of nodes never changes a machine, so it cannot replace %s", address))
		}
	}
	return withServer(r, scope.With(fleet.Selection{Nodes: names})), true, nil
}

// selectedNodes returns the sorted nodes of the graph that --on selects. checkSelection or selectHosts refuses unknown names.
func (req *Request) selectedNodes(s *tfhosts.Setup) []string {
	names := tfhosts.SortedNames(s.Nodes)
	if len(req.On) > 0 {
		names = tfhosts.Matching(s.Nodes, req.On)
	}
	return slices.DeleteFunc(names, func(name string) bool { return !s.InGraph(name) })
}

// failedHosts returns those of some hosts of a listing whose last apply of steps has failed. A host that cannot be asked may have failed, too.
func (r *run) failedHosts(ctx context.Context, listed *proposal.Proposal, names []string) []string {
	names = slices.DeleteFunc(names, func(name string) bool { return len(listed.Hosts[name].Steps) == 0 })
	if len(names) == 0 {
		return nil
	}
	unread := r.loaded.Steps.History.ReadAll(ctx, func(address string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return listed.Hosts[name].Address == address })
	})
	histories := r.loaded.Steps.History.All()
	return slices.DeleteFunc(names, func(name string) bool {
		address := listed.Hosts[name].Address
		return unread[address] == nil && !decide.StepsFailed(histories[address], r.req.Origin.State)
	})
}

// selectsHosts reports whether a selection may cover hosts of circuits. OpenTofu cannot destroy the steps of only one host.
func (req *Request) selectsHosts(s *tfhosts.Setup, scope fleet.Scope) bool {
	return len(s.Circuits) > 0 && slices.Contains([]string{"apply", "plan", "refresh"}, req.Verb.Name) && !scope.Destroy
}

// selectHosts adds the steps of the hosts of --on and --on-failed to a scope, and leaves out the hosts that are off and those of
// --skip-unreachable.
func (r *run) selectHosts(ctx context.Context, scope fleet.Scope) (fleet.Scope, error) {
	isSelection := scope.Only != nil && (len(r.req.On) > 0 || r.req.OnFailed)
	skips := r.req.SkipUnreachable && !scope.Destroy
	if !skips && (r.req.Verb.Name == "apply" || r.req.Verb.Name == "plan") {
		var err error
		if skips, err = r.hasHostsOff(ctx, scope); err != nil {
			return scope, err
		}
	}
	if !skips && (!isSelection || !r.req.selectsHosts(r.loaded.Setup, scope)) {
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
		_, isDeferred := r.machines.Deferred[c.Host]
		switch {
		case c.Kind == proposal.Step && slices.Contains(r.report.Skipped, c.Host):
			skipped = append(skipped, c.ResourceAddress())
		case c.Kind == proposal.Step && slices.Contains(names, c.Host) && !isDeferred, c.Kind == proposal.Resource && !isSelection:
			s.Changes = append(s.Changes, c)
		}
	}
	if len(s.Changes) > 0 {
		if s.Graph, err = r.session.Graph(ctx); err != nil {
			return scope, err
		}
	}
	only := listed.Select(s)
	only.Nodes = slices.Concat(tfhosts.SortedNames(r.nodes), proposal.HostsOf(proposal.Where(listed.Changes, proposal.Change.Leaves)))
	if scope.Only != nil {
		only.Nodes = slices.Clone(scope.Only.Nodes)
	}
	only.Nodes = slices.DeleteFunc(only.Nodes, func(name string) bool { return slices.Contains(r.report.Skipped, name) })
	if r.req.OnFailed && len(only.Nodes)+len(names)+len(r.report.Skipped) == 0 {
		r.env.Events.Notice(nothingFailed)
	}
	only.HasResources = !isSelection
	only.Skipped = slices.Compact(skipped)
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
	listed = r.session.ProposalOf(whole, &tofu.Planned{})
	if r.tofu.HasCircuits() || skips && (len(r.loaded.Setup.Circuits) > 0 || scope.Only == nil) {
		if listed, err = r.session.List(ctx, whole); err != nil {
			return nil, nil, err
		}
	}
	for i, patterns := range r.args.waves {
		if _, err := listed.Hosts.Select(patterns); err != nil && !r.loaded.Setup.HasUnread() && r.req.Verb.Name == "apply" {
			return nil, nil, fmt.Errorf("runner.waves[%d]: %w", i, err)
		}
	}
	names = tfhosts.SortedNames(listed.Hosts)
	if len(r.req.On) > 0 {
		if names, err = listed.Hosts.Select(r.req.On); err != nil {
			return nil, nil, err
		}
	}
	if r.req.OnFailed {
		names = r.failedHosts(ctx, listed, names)
	}
	needsNode := func(name string) bool { return len(listed.Hosts[name].Steps) > 0 && r.nodes[name].Unread() != nil }
	if !slices.ContainsFunc(names, needsNode) || r.hasAllNodes {
		return listed, names, nil
	}
	if err := r.readAllNodes(ctx, scope); err != nil {
		return nil, nil, err
	}
	if err := errors.Join(r.evaluateFirst(ctx, scope), r.session.Connect(ctx)); err != nil {
		return nil, nil, err
	}
	return r.listSelected(ctx, scope, skips)
}

// redeployDrifted is the value of --redeploy for all nodes that have drifted.
const redeployDrifted = "drifted"

// withRedeploys returns a scope that also replaces its nodes of --install, --redeploy and --install-bootloader.
func (r *run) withRedeploys(ctx context.Context, scope fleet.Scope) (fleet.Scope, error) {
	for _, name := range r.req.Install {
		if _, inGraph := r.nodes[name]; !inGraph && r.loaded.Setup.InGraph(name) {
			return scope, tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("--install: DEPLOYMENT turns off %q", name))
		}
	}
	members := tfhosts.SortedNames(r.nodes)
	if scope.Only != nil {
		members, _ = scope.Nodes(members)
	}
	again := slices.Concat(r.req.Install, r.req.Redeploy)
	if r.redeploysDrifted(scope) {
		drifted, err := r.driftedNodes(ctx, members)
		if err != nil {
			return scope, err
		}
		again = append(again, drifted...)
	}
	for _, name := range members {
		if slices.Contains(again, name) || r.loaded.Setup.Nodes[name].Runner.InstallBootloader {
			scope = scope.Replacing(tfhosts.NodeAddress(name))
		}
	}
	return scope, nil
}

// redeploysDrifted reports whether a flag or the setup asks to deploy the drifted nodes of a scope again.
func (r *run) redeploysDrifted(scope fleet.Scope) bool {
	bySetup := r.loaded.Setup.Runner.RedeployDrifted && scope.Updates() && !scope.SkipRefresh
	return bySetup || slices.Contains(r.req.Redeploy, redeployDrifted)
}

// driftedNodes returns the nodes that are deployed again because their hosts have drifted.
func (r *run) driftedNodes(ctx context.Context, names []string) ([]string, error) {
	r.env.Events.Step("observe", "checking the hosts for drift")
	decisions, err := r.askAndJudge(ctx, names, func(string) decide.Request { return decide.Request{RedeployDrifted: true} })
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
		r.env.Events.Notice("these hosts have drifted and will be deployed again: " + strings.Join(fields, "; "))
	} else if slices.Contains(r.req.Redeploy, redeployDrifted) {
		r.env.Events.Notice("no host has drifted; deploying only the planned changes")
	}
	return drifted, nil
}
