package state

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A state that could not be stored is always in the journal. If a save fails, OpenTofu writes
// errored.tfstate, which is copied there first. The next run stores it, if compare allows that.

// repair cleans up after earlier runs: it releases their locks and stores their states, before anything is
// planned. A plan based on an older state would deploy everything again.
func (s *State) repair(ctx context.Context, sit situation) (situation, error) {
	answers := s.backend != nil && !s.backend.gone
	if !s.Verb.Writes {
		if answers { // a plan may take the lock, too
			if err := s.locks.reclaim(ctx, s.backend.client); err != nil {
				s.Events.Warn("reclaim", err.Error())
			}
			return sit, s.warnAboutWaiting()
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
		stored, err := readState(s.records.localPath())
		if err == nil {
			_, err = s.storeWaiting(ctx, file, stored)
		}
		if err != nil {
			return sit, err
		}
		return s.reassess(ctx, sit)
	}
	// A lost state must not be replaced by an old one.
	if !sit.reachable || sit.gone || decide(sit).lost != "" {
		return sit, nil
	}
	before := s.backend.body
	s.backend.body, err = s.storeWaiting(ctx, s.locks.record(s.backend.client), before)
	if err != nil || sameState(before, s.backend.body) {
		return sit, err
	}
	return s.reassess(ctx, sit)
}

// warnAboutWaiting warns a verb that only reads, if the backend does not have the state of an earlier run yet.
func (s *State) warnAboutWaiting() error {
	holder, err := workdir.Holder(s.dir.Path)
	if err != nil || holder != "" { // the newest state of a running verb is in the journal
		return err
	}
	waiting, err := s.records.waiting()
	if slices.ContainsFunc(waiting, func(d draft) bool { return !sameState(d.body, s.backend.body) }) {
		s.Events.Warn("journal", "the state of an earlier run is not stored yet, so the result may be out of date",
			tfhosts.Advise("to store it", tfhosts.Cmd("state restore"))...)
	}
	return err
}

// storeWaiting stores the states that earlier runs could not store. stored is what upstream has; the
// new state is returned.
func (s *State) storeWaiting(ctx context.Context, upstream relay.Upstream, stored []byte) ([]byte, error) {
	if err := s.records.checkUndamaged(); err != nil {
		return nil, err
	}
	waiting, err := s.records.waiting()
	if err != nil {
		return nil, err
	}
	for _, d := range waiting {
		if stored, err = s.salvage(ctx, upstream, d, stored); err != nil {
			return nil, err
		}
		if err := s.records.settle(d, stored); err != nil {
			return nil, err
		}
	}
	return stored, nil
}

// salvage stores one state that waits, and returns what upstream has afterwards.
func (s *State) salvage(ctx context.Context, upstream relay.Upstream, d draft, stored []byte) ([]byte, error) {
	c, err := s.compare(ctx, d, stored)
	switch {
	case err != nil:
		return nil, notStored(d.path, err)
	case c.standing == included:
		return stored, nil
	case c.standing == ahead:
		s.Events.Report("salvage", fmt.Sprintf("storing the state with serial %d that an earlier run could not store", d.meta.Serial))
		if stored, err = s.replace(ctx, upstream, "salvage", d.entry, stored); err != nil {
			return nil, notStored(d.path, err)
		}
		return stored, nil
	case s.Verb.Name == restore:
		return s.mergeInto(ctx, upstream, d, c, stored)
	case s.AllowLost:
		return stored, s.abandon(d)
	}
	return nil, notReplaced(c.conflict(d.path))
}

// abandon keeps a copy of a state that the user has decided against.
func (s *State) abandon(d draft) error {
	path, err := s.records.keep(d.body)
	if err == nil {
		s.Events.Notice("continuing without a state that was never stored; it is kept in " + path)
	}
	return err
}

// notReplaced returns the error of a state that waits, and conflicts with the stored one (exit code 7).
func notReplaced(conflict decision) error {
	return tfhosts.WithExit(tfhosts.ExitSalvage, conflict.hint, errors.New("another run has written the state: "+conflict.lost))
}
