package bootstrap

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// This file compares the output "machines" with the file of the setup. rounds.go acts on the differences.

// What a plan does to the machine of a node.
const (
	machineCreated  = "will be created"
	machineAdopted  = "exists, but is not in the file"
	machineReplaced = "will be replaced"
	machineChanged  = "changes"
	machineRemoved  = "will be removed"
)

// leavesFile is the detail of an entry that the output no longer has, although its machine may stay.
const leavesFile = "it leaves the file"

// machineChange is a difference between the output and the file.
type machineChange struct {
	// action is one of the constants above, and detail may say more.
	action, detail string
	// loses are the addresses of the resources that are the old machine, if the plan destroys them.
	loses []string
	// isOurs is set for a machine that an earlier apply of this working directory has created.
	isOurs bool
}

func (c machineChange) String() string { return strings.TrimSuffix(c.action+": "+c.detail, ": ") }

// outputEntry is an entry of the output. If parts of it are not known yet, it has at most an ID and a host.
type outputEntry struct {
	tfhosts.Machine
	unknown bool
}

// readOutput returns the entries of the output "machines". If even their names are unknown, it returns one for each node that has a
// machine or needs one.
func (s *session) readOutput(out tofu.Output) (map[string]outputEntry, error) {
	invalid := func(hint string, err error) error {
		return tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf(`invalid output "machines": %w`, err))
	}
	if out.Sensitive {
		return nil, invalid("leave secrets out of it; for a value that is not secret, use nonsensitive()", errors.New("it is sensitive, but is written to "+s.Setup.MachinesFile))
	}
	entries := map[string]outputEntry{}
	if out.Unknown == true {
		for _, name := range slices.Concat(tfhosts.SortedNames(s.Setup.Machines), s.awaiting()) {
			entries[name] = outputEntry{unknown: true}
		}
		return entries, nil
	}
	values, isObject := out.Value.(map[string]any)
	if !isObject && out.Value != nil {
		return nil, invalid("", errors.New("it must be a map with the names of nodes as its keys"))
	}
	for name := range out.UnknownKeys() {
		entry := outputEntry{unknown: true}
		known, _ := values[name].(map[string]any)
		if entry.Host, _ = known["host"].(string); known["id"] != nil {
			entry.ID = idText(known["id"])
		}
		entries[name] = entry
	}
	for _, name := range tfhosts.SortedNames(values) {
		if entries[name].unknown {
			continue
		}
		raw, err := json.Marshal(values[name])
		var m tfhosts.Machine
		if err == nil {
			m, err = setup.ParseMachine(name, raw)
		}
		if err != nil {
			return nil, invalid("", err)
		}
		entries[name] = outputEntry{Machine: m}
	}
	return entries, nil
}

// awaiting returns the nodes that have neither an address of their own nor a machine.
func (s *session) awaiting() []string {
	return slices.DeleteFunc(tfhosts.SortedNames(s.fleet.nodes), func(name string) bool { return !s.Setup.Nodes[name].AwaitsMachine })
}

// differences names the attributes in which an entry of the output differs from that of the file. An entry without a host key
// accepts the pinned one.
func differences(file, out tfhosts.Machine) (names []string) {
	for _, d := range []struct {
		differs bool
		name    string
	}{
		{file.ID != out.ID, "id " + file.ID + " → " + out.ID},
		{file.Host != out.Host, "host " + file.Host + " → " + out.Host},
		{file.Port != out.Port, "port"},
		{file.HostKey != out.HostKey && out.HostKey != "", "host_key"},
		{!bytes.Equal(file.Values, out.Values), "values"},
	} {
		if d.differs {
			names = append(names, d.name)
		}
	}
	return names
}

// stateMatchesFile reports whether the output in the state is what the file has. After a plan without changes, this saves
// reading that plan.
func (s *session) stateMatchesFile(ctx context.Context) (bool, error) {
	body, err := s.readableState(ctx)
	if err != nil {
		return false, err
	}
	output := gjson.GetBytes(body, "outputs.machines")
	entries := output.Get("value").Map()
	for name, entry := range entries {
		file, inFile := s.Setup.Machines[name]
		if m, err := setup.ParseMachine(name, []byte(entry.Raw)); err != nil || !inFile || differences(file, m) != nil {
			return false, nil //nolint:nilerr // readOutput reports it
		}
	}
	return len(entries) == len(s.Setup.Machines) && len(s.awaiting())+len(s.notes.Approved) == 0 && !output.Get("sensitive").Bool(), nil
}

