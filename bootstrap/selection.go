package bootstrap

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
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
		return tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("%q is a host of the circuit %q; this command works only with nodes", name, in))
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

// selectNodes limits the run to the nodes of --on and --on-failed. It returns false if there are none. A
// node that a submission turns off can be selected, too: it then leaves the graph.
func (s *session) selectNodes(ctx context.Context) (some bool, err error) {
	if len(s.On) == 0 && !s.OnFailed {
		return true, nil
	}
	s.selected = slices.DeleteFunc(tfhosts.SortedNames(s.Setup.Nodes), func(name string) bool { return !s.Setup.InGraph(name) })
	all := len(s.selected)
	if len(s.On) > 0 {
		on := tfhosts.Matching(s.Setup.Nodes, s.On) // checkSelection or selectHosts refuses unknown names
		s.selected = slices.DeleteFunc(s.selected, func(name string) bool { return !slices.Contains(on, name) })
	}
	mayHaveHosts := s.selectsHosts()
	if s.OnFailed {
		record, err := workdir.ReadRecord(s.dir.Path)
		if err != nil {
			return false, tfhosts.WithExit(tfhosts.ExitFailed, "run it without --on-failed: the next apply writes a new file", err)
		}
		body, err := s.readableState(ctx)
		if err != nil {
			return false, err
		}
		stored, err := state.Nodes(body)
		if err != nil {
			return false, err
		}
		mayHaveHosts = mayHaveHosts && countFailed(record.Hosts) > 0
		s.selected = slices.DeleteFunc(s.selected, func(name string) bool {
			last, tried := record.Nodes[name] // the state does not show failures of keys, or that all builds failed
			return !stored[name].Tainted && (!tried || !last.Failed())
		})
		if record.Run == "" && bytes.Contains(body, []byte(provider.Source)) {
			const unknown = "--on-failed cannot find the failed hosts of circuits, because no apply has run on this machine"
			if len(s.selected) == 0 {
				return false, tfhosts.WithExit(tfhosts.ExitUsage, "run it without --on-failed: an apply does only what is left", errors.New(unknown))
			}
			s.Events.Warn("steps", unknown+"; selecting only the failed nodes")
		}
	}
	if len(s.selected) == 0 && !mayHaveHosts {
		s.Events.Notice("no host failed in its last deploy: nothing to do")
		return false, nil
	}
	for _, flag := range s.args.flags {
		if node, replaces := replacedBy(flag); replaces && flag == "-replace="+node && s.Setup.MachinesFile != "" {
			return false, tfhosts.WithExit(tfhosts.ExitUsage, "run it without --on", fmt.Errorf("a selection of nodes never changes a machine, so it cannot replace %s", node))
		}
	}
	if len(s.selected) < all || s.Setup.MachinesFile != "" { // a selection never changes a machine
		s.args.flags = append(s.args.flags, targets(s.selected)...)
		if len(s.selected) == 0 {
			s.args.flags = append(s.args.flags, noNode)
		}
	}
	return true, nil
}

// selectsHosts reports whether a selection may cover hosts of circuits. OpenTofu cannot destroy the steps of only one host.
func (c *Config) selectsHosts() bool {
	return len(c.Setup.Circuits) > 0 && slices.Contains([]string{"apply", "plan", "refresh"}, c.Verb.Name) && !IsFlagOn(c.Args, "destroy", false)
}

// selectHosts limits the plans of the run to the hosts of circuits that --on and --on-failed select, and that --skip-unreachable does
// not leave out.
func (s *session) selectHosts(ctx context.Context) (err error) {
	isSelection := len(s.On) > 0 || s.OnFailed
	if !isSelection && !s.SkipUnreachable || !s.selectsHosts() {
		return nil
	}
	set := &hostSet{}
	if s.SkipUnreachable {
		s.Steps.SkipUnreachable()
	}
	if s.tofu.HasCircuits() || s.SkipUnreachable {
		if set, err = s.listHosts(ctx, nil); err != nil {
			return err
		}
	}
	parts, err := s.selectedParts(set)
	if err == nil && s.SkipUnreachable {
		parts, err = s.withoutUnreachable(ctx, parts)
	}
	isNarrow := slices.ContainsFunc(s.args.flags, narrows)
	if err != nil || len(set.parts) == 0 || len(parts) == len(set.parts) && !isNarrow {
		return err
	}
	nodes := s.selected
	if nodes == nil { // only dead hosts are left out
		nodes = slices.Concat(tfhosts.SortedNames(s.fleet.nodes), namesOf(set.planned.Nodes))
		others := slices.DeleteFunc(slices.Clone(set.planned.Others), isStep)
		if parts = append(parts, &part{instances: others}); len(parts) == 1 && len(others)+len(nodes) == 0 {
			return tfhosts.WithExit(tfhosts.ExitNodesFailed, "see the warnings above for the reasons, and check the network of this machine", errors.New("no host of the circuits answers"))
		}
	}
	s.listed, s.selection = set, limit{}
	if s.selection, err = s.limitTo(ctx, set, parts, "selection"); err != nil {
		return err
	}
	if i := slices.IndexFunc(set.planned.Others, func(c tofu.Change) bool { return c.Was != "" && isStep(c) && !s.selection.within[c.Address] }); i >= 0 {
		return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("first store the new names, which changes no host", tfhosts.Cmd("apply", "-refresh-only")),
			fmt.Errorf("OpenTofu cannot plan only some hosts while a moved block renames %s", set.planned.Others[i].Was))
	}
	if !isNarrow {
		s.args.flags = slices.Concat(s.args.flags, targets(nodes))
	}
	s.args.flags = slices.Concat(s.args.flags, s.selection.flags)
	return s.use(s.selection)
}

