// Package state manages the state of a graph: on a backend, or in the working directory while
// that backend does not exist yet. Open finds the state, stores what earlier runs could not
// store, and refuses to continue if the state is lost. Serve makes it available to OpenTofu, and
// SendToBackend and Detach move it.
//
// Three types do the work of State and do not depend on it: finder searches for the backend, records
// stores what this machine has seen of the state, and locks takes and releases locks. The rules for lost
// states are in loststate.go, and the rule for replacing a state is in descent.go.
// Every state that this machine has seen is in the journal of the working
// directory, and repairs use nothing else.
package state

import (
	"cmp"

	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// State is the state of one graph, as one run uses it.
type State struct {
	location
	Place    Place
	Coverage Coverage

	dir   *workdir.Dir
	locks *locks
	relay *relay.Relay // nil if OpenTofu cannot use the state now
	// unwatch ends the relay's wait for an interrupt. Until then, the context keeps the relay and its states
	// in memory.
	unwatch func() bool
	// stopChecks is set while the run has the lock of Hold.
	stopChecks func()
	// isLost is set if the run continues although the state is lost. It then records nothing.
	isLost bool
	// moving is set between SendToBackend and FinishMove.
	moving bool
}

func newState(dir *workdir.Dir, cfg Config) (*State, error) {
	l, err := newLocation(dir.Path, cfg)
	if err != nil {
		return nil, err
	}
	return &State{location: *l, dir: dir, locks: &locks{
		run: dir.Run, ledger: l.records.ledger, writes: dir.IsLocked(), reclaimOwn: cfg.ReclaimOwnLock, local: cfg.Setup.IsLocal(),
		events: cfg.Events, fault: cfg.Fault,
	}}, nil
}

// location finds out where the state is: in the files of this machine, or on a backend. It does not need the lock of
// the working directory, so Examine can use it during a run.
type location struct {
	Config
	finder  *finder
	records *records
	backend *server // nil if none answered
}

func newLocation(workDir string, cfg Config) (*location, error) {
	known, err := openRecords(workDir, cfg.Setup.Backend.Address, cfg.Events, cfg.Fault)
	if err != nil {
		return nil, err
	}
	return &location{
		Config: cfg, records: known,
		finder: &finder{setup: cfg.Setup, localStore: LocalStore(workDir), forward: cfg.Forward, limit: cmp.Or(cfg.Wait, waitLimit), events: cfg.Events, fault: cfg.Fault},
	}, nil
}

// UseSetup replaces the setup after its machines have changed. One of them may serve the state.
func (s *State) UseSetup(setup *tfhosts.Setup) {
	s.Setup = setup
	s.finder.setup = setup
}
