package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/tidwall/gjson"
	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// movedKey marks the old copy of a state that was moved, and has its new address. Without it, a checkout with the old
// address would continue with a second state. The address is only printed, never used.
const movedKey = "tf_hosts_moved_to"

// movedTo returns where the state of a server was moved to, or "".
func (b *server) movedTo() string { return movedTo(b.state()) }

func movedTo(state []byte) string { return tfhosts.Printable(gjson.GetBytes(state, movedKey).Str) }

// notMoved refuses a state that somebody moves during this run. OpenTofu would drop the mark, and continue with the old copy.
type notMoved struct{ relay.Upstream }

func (n notMoved) Get(ctx context.Context) ([]byte, error) {
	body, err := n.Upstream.Get(ctx)
	if to := movedTo(body); to != "" {
		d := decideMoved(to)
		return nil, tfhosts.WithExit(tfhosts.ExitLostState, d.hint, fmt.Errorf("%w: during this run, %s", api.ErrStale, d.lost))
	}
	return body, err
}

// SetupAdvice returns how to change the setup file for a state at an address.
func SetupAdvice(address string) string {
	switch {
	case address == tfhosts.LocalState:
		return `on the machine that has the state, remove "state", http_backend and self_backend from the setup file`
	case tfhosts.IsStore(address):
		return fmt.Sprintf(`name only the new address in the setup file: "state": %q`, address)
	}
	return fmt.Sprintf(`name only the new address in the setup file: "http_backend": { "address": %q }`, address)
}

// Migrate moves a state to the address in the setup. from is the setup with the old address. If it is nil, Migrate
// moves the state that this machine keeps for the setup.
func Migrate(ctx context.Context, dir *workdir.Dir, cfg Config, from *tfhosts.Setup) (err error) {
	s, err := newState(dir, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	if from != nil {
		return s.reportMove(s.moveFrom(ctx, from))
	}
	switch err := s.prepare(ctx); {
	case s.backend.movedTo() == tfhosts.LocalState && cfg.Setup.LocalAddress != "" && !cfg.Setup.IsLocal(): // it comes back
		local := *cfg.Setup
		local.Backend = tfhosts.HTTPBackend{Address: local.LocalAddress}
		local.Self = nil
		return s.reportMove(s.moveFrom(ctx, &local))
	case err != nil:
		return err
	case s.Place == Unmoved:
		if err := s.SendToBackend(ctx); err != nil {
			return err
		}
		return s.reportMove(s.FinishMove())
	case s.backend.body == nil:
		return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("if you moved the project, a plan finds its state", tfhosts.Cmd("plan")).
			Advise("if the state is on a server", tfhosts.Cmd("state migrate", "--from", "ADDRESS")).Advise("otherwise deploy the fleet", tfhosts.Cmd("apply")),
			errors.New("this machine keeps no state of this setup, so there is nothing to move"))
	}
	s.Events.Notice("nothing to move: the state is already where the setup expects it")
	return nil
}

// reportMove reports a move that has ended without an error, and returns err.
func (s *State) reportMove(err error) error {
	if err == nil {
		s.Events.Notice("the state has moved to " + s.Address())
	}
	return err
}

// moveFrom copies the state of another address here, and then marks the old copy. It holds the lock of the old address
// for both steps, and each step can be repeated.
func (s *State) moveFrom(ctx context.Context, from *tfhosts.Setup) (err error) {
	if from.Backend.Address == s.Setup.Backend.Address {
		return tfhosts.WithExit(tfhosts.ExitUsage, "put the new address into the setup file first", errors.New("the old and the new address of the state are the same"))
	}
	dir, err := workdir.Open(ctx, workdir.Path(s.StateDir, from.Backend.Address), workdir.Options{Verb: migrate, Writes: true, Notice: s.Events.Notice})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	cfg := s.Config
	cfg.Setup = from
	old, err := newState(dir, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, old.Close()) }()
	sit, err := old.reachForMove(ctx)
	if err != nil {
		return atOldAddress(err)
	}
	if sit.backend == nil {
		return tfhosts.WithExit(tfhosts.ExitLostState, "check the old address", fmt.Errorf("there is no state %s, so there is nothing to move", atAddress(from.Backend.Address)))
	}
	if d := decide(sit); d.lost != "" && sit.movedTo == "" {
		return atOldAddress(old.refuse(d))
	}
	if _, err := s.reachForMove(ctx); err != nil {
		return err
	}
	s.Events.Phase("migrate", "moving the state from "+old.Address()+" to "+s.Address())
	ctx = context.WithoutCancel(ctx) // complete it after an interrupt
	id, release, err := old.locks.take(ctx, old.locks.record(old.backend.client), "leave")
	if err != nil {
		return old.explain(err)
	}
	defer func() { err = errors.Join(err, release()) }()
	if old.backend.body, err = old.backend.client.Get(ctx); err != nil {
		return old.explain(err)
	}
	if err := s.copyFrom(ctx, old); err != nil {
		return s.explain(err)
	}
	if err := dir.CopyHostData(s.dir.Path, s.Fault); err != nil {
		return err
	}
	s.records.MovedTo = ""
	s.records.Project = old.records.Project
	isCarried, err := s.carryWaiting(old)
	if err != nil {
		return err
	}
	if err := old.markMoved(ctx, id, s.Setup); err != nil {
		return tfhosts.WithExit(tfhosts.ExitFailed, "run the same command again", fmt.Errorf("the state was copied, but the old copy is not marked as moved: %w", err))
	}
	if from.IsLocal() {
		err = old.records.moveTo(s.Setup.Backend.Address)
	}
	if err != nil || !isCarried {
		return err
	}
	if err := s.SendToBackend(ctx); err != nil {
		return err
	}
	return s.FinishMove()
}

