package tfgen

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// CircuitNode is a node of the setup that is the host of a circuit. It has no user and no key, because
// these can differ between machines, and a plan must not.
type CircuitNode struct {
	Address   string
	Port      int
	HostKey   string
	JumpHosts []string
	// AwaitsMachine means that Address is a placeholder.
	AwaitsMachine bool
}

// awaitsMachine reports whether a circuit may have a host whose machine does not exist yet.
func (c *compiler) awaitsMachine(k *language.Circuit) bool {
	for name, n := range c.options.Nodes {
		if n.AwaitsMachine && (!k.Known || slices.ContainsFunc(k.HostKeys, func(h language.HostKey) bool { return h.OnNode() && (h.Node == name || h.Node == "") })) {
			return true
		}
	}
	return false
}

// missingNodes reports hosts that refer to nodes that do not exist.
func missingNodes(p *language.Program, nodes map[string]CircuitNode) (problems language.Diagnostics) {
	for _, k := range p.Circuits {
		for _, h := range k.HostKeys {
			if _, ok := nodes[h.Node]; ok || h.Node == "" {
				continue
			}
			hint := "use --setup FILE to name the setup file with this node"
			if names := tfhosts.SortedNames(nodes); len(names) > 0 {
				hint = cmp.Or(tfhosts.Suggest(h.Node, names), "nodes are: "+strings.Join(names[:min(len(names), 10)], ", "))
			}
			problems = append(problems, p.Diagnose(h.NodeRange, hint, "host %q: there is no node %q in the setup", h.Key, h.Node))
		}
	}
	return problems
}

// nodesName is the name of the local value with the nodes of the setup.
const nodesName = "conn3x_nodes"

// nodesLocal returns a file with the nodes of the setup as that local value.
func nodesLocal(nodes map[string]CircuitNode) []byte {
	var b strings.Builder
	b.WriteString("locals {\n  " + nodesName + " = {\n")
	for _, name := range tfhosts.SortedNames(nodes) {
		n := nodes[name]
		port, key, jumps := "null", "null", "null"
		if n.Port != 0 {
			port = strconv.Itoa(n.Port)
		}
		if n.HostKey != "" {
			key = quoted(n.HostKey)
		}
		if len(n.JumpHosts) > 0 {
			words := make([]string, len(n.JumpHosts))
			for i, jump := range n.JumpHosts {
				words[i] = quoted(jump)
			}
			jumps = "[" + strings.Join(words, ", ") + "]"
		}
		fmt.Fprintf(&b, "    %s = { address = %s, port = %s, host_key = %s, jump_hosts = %s }\n", quoted(name), quoted(n.Address), port, key, jumps)
	}
	b.WriteString("  }\n}\n")
	return []byte(b.String())
}

// ofNode reports whether a setting of a host comes from its node.
func ofNode(name string) bool { return name == "port" || name == "host_key" || name == "jump_hosts" }
