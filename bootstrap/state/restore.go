package state

import (
	"context"
	"errors"
	"fmt"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Restore stores the last known state on an empty backend. With local it makes it the local state
// instead, if the machine of the backend is gone: BOOTSTRAP=1 then deploys the backend again. It
// never replaces another state.
func Restore(ctx context.Context, dir *workdir.Dir, cfg Config, local bool) (err error) {
	s, err := newState(dir, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	if err := s.records.collect(); err != nil {
		return err
	}
	last, err := s.records.lastKnown()
	switch {
	case local && s.Setup.IsLocal():
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("restore it", tfhosts.Cmd("state restore")),
			errors.New("--local is for the state of a state server, and this setup has none"))
	case err != nil:
		return err
	case local:
		return s.records.restore(last)
	}
	return s.restoreBackend(ctx, last)
}

// restore makes the last known state the local one.
func (r *records) restore(last *entry) error {
	have, err := readState(r.localPath())
	if err != nil {
		return err
	}
	if old, err := api.ParseMeta(have); err == nil && old != last.meta {
		return tfhosts.WithExit(tfhosts.ExitLostState, "if you do not need that local state, move "+r.localPath()+" away",
			fmt.Errorf("there already is a local state, with serial %d", old.Serial))
	}
	r.events.Report("restore", fmt.Sprintf("restoring the state with serial %d as the local one", last.meta.Serial))
	if err := r.putInFile("restore", ModeBootstrapping, last.body); err != nil {
		return err
	}
	r.events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Hint: tfhosts.Advise("now deploy the backend again", tfhosts.Cmd("apply").With("BOOTSTRAP", "1"))})
	return nil
}

// restoreBackend stores the last known state on the backend.
func (s *State) restoreBackend(ctx context.Context, last *entry) (err error) {
	if s.backend, err = s.finder.find(ctx, s.records.Served); err != nil {
		var exit *tfhosts.ExitError
		if errors.As(err, &exit) {
			return err
		}
		return tfhosts.WithExit(api.ExitCode(err), s.hint(err).Advise("if its machine is gone", tfhosts.Cmd("state restore", "--local")), err)
	}
	if err := s.locks.reclaim(ctx, s.backend.client); err != nil {
		return err
	}
	switch base := s.backend.body; {
	case sameState(base, last.body):
		s.Events.Notice("the backend already has this state")
	case base != nil:
		have, err := api.ParseMeta(base)
		if err != nil {
			return err
		}
		return tfhosts.WithExit(tfhosts.ExitLostState, tfhosts.Advise("compare "+shellescape.Quote(last.path)+" with the output of", tfhosts.Cmd("state pull")),
			fmt.Errorf("the backend is not empty: it has serial %d of lineage %s; the last known state has serial %d of lineage %s", have.Serial, have.Lineage, last.meta.Serial, last.meta.Lineage))
	default:
		s.Events.Report("restore", fmt.Sprintf("storing the state with serial %d on the backend", last.meta.Serial))
		if err := s.locks.put(ctx, s.locks.record(s.backend.client), "restore", last.body, nil); errors.Is(err, api.ErrStale) {
			return tfhosts.WithExit(api.ExitCode(err), tfhosts.Advise("on the machine that applied last, run", tfhosts.Cmd("state restore")).
				Advise("if no newer copy exists, an admin can store this one", tfhosts.Cmd("state push", "-force", last.path)),
				fmt.Errorf("the backend has had a newer or another state than this machine's copy, which has serial %d: %w", last.meta.Serial, err))
		} else if err != nil {
			return s.explain(err)
		}
	}
	s.records.Mode = ModeRemote
	s.records.Served = &s.backend.served
	return s.records.remember(last.body)
}
