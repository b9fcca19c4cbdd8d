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
	case errors.Is(err, api.ErrUnreachable), isNotServing(err):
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
	if isDown(err) {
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
	d, err := s.records.localDraft()
	if err != nil {
		return err
	}
	c, err := s.compare(ctx, d, s.backend.body)
	switch {
	case err != nil:
	case c.standing == included: // moved by an earlier run
	case c.standing == ahead:
		err = s.send(ctx, d)
	default:
		err = s.refuse(c.conflict(d.path))
	}
	if err != nil {
		return err
	}
	s.Place = OnBackend
	s.moving = true
	return nil
}

// send replaces the state on the backend with the local one.
func (s *State) send(ctx context.Context, d draft) error {
	if err := s.Fault.At("migrate.sent"); err != nil {
		return err
	}
	s.records.Sent = &d.meta
	s.records.Served = &s.backend.served
	if err := s.records.save(); err != nil {
		return err
	}
	sent, err := s.replace(ctx, s.locks.record(s.backend.client), "migrate", d.entry, s.backend.body)
	if err != nil {
		return tfhosts.WithExit(tfhosts.ExitCodeOf(s.explain(err)), s.hint(err).Say("run the same command again; the state is safe in "+d.path),
			fmt.Errorf("moving the state to the backend: %w", err))
	}
	s.backend.body = sent
	return s.records.setBase(d.body) // colleagues may continue from it, even if this run does not finish the move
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
	if s.records.Mode == ModeDetached { // which needs the file
		s.records.Mode = ModeBootstrapping
	}
	if err := s.records.remember(s.backend.body); err != nil {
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
	return errors.Join(s.records.save(), os.RemoveAll(s.records.basePath()))
}

// useBackend records that the state on the backend is the valid one, whatever this machine had before.
func (s *State) useBackend() error {
	if _, err := os.Stat(s.records.localPath()); err == nil {
		return s.FinishMove()
	}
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
	ctx = context.WithoutCancel(ctx)
	body, err := notMoved{s.backend.client}.Get(ctx)
	if err != nil {
		return err
	}
	if err := s.checkFollows(ctx, body, s.backend.body); err != nil {
		return err
	}
	s.backend.body = body
	if err := s.records.remember(body); err != nil {
		return err
	}
	return s.records.putInFile("detach", ModeDetached, body, body)
}

// Reattach undoes Detach if the destroy has stored nothing, and the backend still has the same state. Otherwise, colleagues would
// continue with a state that this machine no longer reads. It reports whether the state is on the backend again.
func (s *State) Reattach(ctx context.Context) (bool, error) {
	local, err := readState(s.records.localPath())
	if err != nil || !sameState(local, s.backend.body) {
		return false, err
	}
	if waiting, err := s.records.waiting(); err != nil || len(waiting) > 0 {
		return false, err
	}
	stored, _ := s.backend.client.Get(context.WithoutCancel(ctx)) // an OpenTofu that was killed may have removed the backend
	if !sameState(stored, local) {
		return false, nil
	}
	return true, s.FinishMove()
}

// CheckSuperseded warns if a backend still answers after its destroy, with an old copy of the state. If somebody has changed that
// copy during the destroy, it returns an error with the exit code 3.
func (s *State) CheckSuperseded(ctx context.Context) error {
	if s.records.Mode != ModeDetached { // the state has never been on a backend
		return nil
	}
	sit, err := s.look(ctx, s.finder.find)
	if err != nil || !sit.reachable { // as expected
		return err
	}
	if sit.ofLocal == diverged {
		return s.refuse(sit.conflict)
	}
	s.Events.Warn("detach", fmt.Sprintf("the backend at %s still answers; it has a superseded copy of the state", s.backend.served.Address))
	return nil
}