// owners returns the resources of the user that are the machine with an ID, before or after a plan. exact is set if the ID is
// their attribute "id". Otherwise it is another attribute, which resources that only refer to the machine have, too.
func owners(planned *tofu.Planned, id string, after bool) (found []tofu.Change, exact bool) {
	for _, c := range planned.Others {
		attributes := c.Before
		if after {
			attributes = c.After
		}
		switch {
		case isStep(c) || id == "":
		case idText(attributes["id"]) == id:
			if !exact {
				found = nil
			}
			found, exact = append(found, c), true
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
	return !isStep(c) && (c.Action == "replace" || c.Action == "create" && !c.Imported)
}

func destroysOwn(c tofu.Change) bool {
	return !isStep(c) && (c.Action == "replace" || c.Action == "delete")
}

// lostMachines returns the resources that a plan destroys and that are machines, by node. A checkout that is out of date
// lacks the machines of colleagues, so those in the state count, too.
func (c *Config) lostMachines(planned *tofu.Planned) map[string][]string {
	lost := map[string][]string{}
	add := func(name, id string) {
		if was, _ := owners(planned, id, false); lost[name] == nil && allOf(was, destroysOwn) {
			for _, change := range was {
				lost[name] = append(lost[name], change.Address)
			}
		}
	}
	for name, m := range c.Setup.Machines {
		add(name, m.ID)
	}
	stored, _ := planned.Machines.Before.(map[string]any)
	for name, entry := range stored {
		if entry, _ := entry.(map[string]any); entry["id"] != nil {
			add(name, idText(entry["id"]))
		}
	}
	return lost
}

// compareMachines returns how a plan of the whole configuration changes the machines, by node.
func (s *session) compareMachines(planned *tofu.Planned) (map[string]machineChange, error) {
	entries, err := s.readOutput(planned.Machines)
	if err != nil {
		return nil, err
	}
	for _, name := range s.awaiting() {
		if _, ok := entries[name]; !ok && s.Setup.Nodes[name].Deferred == nil {
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, cmp.Or(tfhosts.Suggest(name, tfhosts.SortedNames(entries)), `add an entry for it to the output, or give it a "host"`),
				fmt.Errorf(`node %q has no host, and the output "machines" has no entry for it`, name))
		}
	}
	changes, lost := map[string]machineChange{}, s.lostMachines(planned)
	for _, name := range slices.Concat(tfhosts.SortedNames(s.Setup.Machines), tfhosts.SortedNames(lost)) {
		if _, stays := entries[name]; !stays && lost[name] != nil {
			changes[name] = machineChange{action: machineRemoved, loses: lost[name]}
		} else if !stays {
			changes[name] = machineChange{action: machineChanged, detail: leavesFile}
		}
	}
	for name, entry := range entries {
		file, inFile := s.Setup.Machines[name]
		is, _ := owners(planned, entry.ID, true)
		isNew := allOf(is, creates) || entry.unknown && entry.ID == "" && slices.ContainsFunc(planned.Others, creates)
		was, _ := owners(planned, file.ID, false)
		for _, c := range was {
			if entry.ID == "" && destroysOwn(c) && !allOf(was, destroysOwn) { // the others only refer to the machine
				lost[name] = append(lost[name], c.Address)
			}
		}
		switch {
		case lost[name] != nil:
			changes[name] = machineChange{action: machineReplaced, loses: lost[name]}
		case inFile && isNew && was == nil:
			changes[name] = machineChange{action: machineReplaced, detail: "the state lacks the old one; if that still exists, find the right state first"}
		case !inFile && (isNew || entry.unknown && is == nil && slices.ContainsFunc(planned.Others, creates)):
			changes[name] = machineChange{action: machineCreated}
		case !inFile:
			changes[name] = machineChange{action: machineAdopted, detail: entry.Host, isOurs: s.createdBefore(is)}
		case entry.unknown:
			later := "(known after apply)"
			file.Port, file.Values, entry.ID, entry.Host = 0, nil, cmp.Or(entry.ID, later), cmp.Or(entry.Host, later)
			changes[name] = machineChange{action: machineChanged, detail: strings.Join(append(differences(file, entry.Machine), "parts are known only after the apply"), ", ")}
		case differences(file, entry.Machine) != nil:
			changes[name] = machineChange{action: machineChanged, detail: strings.Join(differences(file, entry.Machine), ", ")}
		case slices.Contains(s.notes.Approved, name) && (s.createdBefore(is) || s.mayBeOld(is)): // by an interrupted round, with the same ID
			changes[name] = machineChange{action: machineChanged, detail: "it may have been replaced"}
		}
	}
	for _, name := range s.awaiting() {
		if err := s.Setup.Nodes[name].Deferred; err != nil && len(changes) == 0 { // no machine is going to help
			return nil, tfhosts.WithExit(tfhosts.ExitFailed, "", fmt.Errorf("reading the settings of %q: %w", name, err))
		}
	}
	return changes, nil
}

// createdBefore reports whether a round of this working directory has created these resources.
func (s *session) createdBefore(resources []tofu.Change) bool {
	return !s.mayBeOld(resources) && allOf(resources, func(c tofu.Change) bool { return !c.Imported && !s.notes.Creates[c.Address].Begun.IsZero() })
}

// mayBeOld reports whether a round that failed or was interrupted had to replace one of these resources, which looks as before.
func (s *session) mayBeOld(resources []tofu.Change) bool {
	return slices.ContainsFunc(resources, func(c tofu.Change) bool {
		return c.Before != nil && s.notes.Creates[c.Address].Replaces == hashBefore(c)
	})
}

// hashBefore returns a hash of the attributes that a resource has before a change, or "" if it does not exist.
func hashBefore(c tofu.Change) string {
	if c.Before == nil {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, c.Before)))
}

