package bootstrap

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// SelectNodes returns the selected nodes of a setup, as tfhosts.Select does. If a selector is the name of a host of a
// circuit, the error explains that it is not a node.
func SelectNodes(s *tfhosts.Setup, patterns []string) ([]string, error) {
	names, err := tfhosts.Select(s.Nodes, patterns)
	if err == nil {
		return names, nil
	}
	for _, word := range tfhosts.Selectors(patterns) {
		if err := CheckNotInCircuit(s, strings.TrimPrefix(word, "!")); err != nil {
			return nil, err
		}
	}
	return nil, err
}

// CheckNotInCircuit returns an error if name is a host of a circuit and not a node.
func CheckNotInCircuit(s *tfhosts.Setup, name string) error {
	if _, ok := s.Nodes[name]; ok || len(s.Circuits) == 0 {
		return nil
	}
	sources, err := circuit.Read(s.Circuits...)
	if err != nil {
		return nil // the caller reports that there is no such node
	}
	program, err := circuit.Parse(sources, steps.CircuitModules())
	if err != nil {
		return nil
	}
	for _, c := range program.Circuits {
		if slices.ContainsFunc(c.HostKeys, func(k circuit.HostKey) bool { return k.Key == name }) {
			return tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("%q is a host of the circuit %q; this command works only with nodes", name, c.Name))
		}
	}
	return nil
}

// NodeNamed returns a node of the setup. The hint of its error has the most similar name, or all names.
func NodeNamed(s *tfhosts.Setup, name string) (nodes.Node, error) {
	node, ok := nodes.Of(s)[name]
	if ok {
		return node, nil
	}
	if err := CheckNotInCircuit(s, name); err != nil {
		return node, err
	}
	return node, tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.SuggestOrList(name, "node", tfhosts.SortedNames(s.Nodes)),
		fmt.Errorf("unknown node %q", name))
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
		on, err := SelectNodes(s.Setup, s.On)
		if err != nil {
			return false, err
		}
		s.selected = slices.DeleteFunc(s.selected, func(name string) bool { return !slices.Contains(on, name) })
	}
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
		s.selected = slices.DeleteFunc(s.selected, func(name string) bool {
			last, tried := record.Nodes[name] // the state does not show failures of keys, or that all builds failed
			return !stored[name].Tainted && (!tried || !last.Failed())
		})
	}
	if len(s.selected) == 0 {
		s.Events.Notice("no node failed in its last deploy: nothing to do")
		return false, nil
	}
	for _, flag := range s.args.flags {
		if node, replaces := replacedBy(flag); replaces && flag == "-replace="+node && s.Setup.MachinesFile != "" {
			return false, tfhosts.WithExit(tfhosts.ExitUsage, "run it without --on", fmt.Errorf("a selection of nodes never changes a machine, so it cannot replace %s", node))
		}
	}
	if len(s.selected) < all || s.Setup.MachinesFile != "" { // a selection never changes a machine
		s.args.flags = append(s.args.flags, targets(s.selected)...)
	}
	return true, nil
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
