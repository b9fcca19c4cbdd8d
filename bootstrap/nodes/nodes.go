// Package nodes owns the addresses of nodes. Every verb gets its SSH targets here.
//
// An address comes from the setup. A plan replaces it, because an apply must deploy what was reviewed, even
// if the setup has changed since. If the plan cannot know the address, it is not known until OpenTofu
// hands the node over. The address in a state is only compared and shown: whoever can write the state
// must not choose where tf-hosts logs in.
package nodes

import (
	"cmp"
	"errors"
	"fmt"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner"
)

// ErrNotKnownYet is returned in place of an address that is not known yet.
var ErrNotKnownYet = errors.New("its address is not known yet")

// Node is a node and, if its address is known, how to log in to it.
type Node struct {
	Name string
	// NixosConf and ConfigIdentity name its system, as in tfhosts.Node.
	NixosConf, ConfigIdentity string
	Settings                  tfhosts.NodeSettings
	Keys                      map[string]tfhosts.Key

	username, keyFile string
	pinFile           string   // the file of the machines, if its host key comes from there
	address           *address // nil if it is not known yet
	localAddress      *address // the address for which the setup has found that it is this machine, or nil
	unread            error    // why its settings were not read, or nil
	awaitsMachine     bool     // its address in a plan is a placeholder
}

// address has the triggers that identify a machine. They are known together or not at all, because an empty
// host key accepts any machine.
type address struct{ host, hostKey, sshOpts string }

func addressOf(entry tfhosts.Node) *address {
	if entry.Host == "" {
		return nil
	}
	return &address{entry.Host, entry.HostKey, entry.SSHOpts}
}

// Set has nodes by name.
type Set map[string]Node

// Of returns all nodes of a setup.
func Of(s *tfhosts.Setup) Set {
	set := make(Set, len(s.Nodes))
	for name, n := range s.Nodes {
		node := Node{Name: name, ConfigIdentity: n.ConfigIdentity, Settings: s.DeploySettings(name), Keys: n.Keys, unread: n.Unread, awaitsMachine: n.AwaitsMachine}
		if s.Machines[name].HostKey != "" {
			node.pinFile = s.MachinesFile
		}
		if node.Settings.Local {
			node.localAddress = addressOf(n.Node)
		}
		set[name] = node.With(n.Node)
	}
	return set
}

// With returns the node with the values of an entry, such as the one that OpenTofu hands over for a deploy.
// The config identity stays, because a provisioner does not get it (spec 004, FR-003).
func (n Node) With(entry tfhosts.Node) Node {
	n.NixosConf = entry.NixosConf
	n.username = entry.Username
	n.keyFile = entry.KeyFile
	return n.at(addressOf(entry))
}

// at returns the node with an address, which may be nil. If a plan has another address than the setup, the node is not local.
func (n Node) at(a *address) Node {
	n.address = a
	n.Settings.Local = a != nil && n.localAddress != nil && *a == *n.localAddress
	return n
}

// Known reports whether the address of the node is known.
func (n Node) Known() bool { return n.address != nil && !n.awaitsMachine }

// AwaitsMachine reports whether the address of the node is going to come from the output "machines".
func (n Node) AwaitsMachine() bool { return n.awaitsMachine }

// Unread returns an error if the settings of the node were not read from its flake.
func (n Node) Unread() error {
	if n.unread == nil {
		return nil
	}
	return fmt.Errorf("reading the settings of %q: %w", n.Name, n.unread)
}

// Entry returns the entry of the node in the OpenTofu variable "nodes".
func (n Node) Entry() (tfhosts.Node, error) {
	if err := n.Unread(); err != nil {
		return tfhosts.Node{}, err
	}
	if n.awaitsMachine {
		return tfhosts.Node{}, tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("create it", tfhosts.Cmd("apply")),
			fmt.Errorf("node %q: %w", n.Name, tfhosts.ErrNoMachine))
	}
	if !n.Known() {
		return tfhosts.Node{}, fmt.Errorf("node %q: %w", n.Name, ErrNotKnownYet)
	}
	return tfhosts.Node{
		NixosConf: n.NixosConf, ConfigIdentity: n.ConfigIdentity, Username: n.username, KeyFile: n.keyFile,
		Host: n.address.host, HostKey: n.address.hostKey, SSHOpts: n.address.sshOpts,
	}, nil
}

// Placeholder returns the host that a node without an address has in a plan.
func Placeholder(name string) string { return name + ".invalid" }

// orPlaceholder gives a node whose settings were not read, or that awaits its machine, an address that cannot exist
// (RFC 2606). OpenTofu needs one, but a run never deploys such a node.
func (n Node) orPlaceholder() Node {
	if n.awaitsMachine {
		n.ConfigIdentity = cmp.Or(n.ConfigIdentity, "after its machine")
	}
	if n.unread != nil || n.awaitsMachine {
		n.unread = nil
		n.awaitsMachine = false
		n.address = &address{host: Placeholder(n.Name), sshOpts: tfhosts.EncodeOptions(nil)}
	}
	return n
}

// Target returns how to log in to the node.
func (n Node) Target() (remote.Target, error) {
	entry, err := n.Entry()
	if err != nil {
		return remote.Target{}, err
	}
	return remote.TargetOf(n.Name, entry, n.Settings)
}

// Request returns a request for the runner to work on the node.
func (n Node) Request() (runner.Request, error) {
	entry, err := n.Entry()
	return runner.Request{Name: n.Name, Node: entry, Settings: n.Settings, PinFile: n.pinFile}, err
}

// Only returns the nodes of a set that have one of these names.
func (s Set) Only(names []string) Set {
	some := Set{}
	for _, name := range names {
		if n, ok := s[name]; ok {
			some[name] = n
		}
	}
	return some
}

// KnownEntries returns the entries of the nodes whose addresses are known.
func (s Set) KnownEntries() map[string]tfhosts.Node {
	entries := make(map[string]tfhosts.Node, len(s))
	for name, n := range s {
		if entry, err := n.Entry(); err == nil {
			entries[name] = entry
		}
	}
	return entries
}

// Entries returns the value of the OpenTofu variable "nodes". It fails if an address is not known yet,
// because OpenTofu removes a node without an entry from the state.
func (s Set) Entries() (map[string]tfhosts.Node, error) {
	entries := make(map[string]tfhosts.Node, len(s))
	for _, name := range tfhosts.SortedNames(s) {
		var err error
		if entries[name], err = s[name].orPlaceholder().Entry(); err != nil {
			return nil, err
		}
	}
	return entries, nil
}

// FollowPlan gives the nodes that a plan deploys the systems and addresses in the plan.
func (s Set) FollowPlan(changes []tofu.NodeChange) {
	for _, c := range changes {
		if !c.Deploys {
			continue
		}
		n := s[c.Name]
		n.Name = c.Name
		n.NixosConf = cmp.Or(c.After.NixosConf, n.NixosConf)
		n.ConfigIdentity = cmp.Or(c.After.ConfigIdentity, n.ConfigIdentity)
		planned := addressOf(c.After)
		if c.Unknown {
			planned = nil
		}
		s[c.Name] = n.at(planned)
	}
}

// Complete adds the triggers to the changes of a plan that was not saved: the old ones from a state,
// and the new ones from the set.
func (s Set) Complete(changes []tofu.NodeChange, body []byte) error {
	deployed, err := state.Nodes(body)
	if err != nil {
		return err
	}
	for i, c := range changes {
		after, err := s[c.Name].Entry()
		changes[i].Before = deployed[c.Name].Triggers
		changes[i].After = after
		changes[i].Unknown = c.Deploys && err != nil
	}
	return nil
}
