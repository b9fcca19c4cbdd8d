package state

import (
	"context"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Examination describes the backend as a run would find it.
type Examination struct {
	// Tried are the places in the order in which they were tried. It is empty if the state is detached.
	Tried []Tried
	// Client talks to the place that serves the state; nil if none does.
	Client relay.Upstream
	// State describes the state on the backend; nil if there is none.
	State *api.Meta
	// Body is the state, from the backend or from the local file. Unreadable is the error of Config.Readable for it.
	Body       []byte
	Unreadable error
	// Gone is set if the server reports that it lost the state.
	Gone bool
	// Lost is why a writing verb would end with exit code 3, and LostHint what to do.
	Lost     string
	LostHint tfhosts.Hint
	// IsNew is set if the reason is only that nobody has created the state in a store yet.
	IsNew bool
	// IsUnused is the same as State.IsUnused.
	IsUnused bool

	server *server
}

// Close ends the connections.
func (e *Examination) Close() error { return e.server.Close() }

// Examine looks for the state in the same way as a run, but does not lock the working directory and
// changes nothing. If the backend has no state, Examine takes and releases the lock there. It
// returns the error that a run would return; the Examination then still has the places that were
// tried. Always call Close.
func Examine(ctx context.Context, cfg Config) (*Examination, error) {
	e := &Examination{}
	l, err := newLocation(workdir.Path(cfg.StateDir, cfg.Setup.Backend.Address), cfg)
	if err != nil {
		return e, err
	}
	l.finder.readOnly = true
	sit, err := l.look(ctx, l.finder.find)
	e.server = l.backend
	e.Tried = l.finder.tried
	if err != nil {
		return e, err
	}
	e.Gone = sit.gone
	e.State = sit.backend
	if l.backend != nil {
		e.Client = l.backend.client
		e.Body = l.backend.body
	} else if e.Body, err = readState(l.records.localPath()); err != nil {
		return e, err
	}
	if l.Readable != nil {
		e.Body, e.Unreadable = l.Readable(ctx, e.Body)
		if sit.backend != nil {
			sit = sit.withNodes(e.Body, l.Setup.Nodes)
		}
	}
	sit, d, err := l.decidePlace(ctx, sit)
	if err != nil {
		return e, err
	}
	e.IsUnused = sit.coverageOf(l.Nodes) == IsNew && !l.records.FirstApply
	e.IsNew = l.needsNewState(sit, d)
	if e.IsNew {
		d = l.noState()
	}
	e.Lost = d.lost
	if e.Lost != "" {
		e.LostHint = l.records.lostHint(d, l.backend.state())
		sit.bootstrap = true
		if !d.elsewhere && l.SelfServed && decide(sit).lost == "" { // a bootstrap was interrupted
			e.LostHint = tfhosts.Advise("continue the bootstrap", tfhosts.Cmd("apply").With("BOOTSTRAP", "1"))
		}
	}
	if sit.backendErr != nil {
		return e, l.unreachableError(sit.backendErr, l.records.known())
	}
	return e, nil
}

// Report describes a working directory before the next run.
type Report struct {
	Mode Mode
	// Waiting are the files of states that may not be stored yet.
	Waiting []string
	// Holder describes the run that uses the directory now, or is empty.
	Holder string
}

// ExamineWorkDir reads a working directory and changes nothing in it.
func ExamineWorkDir(path, address string) (r Report, err error) {
	if r.Holder, err = workdir.Holder(path); err != nil {
		return r, err
	}
	known, err := openRecords(path, address, nil, nil)
	if err != nil {
		return r, err
	}
	r.Mode = known.Mode
	if r.Waiting, err = unstored(path); err != nil {
		return r, err
	}
	sent, err := known.unconfirmed()
	if sent != nil {
		r.Waiting = append(r.Waiting, sent.path)
	}
	return r, err
}