// carryWaiting records the copied state as the valid one. But a state may still wait at either address, because a colleague had marked that
// copy as moved. Then it becomes the local state here, and carryWaiting returns true.
func (s *State) carryWaiting(old *State) (bool, error) {
	for _, from := range []*records{old.records, s.records} {
		waiting, err := from.waiting()
		if err != nil {
			return false, err
		}
		if len(waiting) > 0 {
			if err := s.records.putInFile("takeover", ModeBootstrapping, waiting[0].body, waiting[0].base); err != nil {
				return false, err
			}
			return true, from.settle(waiting[0], waiting[0].body)
		}
	}
	return false, s.useBackend()
}

// atOldAddress corrects the hint of a lost or conflicting state, whose commands would work on the new address.
func atOldAddress(err error) error {
	exit, ok := errors.AsType[*tfhosts.ExitError](err)
	if !ok || exit.Code != tfhosts.ExitLostState && exit.Code != tfhosts.ExitSalvage {
		return err
	}
	return tfhosts.WithExit(exit.Code, append(tfhosts.Say("first repair the state, with its old address in the setup file"), exit.Hint...), exit.Err)
}

// reachForMove finds the backend, and stores what earlier runs could not store there.
func (s *State) reachForMove(ctx context.Context) (situation, error) {
	sit, err := s.findAndRepair(ctx)
	switch {
	case err != nil:
		return sit, s.explain(err)
	case !sit.reachable:
		return sit, s.unreachableError(sit.backendErr, s.records.known())
	case sit.ofLocal == diverged, sit.wentBack:
		return sit, s.refuse(sit.conflict)
	case sit.isInFile():
		return sit, tfhosts.WithExit(tfhosts.ExitLostState, "finish the bootstrap or the migration that has left it there, or move the file away",
			fmt.Errorf("the state %s is in %s", atAddress(s.Setup.Backend.Address), s.records.localPath()))
	}
	return sit, nil
}

// copyFrom stores the state of old, unless an earlier run has done so.
func (s *State) copyFrom(ctx context.Context, old *State) (err error) {
	d := draft{entry: entry{body: old.backend.body}}
	if d.meta, err = api.ParseMeta(d.body); err != nil {
		return err
	}
	stored := s.backend.body
	have, _ := api.ParseMeta(stored) // zero if there is none
	isOldCopy := s.backend.movedTo() != ""
	if to := old.backend.movedTo(); to != "" {
		if isOldCopy || have.Lineage != d.meta.Lineage {
			return s.refuse(decideMoved(to))
		}
		return nil
	}
	if err := old.records.remember(d.body); err != nil { // so that a later run recognizes the copy
		return err
	}
	if d.base, err = s.sharedBase(old.records); err != nil {
		return err
	}
	c, err := s.compare(ctx, d, stored)
	switch {
	case err != nil, c.standing == included:
		return err
	case c.standing == unrelated:
		return s.refuse(decision{
			lost: fmt.Sprintf("there is already another state %s, with serial %d of lineage %s", atAddress(s.Setup.Backend.Address), have.Serial, have.Lineage),
			hint: tfhosts.Say("choose another address"),
		})
	case c.standing == diverged: // people have used both addresses
		conflict := c.conflict(s.records.localPath())
		conflict.hint = conflict.hint.Say("then run this migration again")
		return cmp.Or(s.records.putInFile("takeover", ModeBootstrapping, d.body, d.base), s.refuse(conflict))
	case isOldCopy && have.Encrypted: // the mark has used up a serial, and OpenTofu cannot read such a copy to raise ours
		s.backend.body = d.body
		return s.locks.put(ctx, s.locks.record(s.backend.once(true)), "migrate", d.body, stored)
	}
	s.backend.body, err = s.replace(ctx, s.locks.record(s.backend.client), "migrate", d.entry, stored)
	return err
}

// markMoved adds movedKey to the state. The caller holds the lock with this ID.
func (s *State) markMoved(ctx context.Context, id string, to *tfhosts.Setup) error {
	if err := s.Fault.At("leave.mark"); err != nil || s.backend.movedTo() != "" {
		return err
	}
	address := cmp.Or(to.BaseAddress, to.Backend.Address)
	if to.IsLocal() {
		address = tfhosts.LocalState
	} else if !tfhosts.IsStore(address) {
		address, _, _ = strings.Cut(address, "?") // the query may have a token
	}
	body, err := sjson.SetBytes(s.backend.body, movedKey, address)
	if err == nil { // a state server accepts each serial once
		body, err = sjson.SetBytes(body, "serial", gjson.GetBytes(body, "serial").Uint()+1)
	}
	if err != nil {
		return err
	}
	return s.backend.client.Post(ctx, id, body)
}
