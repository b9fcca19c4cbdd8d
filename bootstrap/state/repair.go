package state

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
)

// A state that could not be stored is always in the journal. If a save fails, OpenTofu writes
// errored.tfstate, which is copied there first. The ledger names the runs whose last state may not
// be stored yet, and the next run stores it.

// repair cleans up after earlier runs: it releases their locks and stores their states, before anything is
// planned. A plan based on an older state would deploy everything again.
func (s *State) repair(ctx context.Context, sit situation) (situation, error) {
	answers := s.backend != nil && !s.backend.gone
	if !s.Verb.Writes {
		if answers { // a plan may take the lock, too
			if err := s.locks.reclaim(ctx, s.backend.client); err != nil {
				s.Events.Warn("reclaim", err.Error())
			}
			return sit, s.warnAboutWaiting(sit.backend)
		}
		return sit, nil
	}
	if err := errors.Join(s.dir.Salvage(), s.records.collect(), s.dir.Sweep()); err != nil {
		return sit, err
	}
	file := s.records.localFile()
	held, err := file.Holder()
	if err == nil && held != nil { // this run holds the lock of the working directory, so the holder is dead
		err = unlock(ctx, file, *held)
	}
	if err != nil {
		return sit, err
	}
	if answers && s.Verb.Name != forceUnlock { // force-unlock releases the lock that the user names
		if err := s.locks.reclaim(ctx, s.backend.client); err != nil {
			return sit, err
		}
	}
	if s.Verb.Name == forceUnlock || s.Verb.Name == push {
		return sit, nil
	}
	if sit.isInFile() {
		base, err := readState(s.records.localPath())
		if err == nil {
			_, err = s.records.storeWaiting(ctx, s.locks, file, base)
		}
		if err == nil {
			sit.local, sit.marker, err = s.records.localState()
		}
		return sit, err
	}
	// A lost state must not be replaced by an old one.
	if !sit.reachable || sit.gone || decide(sit).lost != "" {
		return sit, nil
	}
	s.backend.body, err = s.records.storeWaiting(ctx, s.locks, s.locks.record(s.backend.client), s.backend.body)
	if err != nil {
		return sit, err
	}
	return sit.withBackend(s.backend, s.Setup.Nodes), nil
}

// warnAboutWaiting warns a verb that only reads, if the backend does not have the state of an earlier run yet.
func (s *State) warnAboutWaiting(stored *api.Meta) error {
	holder, err := workdir.Holder(s.dir.Path)
	if err != nil || holder != "" { // the newest state of a running verb is in the journal
		return err
	}
	waiting, err := s.records.waiting()
	if err == nil && slices.ContainsFunc(waiting, func(e *entry) bool { return stored != nil && e.meta.Compare(*stored) == api.Newer }) {
		s.Events.Warn("journal", "the state of an earlier run is not stored yet, so the result is out of date; the next apply stores it first")
	}
	return err
}

// storeWaiting stores the states that earlier runs could not store. base is what upstream has; the
// new state is returned.
func (r *records) storeWaiting(ctx context.Context, l *locks, upstream relay.Upstream, base []byte) ([]byte, error) {
	damaged, err := unstored(r.dir)
	if err != nil {
		return nil, err
	}
	for _, path := range damaged {
		if err := damagedState(path); err != nil {
			return nil, err
		}
	}
	waiting, err := r.waiting()
	if err != nil {
		return nil, err
	}
	for _, e := range waiting {
		if base, err = r.storeAgain(ctx, l, upstream, e, base); err != nil {
			return nil, notStored(e.path, err)
		}
	}
	return base, nil
}

// storeAgain stores a state that waits, unless upstream has it or a newer one.
func (r *records) storeAgain(ctx context.Context, l *locks, upstream relay.Upstream, e *entry, base []byte) ([]byte, error) {
	body := e.body
	switch {
	case base != nil:
		stored, err := api.ParseMeta(base)
		if err != nil {
			return nil, err
		}
		switch e.meta.Compare(stored) {
		case api.Same:
			return base, nil
		case api.Unrelated:
			return nil, fmt.Errorf("its lineage is %s, but the lineage on the backend is %s", e.meta.Lineage, stored.Lineage)
		case api.Older:
			r.events.Notice(fmt.Sprintf("the state in %s (serial %d) was replaced by serial %d on the backend", e.path, e.meta.Serial, stored.Serial))
			return base, nil
		case api.Conflicting:
			if sameState(base, e.body) {
				return base, nil
			}
			ours, err := r.journal.sent(base)
			if err != nil {
				return nil, err
			}
			if !ours {
				return nil, fmt.Errorf("another run has stored a state with the same serial, %d; compare both", stored.Serial)
			}
			if e.meta.Encrypted {
				return nil, fmt.Errorf("the state on the backend has the same serial, %d, and the serial of an encrypted state cannot be raised", stored.Serial)
			}
			if body, err = sjson.SetBytes(e.body, "serial", stored.Serial+1); err != nil {
				return nil, fmt.Errorf("raising its serial: %w", err)
			}
		}
	case r.known() && r.State.Lineage != e.meta.Lineage:
		// While the backend is empty, OpenTofu invents a new lineage for each attempt.
		if e.meta.Encrypted {
			return nil, fmt.Errorf("its lineage is %s, but this machine last saw %s", e.meta.Lineage, r.State.Lineage)
		}
		var err error
		if body, err = sjson.SetBytes(e.body, "lineage", r.State.Lineage); err != nil {
			return nil, fmt.Errorf("setting its lineage: %w", err)
		}
	}
	r.events.Report("salvage", fmt.Sprintf("storing the state with serial %d that an earlier run could not store", e.meta.Serial))
	if err := l.put(ctx, upstream, "salvage", body, base); err != nil {
		return nil, err
	}
	return body, r.remember(body)
}