// selectedParts returns the parts of the hosts that --on and --on-failed select.
func (s *session) selectedParts(set *hostSet) (parts []*part, err error) {
	names := tfhosts.SortedNames(set.hosts)
	if len(s.On) > 0 {
		if names, err = set.selectFrom(s.Setup, s.On); err != nil {
			return nil, err
		}
	}
	if s.OnFailed {
		record, err := workdir.ReadRecord(s.dir.Path)
		if err != nil {
			return nil, err
		}
		names = slices.DeleteFunc(names, func(name string) bool { last, tried := record.Hosts[name]; return !tried || !last.Failed() })
	}
	for _, name := range names {
		h := set.hosts[name]
		if h.node != "" && s.fleet.nodes[h.node].Unread() != nil {
			return nil, ErrNeedsAllNodes
		}
		parts = append(parts, h.parts...)
	}
	return parts, nil
}

// redeployDrifted is the value of --redeploy for all nodes that have drifted.
const redeployDrifted = "drifted"

// addRedeploys adds a -replace flag for each selected node of --redeploy or --install-bootloader. Nodes that the first
// cycle of a bootstrap has just deployed are left out.
func (s *session) addRedeploys(ctx context.Context) error {
	again := slices.Clone(s.Redeploy)
	if s.Setup.Runner.RedeployDrifted && s.asksAll() {
		again = append(again, redeployDrifted)
	}
	members := slices.DeleteFunc(tfhosts.SortedNames(s.fleet.nodes), func(name string) bool {
		return s.selected != nil && !slices.Contains(s.selected, name)
	})
	if slices.Contains(again, redeployDrifted) {
		drifted, err := s.drifted(ctx, members)
		if err != nil {
			return err
		}
		again = append(again, drifted...)
	}
	done := s.fleet.allVerdicts()
	for _, name := range members {
		if _, deployed := done[name]; !deployed && (slices.Contains(again, name) || s.Setup.Nodes[name].Runner.InstallBootloader) {
			s.args.flags = append(s.args.flags, "-replace="+tfhosts.NodeAddress(name))
		}
	}
	return nil
}

// drifted returns the nodes whose hosts have drifted. It warns about hosts that it cannot look at.
func (s *session) drifted(ctx context.Context, names []string) ([]string, error) {
	s.Events.Step("observe", "checking the hosts for drift")
	s.fleet.asking.Wait()
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return s.fleet.answers[name].Status != "" }) // checkHosts warns
	body, err := s.currentState(ctx)
	if err != nil {
		return nil, err
	}
	seen, err := s.compareNodes(ctx, names, body)
	if err != nil {
		return nil, err
	}
	var drifted, fields []string
	for _, o := range seen {
		switch {
		case o.Status != "":
			s.Events.Send(tfhosts.Event{Kind: tfhosts.EventWarning, Node: o.Node, Message: tfhosts.Printable(fmt.Sprintf("cannot check for drift: %s: %s", o.Status, o.Error))})
		case len(o.Drift) > 0 && !o.Held:
			drifted = append(drifted, o.Node)
			fields = append(fields, fmt.Sprintf("%s (%s)", o.Node, strings.Join(o.Drift, ", ")))
		}
	}
	if len(drifted) == 0 {
		s.Events.Notice("no host has drifted; deploying only the planned changes")
		return nil, nil
	}
	s.Events.Notice("these hosts have drifted and will be deployed again: " + strings.Join(fields, "; "))
	return drifted, nil
}
