package nodes

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"

	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/tfgen"
)

// ForCircuits returns the nodes in the form in which circuits use them as hosts.
func (s Set) ForCircuits() (map[string]tfgen.CircuitNode, error) {
	nodes := make(map[string]tfgen.CircuitNode, len(s))
	for name, n := range s {
		target, err := n.orPlaceholder().Target()
		if err != nil {
			return nil, err
		}
		// The plan must not depend on the OpenSSH configuration of this machine.
		settings, err := remote.Resolve(target, remote.Config{ConfigFile: "none"})
		if err != nil {
			return nil, fmt.Errorf("reading the SSH settings of %q: %w", name, err)
		}
		node := tfgen.CircuitNode{Address: target.Host, HostKey: target.HostKey, AwaitsMachine: n.awaitsMachine}
		if settings.Port != sshPort {
			node.Port = settings.Port
		}
		for _, hop := range settings.Jumps {
			node.JumpHosts = append(node.JumpHosts, jumpHost(hop))
		}
		nodes[name] = node
	}
	return nodes, nil
}

// sshPort is left out of the graph.
const sshPort = 22

// jumpHost returns a hop in the form of jump_hosts.
func jumpHost(hop remote.Hop) string {
	host := hop.Host
	switch {
	case hop.Port != 0:
		host = net.JoinHostPort(hop.Host, strconv.Itoa(hop.Port))
	case strings.Contains(hop.Host, ":"):
		host = "[" + hop.Host + "]"
	}
	if hop.User != "" {
		host = hop.User + "@" + host
	}
	return host
}

// ForSteps returns a function that finds the node at an address, so that the provider of the host
// steps can use the login and the connection of the node.
func (s Set) ForSteps(pool *remote.Pool) func(host string, port int64, jumps []string) (provider.Node, bool) {
	all := sync.OnceValue(func() map[string]tfgen.CircuitNode {
		nodes, err := s.ForCircuits()
		if err != nil {
			return nil // reading the circuits returns the same error
		}
		return nodes
	})
	return func(host string, port int64, jumps []string) (provider.Node, bool) {
		for name, n := range all() {
			if n.Address != host || cmp.Or(int64(n.Port), sshPort) != cmp.Or(port, sshPort) || !slices.Equal(n.JumpHosts, jumps) {
				continue
			}
			if n.AwaitsMachine || s[name].unread != nil { // it has a login, but must not be dialled
				return provider.Node{Target: remote.Target{Name: name, Absent: true}, Pool: pool}, true
			}
			target, err := s[name].Target()
			return provider.Node{Target: target, Pool: pool}, err == nil
		}
		return provider.Node{}, false
	}
}
