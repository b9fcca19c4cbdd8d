package machines

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// outputEntry is an entry of the output. If parts of it are not known yet, it has at most an ID, a host and a port.
type outputEntry struct {
	tfhosts.Machine
	unknown, hasUnknownPort bool
}

// readOutput returns the entries of the output "machines". If even their names are unknown, it returns one for each node that has a
// machine or needs one.
func (k Known) readOutput(out tofu.Output) (map[string]outputEntry, error) {
	invalid := func(hint string, err error) error {
		return tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf(`invalid output "machines": %w`, err))
	}
	if out.Sensitive {
		return nil, invalid("leave secrets out of it; for a value that is not secret, use nonsensitive()", errors.New("it is sensitive, but is written to "+k.Setup.MachinesFile))
	}
	entries := map[string]outputEntry{}
	if out.Unknown == true {
		for _, name := range slices.Concat(tfhosts.SortedNames(k.Setup.Machines), k.Awaiting) {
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
		entry.Host, _ = known["host"].(string)
		if known["id"] != nil {
			entry.ID = idText(known["id"])
		}
		parts, _ := out.UnknownKeys()[name].(map[string]any)
		entry.Port, _ = strconv.Atoi(idText(known["port"])) // 0 if it has none
		entry.hasUnknownPort = parts["port"] == true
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

// checkAddresses refuses two nodes that would get the same address. No command could read the setup with such a file.
func (k Known) checkAddresses(entries map[string]outputEntry) error {
	owner := map[string]string{}
	for _, name := range tfhosts.SortedNames(entries) {
		entry := entries[name]
		if entry.Host == "" || entry.hasUnknownPort || !k.takesAddress(name) {
			continue
		}
		address := provider.MachineAddress(entry.Machine)
		if other, isTaken := owner[address]; isTaken {
			return tfhosts.WithExit(tfhosts.ExitUsage, "give each machine its own host or port; if a cloud has chosen it, replace one of them",
				fmt.Errorf(`invalid output "machines": %q and %q have the same address %s`, other, name, address))
		}
		owner[address] = name
	}
	return nil
}

// takesAddress reports whether a node is reached directly at the address of its entry.
func (k Known) takesAddress(name string) bool {
	node, isNode := k.Setup.Nodes[name]
	if !isNode || hasProxy.MatchString(node.SSHOpts) {
		return false
	}
	return node.AwaitsMachine || node.Host == k.Setup.Machines[name].Host
}

// hasProxy matches options with which equal addresses can be different hosts.
var hasProxy = regexp.MustCompile(`(?i)proxy(jump|command)`)

// MatchesState reports whether the output in a state is what the file has, and nothing is left to do for the machines. After a plan
// without changes, this saves reading that plan.
func (k Known) MatchesState(state []byte) bool {
	output := gjson.GetBytes(state, "outputs.machines")
	entries := output.Get("value").Map()
	for name, entry := range entries {
		file, inFile := k.Setup.Machines[name]
		m, err := setup.ParseMachine(name, []byte(entry.Raw)) // readOutput reports the error
		if err != nil || !inFile || differences(file, m) != nil {
			return false
		}
	}
	isUnfinished := len(k.Awaiting)+len(k.Notes.Approved)+len(k.Notes.New) > 0
	return len(entries) == len(k.Setup.Machines) && !isUnfinished && !output.Get("sensitive").Bool()
}
