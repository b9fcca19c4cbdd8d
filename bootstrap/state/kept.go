package state

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// ourNodes returns the nodes of the graph that the state of a working directory has.
func (c Config) ourNodes(workDir string, l *Ledger) ([]string, error) {
	theirs, _, err := lastResources(workDir, l)
	return slices.DeleteFunc(tfhosts.SortedNames(c.Nodes), func(name string) bool {
		return !slices.Contains(theirs, resource{Name: tfhosts.NodeAddress(name), Machine: Endpoint(c.Nodes[name])})
	}), err
}

// kept returns the ledger of a state that this machine keeps for the setup at another address, or nil.
func (c Config) kept(sit situation) (*Ledger, error) {
	addresses := []string{sit.ledger.MovingFrom} // of an interrupted move
	if !c.Setup.IsLocal() {
		addresses = append(addresses, c.Setup.LocalAddress)
	}
	if c.Verb.Name == migrate {
		addresses = append(addresses, sit.ledger.MovedTo)
	}
	for _, address := range addresses {
		if !filepath.IsAbs(address) { // none, or on a state server
			continue
		}
		path := workdir.Path(c.StateDir, address)
		if used, err := inUse(path); err != nil {
			return nil, err
		} else if used {
			return ReadLedger(path)
		}
	}
	if c.Verb.Name != migrate || sit.backend != nil || sit.local != nil {
		return nil, nil
	}
	// The folder of the setup may have another name now.
	planned, err := os.ReadFile(foundPath(workdir.Path(c.StateDir, c.Setup.Backend.Address)))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("looking for the state to move: %w", err)
	}
	found, _, err := c.stateElsewhere(sit, func(dir string, l *Ledger) ([]string, error) {
		if l.Address == string(planned) {
			return []string{l.Address}, nil
		}
		return c.ourNodes(dir, l)
	})
	if err != nil || found == nil || !filepath.IsAbs(found.Address) {
		return nil, err
	}
	return found, nil
}

// sharedBase returns the base of a state that comes here from another working directory: the last state that both have had, or nil.
func (l *location) sharedBase(from *records) ([]byte, error) {
	stored := l.backend.state()
	earlier, err := from.journal.where(anyEntry)
	if err != nil {
		return nil, err
	}
	isAncestor, err := contains(earlier, stored)
	isOldCopy := movedTo(stored) != "" || l.records.MovedTo != "" // nobody has used it since the state left
	if isAncestor || isOldCopy && gjson.GetBytes(stored, "lineage").Str == from.State.Lineage {
		return stored, nil
	}
	if err != nil {
		return nil, err
	}
	return from.journal.lastShared(l.records.journal)
}

// includes reports whether the state on the backend has everything of a kept state.
func (l *location) includes(ctx context.Context, kept *Ledger) (bool, error) {
	from, err := openRecords(workdir.Path(l.StateDir, kept.Address), kept.Address, l.Events, l.Fault)
	if err != nil {
		return false, err
	}
	d, err := from.lastKnown()
	if err != nil {
		return false, err
	}
	if d.base, err = l.sharedBase(from); err != nil {
		return false, err
	}
	c, err := l.compare(ctx, d, l.backend.body)
	return c.standing == included, err
}

// inherit looks for a state that waits at an earlier address, when this machine first uses the new one. A colleague may have moved the
// state in the meantime. If there is one, it becomes the local state here.
func (s *State) inherit(ctx context.Context, sit situation) (situation, error) {
	isFirstUse := !s.records.known() && sit.local == nil && sit.backend != nil
	if !isFirstUse || s.Verb.Name == push {
		return sit, nil
	}
	other, _, err := s.stateElsewhere(situation{ledger: &Ledger{}}, func(dir string, l *Ledger) ([]string, error) {
		if holder, err := workdir.Holder(dir); err != nil || holder != "" || l.State.Lineage != sit.backend.Lineage {
			return nil, err
		}
		return []string{l.Address}, nil
	})
	if err != nil || other == nil {
		return sit, err
	}
	from, err := openRecords(workdir.Path(s.StateDir, other.Address), other.Address, s.Events, s.Fault)
	if err != nil {
		return sit, err
	}
	waiting, err := from.waiting()
	if err != nil || len(waiting) == 0 {
		return sit, err
	}
	if !s.isRecorded() {
		s.Events.Warn("journal", "a state could not be stored "+atAddress(other.Address)+", so the result may be out of date",
			tfhosts.Advise("to store it here", tfhosts.Cmd("state restore"))...)
		return sit, nil
	}
	s.Events.Notice("continuing with a state that could not be stored " + atAddress(other.Address))
	last := waiting[len(waiting)-1]
	if err := s.records.putInFile("takeover", ModeBootstrapping, last.body, waiting[0].base); err != nil {
		return sit, err
	}
	return s.reassess(ctx, sit)
}

// giveUp records that a kept state is no longer used, because the setup now uses another one.
func (c Config) giveUp(ctx context.Context, kept *Ledger) error {
	c.Events.Notice("the state " + atAddress(kept.Address) + " is no longer used")
	path := workdir.Path(c.StateDir, kept.Address)
	unlock, err := workdir.Lock(ctx, path, workdir.Options{Verb: c.Verb.Name, Notice: c.Events.Notice})
	if err != nil {
		return err
	}
	l, err := openLedger(path, kept.Address, c.Fault)
	if err == nil {
		err = l.moveTo(c.Setup.Backend.Address)
	}
	return errors.Join(err, unlock())
}

// keptElsewhere refuses a verb because the state was not moved to the state server of the setup. other is
// set if that server has another state.
func (c Config) keptElsewhere(sit situation, other bool) decision {
	refused := decision{
		elsewhere: true,
		lost:      "the setup names a server, but the state is still on this machine",
		hint:      tfhosts.Advise("move it there", tfhosts.Cmd("state migrate")),
	}
	switch {
	case c.Setup.IsLocal():
		refused.lost = "the state was not moved completely"
		refused.hint = tfhosts.Advise("continue", tfhosts.Cmd("state migrate"))
	case other:
		refused.lost += ", and the server has another one"
		refused.hint = tfhosts.Advise("to use the one on the server instead of the one on this machine, apply once with", tfhosts.Variable("BOOTSTRAP_ALLOW_LOST_STATE"))
	case c.SelfServed && !sit.reachable:
		refused.hint = tfhosts.Advise("to deploy the state server and move the state there, apply with", tfhosts.Variable("BOOTSTRAP"))
	}
	return refused
}
