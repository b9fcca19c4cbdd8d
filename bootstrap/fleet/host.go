// Package fleet has the hosts of a run, and the part of the graph that the run covers. Nodes and the hosts of circuits are both hosts.
// It does no I/O.
package fleet

import (
	"cmp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Host is a node, a host of one or more circuits, or both.
type Host struct {
	// Name is the name of its node, or its key in the hosts of a circuit. If a key stands for several machines, it is KEY@ADDRESS.
	Name string
	// Words select it, too: its keys and its address, and as tags the names of its circuits and the tags of its node.
	Words  []string
	IsNode bool
	// Address is where its steps log in, and Endpoint adds the route, such as a jump host. They are "" if it has no steps, or
	// if they are known only after the apply.
	Address, Endpoint string
	// Steps are the instances of its steps and handlers, in the order of the plan.
	Steps []tofu.Change

	// Silent is set if its steps could not be read, because it does not answer. Unhealthy is set if it fails a health check, and
	// FailedBefore if the last apply of its steps has failed. The last two are known only if the order of the hosts depends on them.
	Silent, Unhealthy, FailedBefore bool
	// Down has the components of an Unhealthy host whose services do not work there.
	Down []string
}

// Logins returns the ssh blocks of the host in the configuration, as in the JSON of a plan. It leaves out those that are only known
// after an apply.
func (h *Host) Logins() (all []any) {
	for _, c := range h.Steps {
		if c.After["ssh"] != nil && c.Unknown["ssh"] != true {
			all = append(all, c.After["ssh"])
		}
	}
	return all
}

// Hosts has hosts by name.
type Hosts map[string]*Host

// IsStep reports whether a change is about a step or a handler.
func IsStep(c tofu.Change) bool { return strings.HasPrefix(c.Resource, steps.ResourcePrefix) }

// CircuitOf returns the name of the circuit of a step, and the key of its host. Both are "" for a step that was written as a
// resource.
func CircuitOf(c tofu.Change) (name, key string) {
	_, resource, _ := strings.Cut(c.Resource, ".")
	name, _, inCircuit := strings.Cut(resource, "__")
	key, _, _ = strings.Cut(c.Key, "/")
	if !inCircuit || key == "" {
		return "", ""
	}
	return name, key
}

// entry is an entry in the hosts of a circuit, or a step that was written as a resource.
type entry struct{ module, circuit, key, resource string }

func entryOf(c tofu.Change) entry {
	if name, key := CircuitOf(c); name != "" {
		return entry{module: c.Module, circuit: name, key: key}
	}
	return entry{module: c.Module, resource: c.Address}
}

// place is where the steps of an entry run. All fields are "" if that is not known yet.
type place struct{ address, endpoint, node string }

// Of returns the nodes of a setup, and the hosts of the steps among some changes. nodeOf returns the node that an ssh block leads to,
// or "".
func Of(setup *tfhosts.Setup, changes []tofu.Change, nodeOf func(ssh any) string) Hosts {
	hosts := Hosts{}
	for name, words := range tfhosts.NodeChoices(setup.Nodes) {
		hosts[name] = &Host{Name: name, Words: words, IsNode: true}
	}
	all := slices.DeleteFunc(slices.Clone(changes), func(c tofu.Change) bool { return !IsStep(c) })
	places := placesOf(all, nodeOf)
	names := namesOf(places)
	for _, c := range all {
		e := entryOf(c)
		name := names[e]
		if hosts[name] == nil {
			hosts[name] = &Host{Name: name}
		}
		h := hosts[name]
		if h.Steps == nil {
			h.Address = places[e].address
			h.Endpoint = places[e].endpoint
			h.addWords(cmp.Or(h.Address, name))
		}
		if e.key != "" {
			h.addWords(e.key, "@"+e.circuit)
		}
		h.Steps = append(h.Steps, c)
	}
	return hosts
}

func (h *Host) addWords(words ...string) {
	for _, word := range words {
		if !slices.Contains(h.Words, word) {
			h.Words = append(h.Words, word)
		}
	}
}

// placesOf returns the place of each entry. A host that moves has its new address.
func placesOf(all []tofu.Change, nodeOf func(ssh any) string) map[entry]place {
	logins := map[entry]any{}
	for _, c := range all {
		e := entryOf(c)
		if c.After != nil {
			logins[e] = c.After["ssh"]
		} else if _, known := logins[e]; !known {
			logins[e] = c.Before["ssh"]
		}
	}
	places := map[entry]place{}
	for e, ssh := range logins {
		places[e] = place{}
		if endpoint := provider.Endpoint(ssh); endpoint != "" {
			places[e] = place{address: provider.Address(ssh), endpoint: endpoint, node: nodeOf(ssh)}
		}
	}
	return places
}

// namesOf returns the name of the host of each entry.
func namesOf(places map[entry]place) map[entry]string {
	machines := map[string]map[string]bool{} // by key
	for e, p := range places {
		if machines[e.key] == nil {
			machines[e.key] = map[string]bool{}
		}
		machines[e.key][cmp.Or(p.address, e.module)] = true
	}
	names := map[entry]string{}
	for e, p := range places {
		names[e] = cmp.Or(p.node, e.key, p.address, e.resource)
		isAmbiguous := e.key != "" && len(machines[e.key]) > 1
		if p.node == "" && isAmbiguous {
			names[e] += "@" + cmp.Or(p.address, e.module, "root")
		}
	}
	return names
}

// WithSteps returns the hosts that have steps, sorted by name.
func (hosts Hosts) WithSteps() (all []*Host) {
	for _, name := range tfhosts.SortedNames(hosts) {
		if h := hosts[name]; len(h.Steps) > 0 {
			all = append(all, h)
		}
	}
	return all
}

func (hosts Hosts) choices() tfhosts.Choices {
	all := tfhosts.Choices{}
	for name, h := range hosts {
		all[name] = h.Words
	}
	return all
}

// Select returns the sorted names of the hosts that the selectors of --on select. Each selector must match a host.
func (hosts Hosts) Select(patterns []string) ([]string, error) {
	noun := "node"
	if len(hosts.WithSteps()) > 0 {
		noun = "host"
	}
	return hosts.choices().Select(noun, patterns)
}

// Matching returns the hosts that some selectors match, which may be none.
func (hosts Hosts) Matching(patterns []string) []string { return hosts.choices().Matching(patterns) }

// HasNodes reports whether one of the hosts is a node.
func (hosts Hosts) HasNodes() bool {
	for _, h := range hosts {
		if h.IsNode {
			return true
		}
	}
	return false
}
