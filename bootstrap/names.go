package bootstrap

import (
	"errors"
	"fmt"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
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
		if err := checkNotInCircuit(s, strings.TrimPrefix(word, "!")); err != nil {
			return nil, err
		}
	}
	if len(s.Nodes) == 0 && len(s.Circuits) > 0 {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, onlyForNodes, errors.New(err.Error()))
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
		hint = onlyForNodes
	}
	return node, tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("unknown node %q", name))
}

const onlyForNodes = "this command works only with NixOS nodes; for hosts of circuits, use plan and apply"
