package state

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Restore gives the backend what only this machine has: the last known state, or one that was never stored. If the backend has
// changes of its own, Restore merges the two states. With local, the last known state becomes the local one instead, if the machine of
// the backend is gone: BOOTSTRAP=1 then deploys the backend again.
func Restore(ctx context.Context, dir *workdir.Dir, cfg Config, local bool) (err error) {
	s, err := newState(dir, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	if !local {
		return s.restoreBackend(ctx)
	}
	if s.Setup.IsLocal() {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("restore it", tfhosts.Cmd("state restore")),
			errors.New("--local is for the state of a state server, and this setup has none"))
	}
	if err := errors.Join(dir.Salvage(), s.records.collect()); err != nil {
		return err
	}
	last, err := s.records.lastKnown()
	if err != nil {
		return err
	}
	return s.records.restore(last)
}

// restore makes the last known state the local one.
func (r *records) restore(last draft) error {
	have, err := readState(r.localPath())
	if err != nil {
		return err
	}
	if old, err := api.ParseMeta(have); err == nil && old != last.meta {
		return tfhosts.WithExit(tfhosts.ExitLostState, "if you do not need that local state, move "+r.localPath()+" away",
			fmt.Errorf("there already is a local state, with serial %d", old.Serial))
	}
	r.events.Report("restore", fmt.Sprintf("restoring the state with serial %d as the local one", last.meta.Serial))
	if r.Mode != ModeRemote { // the backend has not seen the states since the file was made
		if last.base, err = readState(r.basePath()); err != nil {
			return err
		}
	}
	if err := r.putInFile("restore", ModeBootstrapping, last.body, last.base); err != nil {
		return err
	}
	if err := r.remember(last.body); err != nil {
		return err
	}
	r.events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Hint: tfhosts.Advise("now deploy the backend again", tfhosts.Cmd("apply").With("BOOTSTRAP", "1"))})
	return nil
}

// restoreBackend is Restore for a backend that answers.
func (s *State) restoreBackend(ctx context.Context) error {
	sit, err := s.findAndRepair(ctx)
	if err != nil {
		return err
	}
	if d := decide(sit); d.elsewhere {
		return s.refuse(d)
	}
	last, err := s.records.lastKnown()
	if sit.local != nil && sit.isInFile() {
		last, err = s.records.localDraft()
	}
	if err != nil {
		return err
	}
	if !sit.reachable {
		return tfhosts.WithExit(tfhosts.ExitUnreachable, s.hint(sit.backendErr).Advise("if its machine is gone", tfhosts.Cmd("state restore", "--local")), sit.backendErr)
	}
	if sit.gone { // repair has done that for other backends
		if err := s.locks.reclaim(ctx, s.backend.client); err != nil {
			return err
		}
	}
	if s.backend.body, err = s.restoreDraft(ctx, last); err != nil {
		return err
	}
	return s.useBackend()
}

// restoreDraft gives the backend the changes of a state, and returns what the backend has afterwards.
func (s *State) restoreDraft(ctx context.Context, d draft) ([]byte, error) {
	upstream, stored := s.locks.record(s.backend.client), s.backend.body
	c, err := s.compare(ctx, d, stored)
	switch {
	case err != nil:
		return nil, err
	case c.standing == included && len(c.merged.onlyOurs) > 0 && d.path != s.records.localPath():
		// That looks like a removal, but a backup that colleagues have continued from looks the same, and the user has asked for them.
		return s.restoreDraft(ctx, draft{entry: d.entry})
	case c.standing == included:
		s.Events.Notice("the backend has everything that this machine knows")
		return stored, nil
	case c.standing != ahead:
		return s.mergeInto(ctx, upstream, d, c, stored)
	}
	s.Events.Report("restore", fmt.Sprintf("storing the state with serial %d on the backend", d.meta.Serial))
	restored, err := s.replace(ctx, upstream, "restore", d.entry, stored)
	if errors.Is(err, api.ErrStale) && stored == nil {
		return nil, tfhosts.WithExit(api.ExitCode(err), tfhosts.Advise("on the machine that applied last, run", tfhosts.Cmd("state restore")).
			Advise("if no newer copy exists, an admin can store this one", tfhosts.Cmd("state push", "-force", d.path)),
			fmt.Errorf("the backend has had a newer or another state than this machine's copy, which has serial %d: %w", d.meta.Serial, err))
	}
	return restored, s.explain(err)
}

// mergeInto stores the merge of two states that have diverged, and returns it. It keeps both in salvage/.
func (s *State) mergeInto(ctx context.Context, upstream relay.Upstream, d draft, c comparison, stored []byte) ([]byte, error) {
	if c.standing == unrelated {
		return nil, s.refuse(c.conflict(d.path))
	}
	if c.unreadable != nil {
		return nil, tfhosts.WithExit(tfhosts.ExitFailed, "this command takes variables from TF_VAR_NAME", fmt.Errorf("merging the states: %w", c.unreadable))
	}
	ours, err := s.records.keep(d.body)
	if err != nil {
		return nil, err
	}
	theirs, err := s.records.keep(stored)
	if err != nil {
		return nil, err
	}
	body, err := s.renumber(ctx, c.merged.body, stored, max(d.meta.Serial, serialOf(stored))+1) // colleagues may know either
	if err != nil {
		return nil, err
	}
	if err := s.locks.put(ctx, upstream, "restore", body, stored); err != nil {
		return nil, s.explain(err)
	}
	s.Events.Send(tfhosts.Event{
		Kind: tfhosts.EventNotice, Message: "merged the states; this machine's is kept in " + ours + ", and the backend's in " + theirs + c.differences(),
		Hint: tfhosts.Advise("get the files of your colleagues, then check the result", tfhosts.Cmd("plan")),
	})
	if len(c.merged.contested) > 0 {
		s.Events.Warn("restore", "both sides may have changed these resources, and the backend's entries were kept: "+tfhosts.Printable(strings.Join(c.merged.contested, ", ")),
			tfhosts.Say("compare their IDs in the two files; if this machine's entry is another object that still exists, import or delete that object")...)
	}
	if len(c.merged.twins) > 0 {
		s.Events.Warn("restore", "these resources have the same ID, so destroying one may destroy the other: "+tfhosts.Printable(strings.Join(c.merged.twins, "; ")),
			tfhosts.Advise("if it was renamed, forget the old name before you apply", tfhosts.Cmd("state rm", "ADDRESS"))...)
	}
	// A migration that has ended in this conflict finds its state in the journal.
	_, err = s.records.journal.add("remember", seenRun, d.body)
	return body, err
}
