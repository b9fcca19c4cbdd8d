package nodes

import (
	"errors"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// JumpHosts returns the nodes of a setup that can be jump hosts, by name. It leaves out local nodes without an address,
// and the nodes of nodes_from that are not selected.
func JumpHosts(s *tfhosts.Setup) map[string]remote.Node {
	all := map[string]remote.Node{}
	for name, n := range Of(s) {
		target, err := n.Target()
		if errors.Is(err, setup.ErrNotSelected) || tfhosts.IsNoAddress(target.Host) {
			continue
		}
		target.NewMachine = s.Machines[name].ID != "" && target.HostKey == ""
		all[name] = remote.Node{Target: target, Err: err}
	}
	return all
}