// unapproved returns the nodes whose changes need consent. The state is not trusted: without this check, whoever can write it
// could send the system and the keys of a node to any address.
func (s *session) unapproved(changes map[string]machineChange) []string {
	return slices.DeleteFunc(tfhosts.SortedNames(changes), func(name string) bool {
		c := changes[name]
		requested := c.loses != nil && !slices.ContainsFunc(c.loses, func(address string) bool { return !slices.Contains(s.args.flags, "-replace="+address) })
		resumed := c.loses == nil && slices.Contains(s.notes.Approved, name)
		return c.action == machineCreated || c.isOurs || requested || resumed || s.AcceptMachines || s.args.savedPlan != ""
	})
}

// withoutMachines returns the lost resources that unapproved does not cover. It also leaves out a machine that is tainted because
// its creation has failed: the next apply must finish that job.
func (s *session) withoutMachines(planned *tofu.Planned, lost []string) []string {
	for _, m := range s.fleet.machines {
		lost = slices.DeleteFunc(lost, func(address string) bool {
			return slices.Contains(m.loses, address) || !s.notes.Creates[address].Begun.IsZero() &&
				slices.ContainsFunc(planned.Others, func(c tofu.Change) bool { return c.Address == address && c.Reason == "tainted" })
		})
	}
	return lost
}

// syncMachines removes the machines from the file that a destroy has removed from the state.
func (s *session) syncMachines(ctx context.Context) error {
	if len(s.Setup.Machines) == 0 {
		return nil
	}
	before, err := s.tofu.Readable(ctx, s.stateAtStart)
	if err != nil {
		return err
	}
	after, err := s.readableState(ctx)
	if err != nil || after == nil {
		return err
	}
	left := maps.Clone(s.Setup.Machines)
	maps.DeleteFunc(left, func(name string, m tfhosts.Machine) bool {
		gone := hasID(before, m.ID) && !hasID(after, m.ID) || !gjson.GetBytes(after, `resources.#(mode=="managed")`).Exists()
		if gone {
			delete(s.notes.New, name)
		}
		return gone
	})
	if len(left) == len(s.Setup.Machines) {
		return nil
	}
	s.notes.Approved, s.notes.Creates = nil, nil
	return errors.Join(s.notes.Write(s.dir.Path, s.Fault), s.writeMachines(left))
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

func (s *session) writeMachines(machines map[string]tfhosts.Machine) error {
	if err := setup.WriteMachines(s.Setup.MachinesFile, machines, s.Fault); err != nil {
		return err
	}
	s.Setup.Machines = machines
	if s.Earlier == nil || s.Earlier.applied == nil { // otherwise, the first round has said it
		s.Events.Notice("updated " + s.Setup.MachinesFile + "; commit it like a lock file")
	}
	return nil
}
