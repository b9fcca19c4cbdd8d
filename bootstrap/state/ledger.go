package state

import (
	"bytes"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"sync"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Mode is where the state of a working directory is.
type Mode string

// The modes. The zero Mode is that of a working directory that never had a state.
const (
	ModeRemote        Mode = "remote"
	ModeBootstrapping Mode = "bootstrapping" // in terraform.tfstate
	ModeDetached      Mode = "detached"      // in terraform.tfstate; the backend has an old copy
)

// Ledger is ledger.json: what this machine knows about the state. Each run compares it with the
// backend before it writes anything, so that it notices if the backend lost its state.
type Ledger struct {
	Version int `json:"version"`
	// Address is the configured address.
	Address string `json:"address"`
	// Served is where the backend answered. Later runs use no other address.
	Served *Served `json:"served,omitempty"`
	Mode   Mode    `json:"mode,omitempty"`
	// State is the last state that was read or confirmed. It is recorded before OpenTofu gets it, so it is the base of a state
	// that waits to be stored, also if the run was killed.
	State   api.Meta `json:"state,omitzero"`
	Project Project  `json:"project,omitzero"`
	// FirstApply is set from the moment when an apply without a state may change hosts, until there is a state. If that apply is killed,
	// the histories of the hosts name a state that was never stored.
	FirstApply bool `json:"first_apply,omitempty"`
	// Runs are the IDs of the last runs with a local state, as the histories of hosts have them, oldest first. Such a state has no address
	// that a host could name.
	Runs []string `json:"runs,omitempty"`
	// Sent is the local state that was sent to the backend. From then on the backend may have it,
	// so cycle 1 never starts again.
	Sent *api.Meta `json:"sent,omitempty"`
	// MovedTo is the address to which the state was moved. The states here are old copies.
	MovedTo string `json:"moved_to,omitempty"`
	// MovingFrom is the address whose state is being moved here. The state there remains the valid
	// one until its own ledger has MovedTo.
	MovingFrom string `json:"moving_from,omitempty"`
	// Run is the run that writes, or wrote last.
	Run *RunRef `json:"run,omitempty"`
	// Locks are the locks that may still be held on the backend, oldest first.
	Locks []LockRef `json:"locks,omitempty"`
}

// Served is how the backend was reached.
type Served struct {
	Address string `json:"address"`
	// Through is the node whose SSH connection forwards to the backend. It is empty for a direct
	// connection.
	Through string `json:"through,omitempty"`
}

// RunRef is a run and the tofu that it started. If only the run is killed, the next run finds the
// tofu and serves it on the same port.
type RunRef struct {
	workdir.Run
	Verb string `json:"verb,omitempty"`
	// Engine is the executable of its tofu, without symbolic links.
	Engine string `json:"engine,omitempty"`
	// Port, Username and Password are those of the relay on loopback.
	Port     int    `json:"port,omitempty"`
	Username string `json:"username,omitempty"`
	Password string `json:"password,omitempty"`
	// Upstream is "backend" or "file".
	Upstream string `json:"upstream,omitempty"`
}

const (
	upstreamBackend = "backend"
	upstreamFile    = "file"
)

// known reports whether this working directory ever had a state.
func (l *Ledger) known() bool { return l.State.Lineage != "" }

// lastRun returns the ID of the last run that wrote the state. IDs sort by time.
func (l *Ledger) lastRun() string {
	if l.Run == nil {
		return ""
	}
	return l.Run.RunID
}

func ledgerPath(workDir string) string { return filepath.Join(workDir, "ledger.json") }

// ReadLedger returns the ledger of a working directory, or nil if it has none.
func ReadLedger(workDir string) (*Ledger, error) {
	var l Ledger
	exists, err := workdir.ReadJSON(ledgerPath(workDir), &l)
	switch {
	case err != nil:
		return nil, fmt.Errorf("reading the ledger: %w", err)
	case !exists:
		return nil, nil
	}
	return &l, nil
}

// ledger is the ledger of this run. The relay records locks in it while OpenTofu runs.
type ledger struct {
	Ledger
	path  string
	fault durable.Fault

	mu      sync.Mutex
	written []byte
}

// openLedger reads the ledger for an address. Another address can have the same working
// directory, since the name of the directory is not unique; that is an error.
func openLedger(workDir, address string, fault durable.Fault) (*ledger, error) {
	l := &ledger{path: ledgerPath(workDir), fault: fault, Ledger: Ledger{Version: workdir.Format, Address: address}}
	have, err := ReadLedger(workDir)
	switch {
	case err != nil:
		return nil, tfhosts.WithExit(tfhosts.ExitSalvage, "if the state on the backend is correct, move this file away", err)
	case have == nil:
		return l, nil
	case have.Address != address:
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "use another BOOTSTRAP_STATE_DIR for one of them",
			fmt.Errorf("the working directory %q belongs to the state at %s, not to the one at %s", workDir, have.Address, address))
	}
	l.Ledger = *have
	return l, nil
}

