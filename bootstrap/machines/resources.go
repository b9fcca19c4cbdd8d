package machines

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// owners returns the resources of the user that are the machine with an ID, before or after a plan. exact is set if the ID is
// their attribute "id". Otherwise it is another attribute, which resources that only refer to the machine have, too.
func owners(planned *tofu.Planned, id string, after bool) (found []tofu.Change, exact bool) {
	for _, c := range planned.Others {
		attributes := c.Before
		if after {
			attributes = c.After
		}
		switch {
		case fleet.IsStep(c) || id == "":
		case idText(attributes["id"]) == id:
			if !exact {
				found = nil
			}
			found = append(found, c)
			exact = true
		case !exact && slices.ContainsFunc(slices.Collect(maps.Values(attributes)), func(v any) bool { return idText(v) == id }):
			found = append(found, c)
		}
	}
	return found, exact
}

// idText returns a value as the file has it in "id". Some providers have numbers as IDs.
func idText(v any) string {
	if number, ok := v.(float64); ok {
		return strconv.FormatFloat(number, 'f', -1, 64)
	}
	return fmt.Sprint(v)
}

// allOf reports whether there are changes, and is returns true for all of them.
func allOf(changes []tofu.Change, is func(tofu.Change) bool) bool {
	return len(changes) > 0 && !slices.ContainsFunc(changes, func(c tofu.Change) bool { return !is(c) })
}

func creates(c tofu.Change) bool {
	return !fleet.IsStep(c) && (c.Action == "replace" || c.Action == "create" && !c.Imported)
}

func isTainted(c tofu.Change) bool { return c.Reason == "tainted" }

// Destroys reports whether a change destroys or replaces a resource of the user.
func Destroys(c tofu.Change) bool {
	return !fleet.IsStep(c) && (c.Action == "replace" || c.Action == "delete")
}

// addressesOf returns the addresses of the changes for which is returns true.
func addressesOf(changes []tofu.Change, is func(tofu.Change) bool) (all []string) {
	for _, c := range changes {
		if is(c) {
			all = append(all, c.Address)
		}
	}
	return all
}

// Lost returns the addresses of the resources that a plan destroys and that are machines, by the name of their entry.
//
// A checkout that is out of date lacks the machines of colleagues, so those in the state count, too: the output, and the nodes,
// in case an apply has removed the output. A machine whose creation has failed is in the output, but has never served a host.
func Lost(s *tfhosts.Setup, planned *tofu.Planned) map[string][]string {
	lost := map[string][]string{}
	add := func(name, id string) {
		if was, _ := owners(planned, id, false); lost[name] == nil && allOf(was, Destroys) {
			lost[name] = addressesOf(was, Destroys)
		}
	}
	for name, m := range s.Machines {
		add(name, m.ID)
	}
	stored, _ := planned.Machines.Before.(map[string]any)
	for name, entry := range stored {
		entry, _ := entry.(map[string]any)
		if entry["id"] == nil {
			continue
		}
		id := idText(entry["id"])
		if was, _ := owners(planned, id, false); !allOf(was, isTainted) {
			add(name, id)
		}
	}
	for _, node := range planned.Nodes {
		if _, inFile := s.Machines[node.Name]; node.Leaves || !inFile {
			add(node.Name, idOfAlias(planned, node.Before))
		}
	}
	return lost
}

// Updated returns the addresses of the machines that a plan changes in place, by the name of their entry. To resize a machine, a cloud
// turns it off.
func Updated(s *tfhosts.Setup, planned *tofu.Planned) map[string][]string {
	updated := map[string][]string{}
	for name, m := range s.Machines {
		was, _ := owners(planned, m.ID, false)
		if addresses := addressesOf(was, func(c tofu.Change) bool { return c.Action == "update" }); addresses != nil {
			updated[name] = addresses
		}
	}
	return updated
}

// idOfAlias returns the ID of the resource that was the machine of a stored node, or "".
func idOfAlias(planned *tofu.Planned, node tfhosts.Node) string {
	options, _ := node.Options() // a state can have anything
	for _, option := range options {
		alias, isAlias := strings.CutPrefix(option, "HostKeyAlias=")
		for _, c := range planned.Others {
			if id := c.Before["id"]; isAlias && id != nil && setup.MachineAlias(idText(id)) == alias {
				return idText(id)
			}
		}
	}
	return ""
}

