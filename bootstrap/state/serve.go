package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Serve starts the relay, through which OpenTofu reads and writes the state where it is. StopServing ends
// it. After an interrupt, the relay still stores what OpenTofu sends.
//
// The retry settings of the setup apply to the relay: its client tries once, so that the relay notices
// every lost answer. A writing run is in the ledger before its tofu starts.
func (s *State) Serve(ctx context.Context) (relay.Endpoint, error) {
	b := s.Setup.Backend
	cfg := relay.Config{
		JournalDir: s.records.journal.dir, RunID: s.dir.Run.RunID, LockInfo: s.dir.Run.Encode(), InUse: s.records.markLock,
		Events: s.Events, Fault: s.Fault, FirstTries: b.RetryMax + 1, RetryWaitMin: b.RetryWaitMin, RetryWaitMax: b.RetryWaitMax,
		AllowRewind: s.Force, ReadOnly: !s.Verb.Writes, SkipEmpty: s.Verb.Name != push,
	}
	if s.Setup.IsLocal() {
		cfg.MaxWait = localRetryTime
	}
	if s.Verb.Name == push { // the user has the file
		cfg.JournalDir = ""
	} else if s.isRecorded() {
		cfg.OnRead = s.records.rememberRead
		cfg.OnStored = s.records.remember
	}
	kind := upstreamFile
	if s.Place == OnBackend {
		kind = upstreamBackend
		cfg.Upstream = s.upstream()
		cfg.Seen = s.backend.body
		cfg.Contacted = true
		if s.isRecorded() && !s.moving && s.Verb.Name != push { // if an earlier run sent the state to the backend, it has arrived
			s.records.Mode = ModeRemote
			s.records.Sent = nil
		}
		s.records.Served = &s.backend.served
	} else {
		file := s.records.localFile()
		if s.Force {
			file.AllowRewind()
		}
		cfg.Upstream = file
	}
	r, err := relay.New(cfg)
	if err != nil {
		return relay.Endpoint{}, err
	}
	endpoint, err := r.Start(ctx)
	if err != nil {
		return endpoint, err
	}
	s.relay = r
	s.unwatch = context.AfterFunc(ctx, r.Interrupted)
	if !s.isRecorded() { // an earlier run may have a state that waits to be stored
		return endpoint, nil
	}
	s.records.Project.Setup = cmp.Or(s.records.Project.Setup, s.Setup.LocalAddress)
	s.records.Run = &RunRef{
		Run: s.dir.Run, Verb: s.Verb.Name, Engine: s.Engine, Port: endpoint.Port, Username: endpoint.Username, Password: endpoint.Password, Upstream: kind,
	}
	return endpoint, s.records.save()
}

// upstream returns the backend as the relay uses it.
func (s *State) upstream() relay.Upstream {
	c := s.locks.record(s.backend.once(s.Force))
	if s.backend.movedTo() == "" { // otherwise, the user has chosen the old copy
		c = notMoved{c}
	}
	if s.backend.gone {
		return givenUp{c}
	}
	return c
}

// givenUp is a backend whose lost state the user has given up. OpenTofu sees a backend without a state.
type givenUp struct{ relay.Upstream }

func (g givenUp) Get(ctx context.Context) ([]byte, error) {
	body, err := g.Upstream.Get(ctx)
	if errors.Is(err, api.ErrGone) {
		return nil, api.ErrNotFound
	}
	return body, err
}

// isRecorded reports whether the run changes what this machine knows about the state.
func (s *State) isRecorded() bool {
	return s.Verb.Writes && s.Verb.Name != forceUnlock && !s.isLost
}

// StopServing releases the lock of Hold or one that OpenTofu left, and records the last state.
func (s *State) StopServing() error {
	if s.relay == nil {
		return nil
	}
	s.endChecks()
	r := s.relay
	s.relay = nil
	s.unwatch()
	return s.endServing(r, s.isRecorded())
}

// endServing ends a relay whose tofu has ended. It releases the lock if that tofu left it, and with record
// it records the last state. The relay stops first: if tofu was killed, its last request may still arrive.
func (s *State) endServing(r *relay.Relay, record bool) error {
	err := closeRelay(r)
	if _, held := r.Held(); err == nil && held {
		if err = s.Fault.At("lock.release"); err == nil {
			ctx, cancel := context.WithTimeout(context.Background(), cleanupTime)
			defer cancel()
			err = r.Release(ctx)
		}
	}
	if !record {
		return err
	}
	if body, ok := r.LastState(); ok && s.Verb.Name != push { // see AfterPush
		err = errors.Join(err, s.records.rememberRead(body))
	}
	return errors.Join(err, s.records.save())
}

func closeRelay(r *relay.Relay) error {
	ctx, cancel := context.WithTimeout(context.Background(), cleanupTime)
	defer cancel()
	return r.Close(ctx)
}

// IsServed reports whether OpenTofu can use the state now.
func (s *State) IsServed() bool { return s.relay != nil }

