// Package machines compares the output "machines" of a plan with the file of the setup, and decides what the file gets after the
// machines have changed. It does no I/O.
//
// The resource of the nodes never refers to a machine: OpenTofu would then deploy no node if one machine fails, and replace all
// machines for a plan of one node. So machines change in a stage of their own, and hosts get their addresses from the file.
package machines

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// What a plan does to a machine.
const (
	Created  = "will be created"
	Adopted  = "exists, but is not in the file"
	Replaced = "will be replaced"
	Changed  = "changes"
	Removed  = "will be removed"
)

// leavesFile is the detail of an entry that the output no longer has, although its machine may stay.
const leavesFile = "it leaves the file"

// Change is a difference between the output and the file.
type Change struct {
	// Action is one of the constants above, and Detail may say more.
	Action, Detail string
	// Loses are the addresses of the resources that are the old machine, if the plan destroys them.
	Loses []string
	// IsGone is set if an earlier run has replaced the machine of the file, or may have.
	IsGone bool
	// IsOurs is set for a machine that an earlier apply of this working directory has created.
	IsOurs bool
	// Host is the new address, or "" if it is not known yet.
	Host string
}

func (c Change) String() string { return strings.TrimSuffix(c.Action+": "+c.Detail, ": ") }

// IsNew reports whether the plan creates the machine.
func (c Change) IsNew() bool { return c.Action == Created || c.Action == Replaced }

// EndsOld reports whether the machine in the file is no longer the one of its host afterwards.
func (c Change) EndsOld() bool {
	return c.Action == Replaced || c.Action == Removed || c.Detail == leavesFile
}

// Changes has changes by the name of their entry.
type Changes map[string]Change

// Gone returns the sorted names of the changes with IsGone.
func (c Changes) Gone() []string {
	return slices.DeleteFunc(tfhosts.SortedNames(c), func(name string) bool { return !c[name].IsGone })
}

// Ending returns the sorted names of the changes for which EndsOld is true.
func (c Changes) Ending() []string {
	return slices.DeleteFunc(tfhosts.SortedNames(c), func(name string) bool { return !c[name].EndsOld() })
}

// WithNewValues returns the sorted names of the changes that may add something to the file that a system lacks now. A replaced machine only
// gets other values.
func (c Changes) WithNewValues() []string {
	return slices.DeleteFunc(tfhosts.SortedNames(c), func(name string) bool { return c[name].EndsOld() })
}

// Known is what a run knows about the machines before it plans.
type Known struct {
	Setup *tfhosts.Setup
	// Awaiting are the nodes of the graph that have neither an address of their own nor a machine.
	Awaiting []string
	Notes    *workdir.Machines
}

// Compare returns how a plan of all the user's resources changes the machines. An invalid output has the exit code 64.
func (k Known) Compare(planned *tofu.Planned) (Changes, error) {
	entries, err := k.readOutput(planned.Machines)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(k.checkEntries(entries), k.checkAddresses(entries)); err != nil {
		return nil, err
	}
	changes := Changes{}
	lost := Lost(k.Setup, planned)
	for _, name := range slices.Concat(tfhosts.SortedNames(k.Setup.Machines), tfhosts.SortedNames(lost)) {
		switch _, stays := entries[name]; {
		case stays:
		case lost[name] != nil:
			changes[name] = Change{Action: Removed, Loses: lost[name]}
		default:
			changes[name] = Change{Action: Changed, Detail: leavesFile}
		}
	}
	for name, entry := range entries {
		if c := k.compareEntry(planned, name, entry, lost[name]); c.Action != "" {
			c.Host = entry.Host
			changes[name] = c
		}
	}
	for _, name := range k.Awaiting {
		if err := k.Setup.Nodes[name].Deferred; err != nil && len(changes) == 0 { // no machine is going to help
			return nil, tfhosts.WithExit(tfhosts.ExitFailed, "", fmt.Errorf("reading the settings of %q: %w", name, err))
		}
	}
	return changes, nil
}

// checkEntries refuses an output that lacks the machine of a node.
func (k Known) checkEntries(entries map[string]outputEntry) error {
	for _, name := range k.Awaiting {
		if _, ok := entries[name]; !ok && k.Setup.Nodes[name].Deferred == nil {
			hint := cmp.Or(tfhosts.Suggest(name, tfhosts.SortedNames(entries)), `add an entry for it to the output, or give it a "host"`)
			return tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf(`node %q has no host, and the output "machines" has no entry for it`, name))
		}
	}
	return nil
}

// compareEntry returns the change of an entry of the output, or the zero value. lost has the resources of its machine that the plan destroys.
func (k Known) compareEntry(planned *tofu.Planned, name string, entry outputEntry, lost []string) Change {
	file, inFile := k.Setup.Machines[name]
	is, _ := owners(planned, entry.ID, true)
	was, _ := owners(planned, file.ID, false)
	if entry.ID == "" && !allOf(was, Destroys) {
		lost = append(lost, addressesOf(was, Destroys)...) // the others only refer to the machine
	}
	mayBeNew := entry.unknown && slices.ContainsFunc(planned.Others, creates)
	isNew := allOf(is, creates) || mayBeNew && entry.ID == ""
	wasInterrupted := slices.Contains(k.Notes.Approved, name) && (k.createdBefore(is) || k.mayBeOld(is))
	switch {
	case lost != nil:
		return Change{Action: Replaced, Loses: lost}
	case inFile && isNew && was == nil:
		return Change{Action: Replaced, Detail: "the state lacks the old one; if that still exists, find the right state first", IsGone: true}
	case !inFile && (isNew || mayBeNew && is == nil):
		return Change{Action: Created}
	case !inFile:
		return Change{Action: Adopted, Detail: entry.Host, IsOurs: k.createdBefore(is)}
	case entry.unknown:
		const later = "(known after apply)"
		file.Port = entry.Port
		file.Values = nil
		entry.ID = cmp.Or(entry.ID, later)
		entry.Host = cmp.Or(entry.Host, later)
		return Change{Action: Changed, Detail: strings.Join(append(differences(file, entry.Machine), "parts are known only after the apply"), ", ")}
	case differences(file, entry.Machine) != nil:
		return Change{Action: Changed, Detail: strings.Join(differences(file, entry.Machine), ", "), IsGone: file.ID != entry.ID || wasInterrupted}
	case wasInterrupted: // and the new machine has the same ID
		return Change{Action: Changed, Detail: "it may have been replaced", IsGone: true}
	}
	return Change{}
}

// NeedsConsent reports whether a change needs consent, given the addresses of -replace. The state is not trusted: without this rule,
// whoever can write it could send the system and the keys of a node to any address.
func (k Known) NeedsConsent(name string, c Change, replace []string) bool {
	if c.Loses != nil {
		return slices.ContainsFunc(c.Loses, func(address string) bool { return !slices.Contains(replace, address) })
	}
	return c.Action != Created && !c.IsOurs && !slices.Contains(k.Notes.Approved, name)
}

// IsHalfCreated reports whether a resource is tainted because its creation in this working directory has failed. The next apply must
// finish that job, so its replacement needs no consent.
func (k Known) IsHalfCreated(c tofu.Change) bool {
	return c.Reason == "tainted" && !k.Notes.Creates[c.Address].Begun.IsZero()
}