// IsOn reports whether a step runs on a machine of the file: it has its address, the one of its node, or its name as the key. ssh
// is as in the JSON of a plan, and may be nil.
func IsOn(s *tfhosts.Setup, name, key string, ssh any) bool {
	if provider.Endpoint(ssh) == "" {
		return key == name
	}
	return isAt(s, name, key, provider.Address(ssh))
}

// StoredOn returns the addresses of the steps of a state that have run on some machines of the file.
func StoredOn(s *tfhosts.Setup, names []string, stored []provider.StoredInstance) (addresses []string) {
	for _, i := range stored {
		key, _, _ := strings.Cut(i.Key, "/")
		if !i.IsData && slices.ContainsFunc(names, func(name string) bool { return isAt(s, name, key, i.Host) }) {
			addresses = append(addresses, i.Address)
		}
	}
	return addresses
}

func isAt(s *tfhosts.Setup, name, key, address string) bool {
	m, inFile := s.Machines[name]
	if key == name || inFile && address == provider.MachineAddress(m) {
		return true
	}
	m.Host = s.Nodes[name].Host
	return m.Host != "" && address == provider.MachineAddress(m)
}

// vanished returns the entries of the file that neither the output nor the state has. A run that has destroyed their machines was cut
// off before it wrote the file.
func vanished(s *tfhosts.Setup, planned *tofu.Planned) []string {
	entries, isKnown := planned.Machines.Value.(map[string]any)
	return slices.DeleteFunc(tfhosts.SortedNames(s.Machines), func(name string) bool {
		_, isListed := entries[name]
		mayStay := !isKnown || isListed || planned.Machines.UnknownKeys()[name] != nil
		stored, _ := owners(planned, s.Machines[name].ID, false)
		return mayStay || stored != nil
	})
}

// LostHosts returns the addresses of the hosts whose machines a plan destroys, or that have vanished, as for provider.Stage.
// gone names further machines of the file.
func LostHosts(s *tfhosts.Setup, planned *tofu.Planned, gone ...string) map[string]bool {
	lostHosts := map[string]bool{}
	for _, name := range slices.Concat(tfhosts.SortedNames(Lost(s, planned)), vanished(s, planned), gone) {
		if m, inFile := s.Machines[name]; inFile {
			lostHosts[provider.MachineAddress(m)] = true
		}
		for _, c := range planned.Others {
			if _, key := fleet.CircuitOf(c); fleet.IsStep(c) && c.Before != nil && IsOn(s, name, key, c.Before["ssh"]) {
				lostHosts[provider.Address(c.Before["ssh"])] = true
			}
		}
	}
	return lostHosts
}

// createdBefore reports whether a stage of this working directory has created these resources.
func (k Known) createdBefore(resources []tofu.Change) bool {
	return !k.mayBeOld(resources) && allOf(resources, func(c tofu.Change) bool { return !c.Imported && !k.Notes.Creates[c.Address].Begun.IsZero() })
}

// mayBeOld reports whether a stage that failed or was interrupted had to replace one of these resources, which looks as before.
func (k Known) mayBeOld(resources []tofu.Change) bool {
	return slices.ContainsFunc(resources, func(c tofu.Change) bool {
		return c.Before != nil && k.Notes.Creates[c.Address].Replaces == hashBefore(c)
	})
}

// hashBefore returns a hash of the attributes that a resource has before a change, or "" if it does not exist.
func hashBefore(c tofu.Change) string {
	if c.Before == nil {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, c.Before)))
}

// Destroyed returns the sorted names of the machines of a file that a destroy has removed, given the states before and after it.
func Destroyed(file map[string]tfhosts.Machine, before, after []byte) []string {
	isEmpty := !gjson.GetBytes(after, `resources.#(mode=="managed")`).Exists()
	return slices.DeleteFunc(tfhosts.SortedNames(file), func(name string) bool {
		wasRemoved := hasID(before, file[name].ID) && !hasID(after, file[name].ID)
		return !wasRemoved && !isEmpty
	})
}

// hasID reports whether a resource of a state has an attribute with this value.
func hasID(state []byte, id string) bool {
	for _, attributes := range gjson.GetBytes(state, "resources.#.instances.#.attributes|@flatten").Array() {
		for _, value := range attributes.Map() {
			if value.String() == id {
				return true
			}
		}
	}
	return false
}
