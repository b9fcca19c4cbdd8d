package setup

import (
	"context"
	"encoding/json"
	"os"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// ThisMachine returns the host name of this machine if it runs NixOS, and "" otherwise.
func ThisMachine() string {
	if _, err := os.Stat("/etc/NIXOS"); err != nil { // switch-to-configuration has the same test
		return ""
	}
	name, _ := os.Hostname() // without a name, no node is this machine
	return name
}

// isNamedAfter reports whether a node has the name of a machine, as in nixos-rebuild and "colmena apply-local". The domain of the
// machine does not count, and neither does a prefix of the node, such as "prod.".
func isNamedAfter(node, machine string) bool {
	short, _, _ := strings.Cut(machine, ".")
	last := node[strings.LastIndexByte(node, '.')+1:]
	return machine != "" && (strings.EqualFold(node, machine) || strings.EqualFold(last, short))
}

// isHostOf reports whether this machine is the host of a node. Many machines are named "nixos" or "web", so the name is enough only
// for a node that has neither an address nor a pinned key.
func (o Options) isHostOf(ctx context.Context, name string, node tfhosts.Node) bool {
	switch {
	case !isNamedAfter(name, o.Here), node.Host == "": // the address is not known yet
		return false
	case tfhosts.IsNoAddress(node.Host) && node.HostKey == "":
		return true
	}
	return o.IsHere != nil && o.IsHere(ctx, node)
}

// whyNotLocal returns the notice about a node that has "local" and the name of this machine, but is another host.
func whyNotLocal(name string, node tfhosts.Node) string {
	if node.HostKey != "" {
		return name + " is not this machine, which does not have its host_key; if you have reinstalled it, update that key"
	}
	return name + " is not this machine, because its address does not lead to port 22 here; if it is, pin its host_key"
}

// looksLocal reports whether init sets "local" for a new node: it has the name of this machine, and nothing gives it an address. A
// node with an address keeps SSH even on its own host, because a second login guards its deploys.
func (l *loader) looksLocal(doc document, name string, from *flakeNode) bool {
	mayGetAddress := doc.Machines != "" || from.unread != nil
	if mayGetAddress || !isNamedAfter(name, l.options.Here) {
		return false
	}
	var byEnv map[string]sshEntry
	_ = json.Unmarshal([]byte(l.env.Value("SSH_NODES")), &byEnv) // Load reports an invalid value
	id := l.identity(doc, name, from, byEnv[name])
	return id.host.value == "" && id.hostKey.value == ""
}

// isLocal reports whether a node may be deployed without SSH. The setup file overrides the flake.
func isLocal(entry nodeEntry, from *flakeNode) bool {
	if entry.Local != nil {
		return *entry.Local
	}
	return from.local
}

// checkOneIsHere refuses two nodes for this machine, which would overwrite each other.
func (l *loader) checkOneIsHere(names []string) {
	if len(names) > 1 {
		l.found.add(member("$.nodes", names[1])+".local", "this machine is already the host of "+names[0], `set "local" to false for one of them`)
	}
}