// Served is the state as OpenTofu last read or stored it; nil if there is none.
func (s *State) Served() []byte {
	if s.relay == nil {
		return nil
	}
	body, _ := s.relay.LastState()
	return body
}

// StoredCount returns how many states OpenTofu has stored.
func (s *State) StoredCount() int {
	if s.relay == nil {
		return 0
	}
	return s.relay.StoredCount()
}

// Failure returns why the state could not be served to OpenTofu, or nil.
func (s *State) Failure() error {
	if s.relay == nil {
		return nil
	}
	if h, ok := s.relay.LockHolder(); ok {
		return lockedError(&api.LockedError{Holder: h})
	}
	err := s.relay.LastError()
	if s.Verb.Name == forceUnlock && errors.Is(err, api.ErrForbidden) { // the password is right, because the state was read
		return tfhosts.WithExit(tfhosts.ExitFailed, "run the command as the backend's user who took the lock, or as an admin",
			fmt.Errorf("your user may not release this lock: %w", err))
	}
	return s.explain(err)
}

// Known returns the state as this run found it, before OpenTofu changed it; nil if there is none.
func (s *State) Known() ([]byte, error) {
	if s.Place == OnBackend {
		return s.backend.body, nil
	}
	return readState(s.records.localPath())
}

// Read returns the state as it is now; nil if there is none.
func (s *State) Read(ctx context.Context) ([]byte, error) {
	if s.Place != OnBackend {
		return s.Known()
	}
	body, err := s.backend.client.Get(ctx)
	switch {
	case errors.Is(err, api.ErrNotFound):
		return nil, nil
	case err != nil && ctx.Err() != nil:
		return nil, interrupted("reading the state")
	}
	return body, err
}

// CheckStored reads the state back after OpenTofu stored one: a proxy in front of the backend may
// confirm a state that never arrives.
func (s *State) CheckStored(ctx context.Context) error {
	if s.Place != OnBackend || s.StoredCount() == 0 {
		return nil
	}
	if err := s.Fault.At("apply.check"); err != nil {
		return err
	}
	have, err := s.backend.client.Get(context.WithoutCancel(ctx)) // an interrupt does not skip the check
	if err != nil {
		return s.explain(fmt.Errorf("reading the stored state back: %w", err))
	}
	return s.checkFollows(context.WithoutCancel(ctx), have, s.Served())
}

// checkFollows returns an error with the exit code 3 if the state of the backend does not follow one that it had earlier in this run.
func (s *State) checkFollows(ctx context.Context, stored, earlier []byte) error {
	if follows, err := s.follows(ctx, stored, earlier); err != nil || follows {
		return err
	}
	now, noState := api.ParseMeta(stored)
	before, noEarlier := api.ParseMeta(earlier)
	return cmp.Or(errors.Join(noState, noEarlier), s.refuse(decideWentBack(now, before, "")))
}

// SaveRejected saves the state of the last OpenTofu command in the journal if the backend rejected
// it, and returns an error with the exit code 7. Otherwise it returns nil. The state comes from
// errored.tfstate, which OpenTofu writes before it exits, or from the relay if OpenTofu could not
// write that file.
func (s *State) SaveRejected() error {
	errored := erroredPath(s.dir)
	body, _ := os.ReadFile(errored)
	if _, err := api.ParseMeta(body); err != nil {
		body = nil
		if s.relay != nil && s.Verb.Name != push {
			body = s.relay.Refused()
		}
	}
	run := s.dir.Run.RunID
	if body == nil {
		return tfhosts.WithExit(tfhosts.ExitSalvage, "", errors.Join(s.records.collectErrored(errored, run), damagedState(errored)))
	}
	path, err := s.records.journal.addOnce("collect", run, body)
	if err != nil {
		path, err = s.records.saveElsewhere(run, body, err, s.LastResort)
	}
	if err == nil {
		err = removeCollected(errored)
	}
	if err != nil {
		return tfhosts.WithExit(tfhosts.ExitSalvage, "", err)
	}
	why := errors.New("the backend did not accept it")
	if s.relay != nil && s.relay.LastError() != nil {
		why = fmt.Errorf("%w: %w", why, s.relay.LastError())
	}
	if errors.Is(why, api.ErrStale) || errors.Is(why, api.ErrLocked) || errors.Is(why, api.ErrNotLocked) {
		if conflict := s.findConflict(); conflict != nil {
			return conflict
		}
	}
	return notStored(path, why)
}

// findConflict returns the error that the next run would get for the state that waits, if another run has written the state. If it
// cannot find that out, it returns nil, and the next run checks again.
func (s *State) findConflict() error {
	ctx, cancel := context.WithTimeout(context.Background(), cleanupTime)
	defer cancel()
	stored, unread := s.Read(ctx)
	d, unknown := s.records.lastKnown()
	if unread != nil || unknown != nil {
		return nil
	}
	if c, err := s.compare(ctx, d, stored); err == nil && c.standing == diverged {
		return notReplaced(c.conflict(d.path))
	}
	return nil
}

func erroredPath(dir *workdir.Dir) string { return filepath.Join(dir.RunPath, workdir.ErroredState) }
