// Package store keeps states, their versions and their locks in files, and decides who
// may change them.
//
//   - Files holds many states with their versions, for the state server.
//   - File holds one state, for a bootstrap that has no state server yet.
//   - Both follow the same rules of lock, lineage and serial: TakeLock, ReleaseLock and Write.
//
// A store never forgets that a state existed. If the state is missing or damaged later,
// the answer is api.ErrGone and not api.ErrNotFound: after "no state", the next apply would
// create everything again. Other stores can replace Files if they pass package storetest.
package store

import (
	"context"
	"fmt"
	"regexp"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
)

// Store keeps many states. A name is PROJECT/NAME; see CheckName.
type Store interface {
	// Get reads the current state. It returns api.ErrNotFound if there never was one, and
	// api.ErrGone if it is missing, damaged or deleted.
	Get(ctx context.Context, name string) (State, error)
	// Lock reads the lock of a state.
	Lock(ctx context.Context, name string) (Lock, error)
	// Update runs fn while no other Update of the name runs. If fn fails, what it wrote
	// before may stay.
	Update(ctx context.Context, name string, fn func(Tx) error) error
	// Versions lists the kept versions, newest first.
	Versions(ctx context.Context, name string) ([]api.Version, error)
	// Version reads the newest version with this serial, or returns api.ErrNotFound.
	Version(ctx context.Context, name string, serial uint64) ([]byte, error)
	// Ready returns an error if states cannot be written at the moment.
	Ready(ctx context.Context) error
	Close() error
}

// Tx is one state during an Update. Each write is durable when it returns. If the project
// has no space left, a write fails with api.ErrFull and changes nothing.
type Tx interface {
	Slot
	// Delete marks the state as deleted, so that reading it returns api.ErrGone. It keeps
	// the versions.
	Delete() error
	// Last reads the version with the highest serial of this lineage, also after a Delete.
	// It returns api.ErrNotFound if there is none.
	Last(lineage string) (State, error)
}

// State is a stored state.
type State struct {
	api.Meta
	Body    []byte
	Written time.Time
}

// Lock is the lock of one state.
type Lock struct {
	// Holder is nil if the state is not locked.
	Holder *api.LockInfo `json:"holder"`
	// User is the login of the holder. It is empty if the server needs no login.
	User string `json:"user,omitempty"`
	// Released is the ID of the lock that was released last. A client repeats the unlock
	// if it did not get the response.
	Released string `json:"released,omitempty"`
}

// OwnedBy reports whether the lock belongs to this user, or to nobody in particular.
func (l Lock) OwnedBy(user string) bool { return l.User == "" || l.User == user }

// namePattern allows no leading dot, so a name cannot leave the directory of the store or
// point to one of the store's own files. It is compiled at its first use, because few commands need it.
var namePattern = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^[A-Za-z0-9_-][A-Za-z0-9_.-]{0,127}/[A-Za-z0-9_-][A-Za-z0-9_.-]{0,127}$`)
})

// CheckName returns api.ErrBadRequest unless name is PROJECT/NAME. Each part has 1 to 128
// of the characters A-Z a-z 0-9 _ . - and does not begin with a dot.
func CheckName(name string) error {
	if !namePattern().MatchString(name) {
		return fmt.Errorf("%w: invalid state name %q: must be PROJECT/NAME, with the characters A-Z a-z 0-9 _ . -", api.ErrBadRequest, name)
	}
	return nil
}
