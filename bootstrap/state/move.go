package state

import (
	"context"
	"errors"
	"fmt"
	"os"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// BeginFirstCycle records that the local file is the state until it is moved to the backend. It
// reports whether an earlier run has begun before.
func (s *State) BeginFirstCycle() (resumed bool, err error) {
	if err := s.Fault.At("cycle1.ledger"); err != nil {
		return false, err
	}
	s.records.Mode = ModeBootstrapping
	_, serr := os.Stat(s.records.localPath())
	return serr == nil, s.records.save()
}

// BackendAnswers reports whether the backend answers now.
func (s *State) BackendAnswers(ctx context.Context) (bool, error) {
	b, err := s.finder.find(ctx, s.records.Served)
	switch {
	case errors.Is(err, api.ErrUnreachable):
		return false, nil
	case err != nil:
		return false, err
	}
	return true, b.Close()
}

// AwaitBackend waits until the backend that the first cycle has deployed responds.
func (s *State) AwaitBackend(ctx context.Context) error {
	s.Events.Phase("wait", "for the backend to answer")
	if err := s.Fault.At("wait.begin"); err != nil {
		return err
	}
	b, err := s.finder.wait(ctx, s.records.Served)
	if errors.Is(err, api.ErrUnreachable) || errors.Is(err, api.ErrUnavailable) {
		return tfhosts.WithExit(tfhosts.ExitUnreachable,
			"check why the state server does not answer, then run the same command again; the state is safe in "+s.records.localPath(),
			fmt.Errorf("waiting for the backend: %w", err))
	}
	s.backend = b
	return s.explain(err)
}

// SendToBackend copies the local state to the backend. It sends the bytes of the file, so lineage
// and serial stay: "init -migrate-state" and "state push" change both on an empty backend, and
// replace the state of somebody else. The caller checks the copy and calls FinishMove.
func (s *State) SendToBackend(ctx context.Context) error {
	s.Events.Phase("migrate", "moving the state to "+s.Address())
	body, err := os.ReadFile(s.records.localPath())
	if err != nil {
		return fmt.Errorf("reading the local state: %w", err)
	}
	meta, err := api.ParseMeta(body)
	if err != nil {
		return err
	}
	base := s.backend.body
	if base != nil && !sameState(base, body) {
		have, err := api.ParseMeta(base)
		if err != nil {
			return err
		}
		switch have.Compare(meta) {
		case api.Unrelated:
			return s.refuse(decision{lost: fmt.Sprintf("the state on the backend has the lineage %s, but the local one has %s", have.Lineage, meta.Lineage)})
		case api.Newer, api.Conflicting: // moved by an earlier run
			s.Place = OnBackend
			s.moving = true
			return nil
		}
	}
	if err := s.Fault.At("migrate.sent"); err != nil {
		return err
	}
	s.records.Sent = &meta
	s.records.Served = &s.backend.served
	if err := s.records.save(); err != nil {
		return err
	}
	if err := s.locks.put(ctx, s.locks.record(s.backend.client), "migrate", body, base); err != nil {
		return tfhosts.WithExit(tfhosts.ExitCodeOf(s.explain(err)), "run the same command again; the state is safe in "+s.records.localPath(),
			fmt.Errorf("moving the state to the backend: %w", err))
	}
	s.backend.body = body
	s.Place = OnBackend
	s.moving = true
	return nil
}

// Address returns the address at which the backend answered, for messages.
func (s *State) Address() string {
	if s.Setup.IsLocal() {
		return "this machine"
	}
	return s.backend.served.Address
}

// FinishMove makes the copy on the backend the state, and the local file its marker.
func (s *State) FinishMove() error {
	if err := s.Fault.At("migrate.rename"); err != nil {
		return err
	}
	if err := os.Rename(s.records.localPath(), s.records.markerPath()); err != nil {
		return fmt.Errorf("marking the local state as moved: %w", err)
	}
	if err := durable.SyncDir(s.dir.Path); err != nil {
		return err
	}
	if err := s.Fault.At("migrate.done"); err != nil {
		return err
	}
	s.moving = false
	s.records.Mode = ModeRemote
	s.records.Sent = nil
	s.records.Served = &s.backend.served
	return s.records.remember(s.backend.body)
}

// CanDetach reports whether there is a state on the backend that a destroy of the backend would lose.
func (s *State) CanDetach() bool {
	return s.Place == OnBackend && s.backend.body != nil
}

// Detach moves the state from the backend to the local file, before a destroy removes the backend.
// The lock of the backend is held until unlock is called, after the destroy. Each step can be
// repeated.
func (s *State) Detach(ctx context.Context) (unlock func() error, err error) {
	s.Events.Phase("detach", "moving the state from the backend to "+s.records.localPath())
	_, unlock, err = s.locks.take(ctx, s.locks.record(s.backend.client), "detach")
	if err != nil {
		return nil, err
	}
	if err := s.detach(ctx); err != nil {
		return nil, errors.Join(err, unlock())
	}
	s.Place = InFile
	return unlock, nil
}

func (s *State) detach(ctx context.Context) error {
	if err := s.Fault.At("detach.get"); err != nil {
		return err
	}
	body, err := s.backend.client.Get(context.WithoutCancel(ctx))
	if err != nil {
		return err
	}
	meta, err := api.ParseMeta(body)
	if err != nil {
		return err
	}
	if s.records.known() && meta.Lineage != s.records.State.Lineage {
		return s.refuse(decision{lost: fmt.Sprintf("the state on the backend has the lineage %s, but this machine last saw %s there", meta.Lineage, s.records.State.Lineage)})
	}
	s.backend.body = body
	return s.records.putInFile("detach", ModeDetached, body)
}

// Reattach undoes Detach if nothing was changed since. The backend, whose lock is still held, has
// the same state.
func (s *State) Reattach() error {
	if s.StoredCount() > 0 {
		return nil
	}
	s.records.Mode = ModeRemote
	if err := s.records.save(); err != nil {
		return err
	}
	return s.FinishMove()
}

// CheckSuperseded warns if a backend still answers after its destroy, with an old copy of the
// state. An interrupted destroy may have left a lock there.
func (s *State) CheckSuperseded(ctx context.Context) error {
	b, err := s.finder.find(ctx, s.records.Served)
	if err != nil { // as expected
		return nil
	}
	if s.ReclaimOwnLock && !b.gone {
		err = s.locks.reclaim(ctx, b.client)
	}
	s.Events.Warn("detach", fmt.Sprintf("the backend at %s still answers; it has a superseded copy of the state", b.served.Address))
	return errors.Join(err, b.Close())
}
