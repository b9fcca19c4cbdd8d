package state

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Open finds the state and prepares it for the verb. It first stores what earlier runs could not
// store. If the state is lost, or is probably not that of this graph, Open returns an error with
// the exit code 3 that explains what to do.
func Open(ctx context.Context, dir *workdir.Dir, cfg Config) (*State, error) {
	s, err := newState(dir, cfg)
	if err != nil {
		return nil, err
	}
	if err := s.prepare(ctx); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// Close stops serving the state and closes the connection to the backend.
func (s *State) Close() error {
	errs := []error{s.StopServing()}
	if s.dir.IsLocked() { // every tofu of this run has ended
		errs = append(errs, s.records.collectErrored(erroredPath(s.dir), s.dir.Run.RunID))
	}
	return errors.Join(append(errs, s.backend.Close())...)
}

// OpenLocal returns a state without a backend, for a verb that reads the configuration only, such as validate.
func OpenLocal(dir *workdir.Dir, cfg Config) (*State, error) {
	s, err := newState(dir, cfg)
	if err != nil {
		return nil, err
	}
	s.Place = InFile
	return s, nil
}

// findAndRepair finds the state, and finishes what earlier runs have left.
func (s *State) findAndRepair(ctx context.Context) (situation, error) {
	sit, err := s.look(ctx, s.finder.find)
	if err == nil && s.records.Sent != nil && !sit.reachable && s.records.Mode != ModeDetached {
		s.Events.Notice("the state is on the backend, which does not answer; waiting for it")
		sit, err = s.look(ctx, s.finder.wait)
	}
	if err != nil {
		return sit, err
	}
	adopted, err := s.adopt(ctx)
	if err == nil && adopted { // that tofu changed the state
		sit, err = s.look(ctx, s.finder.find)
	}
	if err != nil {
		return sit, err
	}
	if sit, err = s.repair(ctx, sit); err != nil {
		return sit, s.explain(err)
	}
	return s.inherit(ctx, sit)
}

// prepare finds the state, repairs it, and decides where the verb works.
func (s *State) prepare(ctx context.Context) error {
	sit, err := s.findAndRepair(ctx)
	if err != nil {
		return err
	}
	// A state that is refused anyway needs no key, and neither does an old copy.
	if sit.backend != nil && s.Readable != nil && s.Verb.Name != forceUnlock && s.Verb.Name != migrate && !sit.isInFile() && decide(sit).lost == "" {
		body, err := s.Readable(ctx, s.backend.body)
		if err != nil {
			return err
		}
		sit = sit.withNodes(body, s.Setup.Nodes)
	}
	sit, d, err := s.decidePlace(ctx, sit)
	if err == nil {
		d, err = s.checkNewState(sit, s.beforeServer(sit, d))
	}
	if err != nil {
		return err
	}
	s.Coverage = sit.coverageOf(s.Nodes)
	if s.Place, err = s.carryOut(sit, d); err != nil {
		return err
	}
	if s.Setup.IsLocal() && s.Verb.Name == "apply" && !s.records.known() && s.backend.body == nil {
		s.Events.Notice("this setup has no state server, so its state is kept on this machine, in " + LocalStore(s.dir.Path))
	}
	return nil
}

// look returns the situation: the local files, and what the backend answers. find is a method of finder.
func (l *location) look(ctx context.Context, find func(context.Context, *Served) (*server, error)) (sit situation, err error) {
	last := l.backend
	l.backend = nil
	if err := last.Close(); err != nil {
		return sit, err
	}
	sit = situation{bootstrap: l.Bootstrap || l.Verb.Name == migrate || l.Verb.Name == restore, ledger: &l.records.Ledger}
	if sit.local, sit.marker, err = l.records.localState(); err != nil {
		return sit, err
	}
	// The backend of a detached state is usually gone. If it is not, a colleague may have added resources that a destroy would miss.
	isDetached := l.records.Mode == ModeDetached && !sit.bootstrap && sit.local != nil
	if isDetached && l.Verb.Name != "destroy" && l.Verb.Name != forceUnlock {
		return sit, nil
	}
	b, err := find(ctx, l.records.Served)
	switch {
	case err == nil:
		l.backend = b
		return l.reassess(ctx, sit)
	case isDetached:
		return sit, nil
	case !l.continuesWithout(err, sit):
		return sit, l.explain(err)
	}
	sit.backendErr = err
	if l.Bootstrap && sit.local == nil && !sit.marker && !l.records.known() {
		if why := l.finder.mayExist(ctx); why != nil {
			sit.unsure = true
			sit.backendErr = fmt.Errorf("not starting a bootstrap, because there may already be a state: %w: %w", why, err)
		}
	}
	return sit, nil
}

// reassess compares the files of this machine with what the backend has answered.
func (l *location) reassess(ctx context.Context, sit situation) (_ situation, err error) {
	if sit.local, sit.marker, err = l.records.localState(); err != nil || l.backend == nil {
		return sit, err
	}
	sit = sit.withBackend(l.backend, l.Setup.Nodes)
	switch {
	case sit.backend == nil || sit.movedTo != "":
		return sit, nil
	case sit.local != nil && (!sit.marker || l.records.Mode == ModeDetached):
		d, err := l.records.localDraft()
		if err != nil {
			return sit, err
		}
		c, err := l.compare(ctx, d, l.backend.body)
		sit.ofLocal = c.standing
		sit.conflict = c.conflict(d.path)
		return sit, err
	case sit.backend.Lineage != l.records.State.Lineage:
		return sit, nil
	}
	var differences string
	sit.wentBack, differences, err = l.wentBack(ctx, l.backend.body)
	sit.conflict = decideWentBack(*sit.backend, l.records.State, differences)
	return sit, err
}

// wentBack reports whether a state of the backend does not follow the last known one, and lists how they differ then.
func (l *location) wentBack(ctx context.Context, stored []byte) (wentBack bool, differences string, err error) {
	meta, err := api.ParseMeta(stored)
	if err != nil || meta == l.records.State {
		return false, "", err
	}
	last, err := l.records.journal.find(l.records.State)
	if err != nil || last == nil { // somebody removed the journal
		return meta.Compare(l.records.State) != api.Newer, "", err
	}
	if follows, err := l.follows(ctx, stored, last.body); err != nil || follows {
		return false, "", err
	}
	c, err := l.compare(ctx, draft{entry: *last}, stored)
	if err != nil {
		return false, "", err
	}
	// If a colleague has restored a later state, the versions have a gap. That matters only if a resource is missing.
	versions, err := l.versions(ctx)
	isGap := meta.Serial > last.meta.Serial && !slices.ContainsFunc(versions, func(v api.Version) bool { return v.Serial == last.meta.Serial })
	lacksNothing := c.unreadable == nil && len(c.merged.onlyOurs) == 0
	return !isGap || !lacksNothing, c.differences(), err
}

// decidePlace decides where the verb works. Before that, it looks for a state that this machine keeps for the
// setup, although the setup says that the state is elsewhere. A bootstrap and Migrate take it from there to
// the local file. Other verbs are refused: an apply would deploy everything again, with a second state.
func (l *location) decidePlace(ctx context.Context, sit situation) (situation, decision, error) {
	if l.Verb.Name == migrate && !sit.reachable {
		return sit, decision{unreachable: true}, nil
	}
	if sit.movedTo != "" && !l.AllowLost {
		return sit, decide(sit), nil
	}
	kept, err := l.kept(sit)
	if err != nil || kept == nil || l.Verb.Name == push || l.Verb.Name == forceUnlock {
		return sit, decide(sit), err
	}
	// Does the backend have the kept state, or another one?
	hasIt := kept.State.Lineage != "" && sit.backend != nil && sit.backend.Lineage == kept.State.Lineage
	hasOther := sit.backend != nil && !hasIt
	isIncluded := false
	if hasIt {
		if isIncluded, err = l.includes(ctx, kept); err != nil {
			return sit, decision{}, err
		}
	}
	switch {
	case l.AllowLost, isIncluded:
		if l.Verb.Writes {
			err = l.giveUp(ctx, kept)
		}
		if err == nil && l.records.MovedTo != "" { // the state has come back
			l.records.MovedTo = ""
			err = l.records.save()
		}
	case sit.unsure: // decide refuses the bootstrap
	case sit.bootstrap && !hasOther && !sit.gone:
		sit, err = l.takeOver(ctx, kept, sit)
	default:
		return sit, l.keptElsewhere(sit, hasOther), nil
	}
	return sit, decide(sit), err
}

// beforeServer changes a decision for a setup with machines whose state has not reached its server yet. Machines cost
// money, so you can plan them before a bootstrap, and destroy those of a bootstrap that has failed.
func (l *location) beforeServer(sit situation, d decision) decision {
	if l.Setup.MachinesFile == "" || !l.SelfServed || sit.bootstrap || d.elsewhere || sit.marker || sit.gone || sit.backend != nil {
		return d
	}
	unfinished := l.records.Mode == ModeBootstrapping && sit.local != nil && (sit.reachable || l.records.Sent == nil)
	nothingYet := d.unreachable && !l.records.known() && len(l.Setup.Machines) == 0 && l.finder.awaitsMachine()
	switch {
	case l.Verb.Name == forceUnlock && sit.reachable:
	case unfinished && l.Verb.Name == "apply":
		d.hint = tfhosts.Advise("to continue the bootstrap, apply with", tfhosts.Variable("BOOTSTRAP")).Advise("or remove its machines", tfhosts.Cmd("destroy"))
	case unfinished:
		return decision{place: InFile, notice: "the bootstrap has not finished; using the local state"}
	case nothingYet && (l.Verb.Name == "plan" || l.Verb.Name == "show" || l.Verb.Name == "destroy" && l.records.Mode == ModeBootstrapping):
		return decision{place: InFile, notice: "the machine of the state server does not exist yet; using an empty state"}
	}
	return d
}

// takeOver moves a kept state to the local file.
func (l *location) takeOver(ctx context.Context, kept *Ledger, sit situation) (_ situation, err error) {
	l.Events.Report("takeover", "continuing with the state "+atAddress(kept.Address))
	dir, err := workdir.Open(ctx, workdir.Path(l.StateDir, kept.Address), workdir.Options{Verb: l.Verb.Name, Writes: true, Notice: l.Events.Notice})
	if err != nil {
		return sit, err
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	setup := *l.Setup
	setup.LocalAddress = kept.Address
	setup.Backend = tfhosts.HTTPBackend{Address: kept.Address}
	setup.Self = nil
	// Open also stores what earlier runs could not store.
	from, err := Open(ctx, dir, Config{
		Setup: &setup, Verb: tfhosts.Verb{Name: "apply", Writes: true}, Bootstrap: true, StateDir: l.StateDir, Engine: l.Engine,
		Events: l.Events, Fault: l.Fault, LastResort: l.LastResort,
	})
	if err != nil {
		return sit, fmt.Errorf("continuing with the state %s: %w", atAddress(kept.Address), err)
	}
	defer func() { err = errors.Join(err, from.Close()) }()
	body, err := from.Known()
	if err != nil {
		return sit, err
	}
	if body != nil {
		meta, err := api.ParseMeta(body)
		if err != nil {
			return sit, err
		}
		if sit.local != nil && sit.local.Lineage != meta.Lineage {
			return sit, tfhosts.WithExit(tfhosts.ExitLostState, "if you do not need that local state, move "+l.records.localPath()+" away",
				fmt.Errorf("continuing with the state %s: there is already another local state, with serial %d", atAddress(kept.Address), sit.local.Serial))
		}
		if err := dir.CopyHostData(l.records.dir, l.Fault); err != nil {
			return sit, err
		}
		l.records.MovingFrom = kept.Address
		l.records.Project = from.records.Project
		l.records.Project.Setup = l.Setup.LocalAddress
		base, err := l.sharedBase(from.records)
		if err == nil {
			err = l.records.putInFile("takeover", ModeBootstrapping, body, base)
		}
		if err != nil {
			return sit, err
		}
	}
	if err := from.records.moveTo(l.Setup.Backend.Address); err != nil {
		return sit, err
	}
	l.records.MovingFrom = ""
	l.records.MovedTo = ""
	if err := l.records.save(); err != nil {
		return sit, err
	}
	return l.reassess(ctx, sit)
}