// save writes the ledger if it has changed.
func (l *ledger) save() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	text, err := json.MarshalIndent(l.Ledger, "", "  ")
	if err != nil {
		return fmt.Errorf("encoding the ledger: %w", err)
	}
	text = append(text, '\n')
	if bytes.Equal(text, l.written) {
		return nil
	}
	if err := durable.Replace(l.path, text, 0o600, "ledger", l.fault); err != nil {
		return err
	}
	l.written = text
	return nil
}

// moveTo records that the state is at another address from now on.
func (l *ledger) moveTo(address string) error {
	if err := l.fault.At("takeover.leave"); err != nil {
		return err
	}
	l.MovedTo = address
	return l.save()
}

// LockRef is a lock that a run of this working directory took and is not known to have released.
// Some servers, such as GitLab, do not report who holds a lock, so its ID alone identifies it.
type LockRef struct {
	ID string `json:"id"`
	workdir.Run
	// Left is set if the run no longer needed the lock but could not release it, for example because
	// the password had changed. The next run releases it.
	Left bool `json:"left,omitempty"`
	// Idle is set while the run holds the lock between two commands of OpenTofu. If it dies then, the state has everything that
	// OpenTofu has done, so the next run in this working directory releases the lock.
	Idle bool `json:"idle,omitempty"`
}

// locksKept limits the locks in the ledger. Only the last one can still be held.
const locksKept = 16

// lock returns a recorded lock, or nil.
func (l *Ledger) lock(id string) *LockRef {
	for i := range l.Locks {
		if id != "" && l.Locks[i].ID == id {
			return &l.Locks[i]
		}
	}
	return nil
}

// hasLeftLock reports whether an earlier run may have left a lock on the backend.
// Only a run that writes knows that an idle lock is not in use.
func (l *Ledger) hasLeftLock(writes bool) bool {
	return slices.ContainsFunc(l.Locks, func(l LockRef) bool { return l.Left || l.Idle && writes })
}

// addLock records a lock before it is taken: the ledger then knows it even if the run is killed
// right after.
func (l *ledger) addLock(id string, run workdir.Run) error {
	l.mu.Lock()
	if ref := l.lock(id); ref != nil {
		ref.Left = false
	} else {
		l.Locks = append(l.Locks, LockRef{ID: id, Run: run})
	}
	if n := len(l.Locks) - locksKept; n > 0 {
		l.Locks = slices.Delete(l.Locks, 0, n)
	}
	l.mu.Unlock()
	if err := l.save(); err != nil {
		return fmt.Errorf("recording the lock %q: %w", id, err)
	}
	return nil
}

// forgetLocks removes locks. The ledger is saved with the next change. Until then, the extra entry
// does no harm, since no other lock has its ID.
func (l *ledger) forgetLocks(released func(LockRef) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.Locks = slices.DeleteFunc(l.Locks, released)
}

// markLock records whether a command of OpenTofu uses a lock; see LockRef.Idle.
func (l *ledger) markLock(id string, inUse bool) error {
	l.mu.Lock()
	if ref := l.lock(id); ref != nil {
		ref.Idle = !inUse
	}
	l.mu.Unlock()
	return l.save()
}

// setState records the last state that was read or confirmed.
func (l *ledger) setState(meta api.Meta) error {
	l.mu.Lock()
	l.State = meta
	l.FirstApply = false
	l.mu.Unlock()
	return l.save()
}

// beginFirstApply sets FirstApply. The ledger is saved with the next change.
func (l *ledger) beginFirstApply() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.FirstApply = true
}

// runsKept limits Ledger.Runs.
const runsKept = 1000

// addRun adds an ID to Runs. The ledger is saved with the next change.
func (l *ledger) addRun(id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.Runs = append(l.Runs, id)
	l.Runs = l.Runs[max(0, len(l.Runs)-runsKept):]
}

// leaveLock records that the run could not release a lock.
func (l *ledger) leaveLock(id string) error {
	l.mu.Lock()
	ref := l.lock(id)
	if ref != nil {
		ref.Left = true
	}
	l.mu.Unlock()
	return l.save()
}
