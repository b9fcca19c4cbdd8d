package state

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/internal/durable"
)

// journal is the directory with the states that this machine sent to the backend or saw there. The
// relay writes what OpenTofu sends; see relay.Journal. Its newest entry is Ledger.State, unless it waits to be stored.
type journal struct {
	dir   string
	fault durable.Fault
}

// seenRun is the run ID of states that were seen on the backend.
const seenRun = "seen"

// entry is a state in the journal.
type entry struct {
	path string
	run  string
	body []byte
	meta api.Meta
}

// last returns the newest entry that matches, or nil. Damaged entries do not count.
func (j journal) last(matches func(relay.Entry) bool, meta *api.Meta) (*entry, error) {
	entries, err := relay.ReadJournal(j.dir)
	if err != nil {
		return nil, err
	}
	for _, e := range slices.Backward(entries) {
		if !matches(e) {
			continue
		}
		body, err := e.Read()
		if err != nil {
			return nil, err
		}
		if got, err := api.ParseMeta(body); err == nil && (meta == nil || got == *meta) {
			return &entry{path: e.Path, run: e.RunID, body: body, meta: got}, nil
		}
	}
	return nil, nil
}

// find returns the entry of a state, or nil.
func (j journal) find(meta api.Meta) (*entry, error) {
	return j.last(func(e relay.Entry) bool { return e.Serial == meta.Serial }, &meta)
}

// lastOf returns the last state of a run, or nil.
func (j journal) lastOf(run string) (*entry, error) {
	return j.last(func(e relay.Entry) bool { return e.RunID == run }, nil)
}

// where returns the entries that match, oldest first.
func (j journal) where(matches func(relay.Entry) bool) ([]relay.Entry, error) {
	entries, err := relay.ReadJournal(j.dir)
	return slices.DeleteFunc(entries, func(e relay.Entry) bool { return !matches(e) }), err
}

func anyEntry(relay.Entry) bool { return true }

// contains reports whether one of the entries has this state.
func contains(entries []relay.Entry, state []byte) (bool, error) {
	serial := serialOf(state)
	for _, e := range entries {
		if e.Serial != serial {
			continue
		}
		if body, err := e.Read(); err != nil || sameState(body, state) {
			return err == nil, err
		}
	}
	return false, nil
}

// lastShared returns the newest state that another journal has too, or nil.
func (j journal) lastShared(other journal) ([]byte, error) {
	ours, err := j.where(anyEntry)
	if err != nil {
		return nil, err
	}
	theirs, err := other.where(anyEntry)
	if err != nil {
		return nil, err
	}
	for _, e := range slices.Backward(ours) {
		body, err := e.Read()
		if err != nil {
			return nil, err
		}
		if isShared, err := contains(theirs, body); err != nil || isShared {
			return body, err
		}
	}
	return nil, nil
}

// open returns the journal of a run, and the serial of the state to write there.
func (j journal) open(run string, body []byte) (w *relay.Journal, serial uint64, err error) {
	meta, err := api.ParseMeta(body)
	if err != nil {
		return nil, 0, err
	}
	w, err = relay.OpenJournal(j.dir, run, j.fault)
	return w, meta.Serial, err
}

// add writes a state, reads it back, and returns the path of the entry.
func (j journal) add(op, run string, body []byte) (string, error) {
	w, serial, err := j.open(run, body)
	if err != nil {
		return "", err
	}
	path, err := w.Write(op, serial, body)
	if err != nil {
		return "", err
	}
	return path, readBack(path, body)
}

// addOnce adds a state to the journal, unless it is already the last one of the run.
func (j journal) addOnce(op, run string, body []byte) (string, error) {
	last, err := j.lastOf(run)
	if err == nil && last != nil && bytes.Equal(last.body, body) {
		return last.path, nil
	}
	return j.add(op, run, body)
}

// link makes an entry for a state that was saved outside of the journal.
func (j journal) link(run string, body []byte, target string) error {
	w, serial, err := j.open(run, body)
	if err != nil {
		return err
	}
	return w.Link(serial, target)
}

func readBack(path string, body []byte) error {
	saved, err := os.ReadFile(path)
	if err == nil && !bytes.Equal(saved, body) {
		err = errors.New("the content differs from what was written")
	}
	if err != nil {
		return fmt.Errorf("reading the saved state %q back: %w", path, err)
	}
	return nil
}

// sameState reports whether two states are equal, even if a server changed the layout of the JSON. Two
// absent states are equal.
func sameState(a, b []byte) bool {
	return len(a) == 0 && len(b) == 0 || relay.SameState(a, b)
}
