package setup

import (
	"os"
	"strings"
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
