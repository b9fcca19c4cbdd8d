package machines

import (
	"maps"
	"slices"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Begin notes what a plan may do to machines before it is applied, so that the next apply can complete it. approved are the changes
// that had consent.
func (k Known) Begin(planned *tofu.Planned, approved Changes) {
	n := k.Notes
	for _, c := range planned.Others {
		if creates(c) {
			n.Creates[c.Address] = workdir.Creation{Begun: time.Now(), Replaces: hashBefore(c)}
		} else if c.Imported || c.Was != "" {
			delete(n.Creates, c.Address)
		}
	}
	for name, c := range approved {
		n.Approved = append(n.Approved, name)
		if c.Loses != nil {
			n.Destroys = append(n.Destroys, name)
		}
	}
	slices.Sort(n.Approved)
	slices.Sort(n.Destroys)
	n.Approved = slices.Compact(n.Approved)
	n.Destroys = slices.Compact(n.Destroys)
}

// Succeed notes that the plan of Begin was applied, so the resources that it has replaced are certainly gone.
func (k Known) Succeed(planned *tofu.Planned) {
	for _, c := range planned.Others {
		if creates(c) {
			k.Notes.Creates[c.Address] = workdir.Creation{Begun: k.Notes.Creates[c.Address].Begun}
		}
	}
}

// End drops the notes of Begin after the file was written. If machines are missing, it keeps the resources that are half created.
func (k Known) End(after *tofu.Planned, o Outcome) {
	k.Notes.Approved = nil
	k.Notes.Destroys = nil
	tainted := addressesOf(after.Others, isTainted)
	maps.DeleteFunc(k.Notes.Creates, func(address string, _ workdir.Creation) bool {
		return len(o.Missing) == 0 || !slices.Contains(tainted, address)
	})
}

// Outcome is what has become of some changes. The lists have the sorted names of entries.
type Outcome struct {
	// File is the new content of the file, and New has a note for each machine that was created.
	File map[string]tfhosts.Machine
	New  map[string]workdir.NewMachine
	// Missing are in the output, but their machines do not exist or are not complete.
	Missing []string
	// Gone had a machine that no longer exists. The steps that have run there went with it.
	Gone []string
	// SameID may have a new machine that the file cannot tell from the old one, so no trigger of their nodes changes.
	SameID []string
}

// Follow returns the outcome of some changes, given a plan that was made after their apply. After a failure, the state lacks the
// whole output, but a plan has the entries that are complete.
func (k Known) Follow(changes Changes, after *tofu.Planned) (Outcome, error) {
	entries, err := k.readOutput(after.Machines)
	if err != nil {
		return Outcome{}, err
	}
	if err := k.checkAddresses(entries); err != nil {
		return Outcome{}, err
	}
	o := Outcome{File: map[string]tfhosts.Machine{}, New: map[string]workdir.NewMachine{}}
	maps.Copy(o.File, k.Setup.Machines)
	for _, name := range tfhosts.SortedNames(changes) {
		entry, stays := entries[name]
		is, _ := owners(after, entry.ID, true)
		if exists := entry.ID != "" && !entry.unknown && !allOf(is, creates); exists {
			k.followEntry(&o, after, name, changes[name], entry.Machine)
			continue
		}
		if stays {
			o.Missing = append(o.Missing, name)
		}
		was, _ := owners(after, o.File[name].ID, false)
		survives := allOf(was, func(c tofu.Change) bool { return c.Reason != "tainted" })
		switch isGone := slices.Contains(k.Notes.Destroys, name) && !survives; {
		case isGone: // a cloud gives its address to somebody else
			o.Gone = append(o.Gone, name)
			delete(o.File, name)
		case !stays && changes[name].Loses == nil:
			delete(o.File, name)
		}
	}
	return o, nil
}

// followEntry adds a machine that exists to an outcome.
func (k Known) followEntry(o *Outcome, after *tofu.Planned, name string, change Change, m tfhosts.Machine) {
	old := k.Setup.Machines[name]
	is, isExact := owners(after, m.ID, true)
	mayBeNew := k.createdBefore(is) || change.IsNew() || k.mayBeOld(is)
	isNew := mayBeNew && !k.mayBeOld(is)
	if mayBeNew && (old.ID == "" || old.ID == m.ID) {
		o.SameID = append(o.SameID, name)
	}
	if old.ID != "" && (mayBeNew || old.ID != m.ID) {
		o.Gone = append(o.Gone, name)
	}
	if isNew {
		note := workdir.NewMachine{ID: m.ID}
		if isExact && k.createdBefore(is) { // only if one of our resources has its ID
			note.Created = k.Notes.Creates[is[0].Address].Begun
		}
		o.New[name] = note
	} else if m.HostKey == "" {
		for _, known := range k.Setup.Machines { // the entry may have been renamed
			if known.ID == m.ID {
				m.HostKey = known.HostKey
			}
		}
	}
	o.File[name] = m
}
