package store

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/durable"
)

// File is one state in a local file. The first cycle of a bootstrap and the destroy of a
// detached state use it. OpenTofu's own local backend is never used, because it truncates
// the file before it writes.
//
//	PATH              the state as OpenTofu sent it
//	PATH.lock.json    the lock, which outlives the process as on a server
//
// Only one process may use a File; the caller locks the working directory. The ops of
// Fault are those of package durable with the prefixes file and filelock, and
// filelock.remove.
type File struct {
	path   string
	fault  durable.Fault
	mu     sync.Mutex
	rewind bool
}

// OpenFile returns the state at path. It does not touch the file. fault may be nil.
func OpenFile(path string, fault func(op string) error) *File {
	return &File{path: path, fault: fault}
}

// AllowRewind lets Post go back to a lower serial, for "state push -force". Another
// lineage stays refused, because the file is the only copy of the state.
func (f *File) AllowRewind() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rewind = true
}

// Get reads the state. It returns api.ErrNotFound if there is none.
func (f *File) Get(context.Context) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	st, err := fileSlot{f}.State()
	return st.Body, err
}

// Post replaces the state under the lock lockID. See Write for the rules.
func (f *File) Post(_ context.Context, lockID string, body []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	slot := fileSlot{f}
	err := Write(slot, Client{}, lockID, body, func(next api.Meta, why error) error {
		if stored, err := slot.State(); f.rewind && err == nil && stored.Lineage == next.Lineage {
			return nil
		}
		return why
	})
	if err != nil {
		return fmt.Errorf("writing local state: %w", err)
	}
	return nil
}

// Lock locks the state. If somebody else holds the lock, it returns an *api.LockedError.
func (f *File) Lock(_ context.Context, info api.LockInfo) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := TakeLock(fileSlot{f}, Client{}, info); err != nil {
		return fmt.Errorf("locking local state: %w", err)
	}
	return nil
}

// Unlock releases the lock with the ID of info. It returns api.ErrNotLocked if that lock
// is not held.
func (f *File) Unlock(_ context.Context, info api.LockInfo) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, err := ReleaseLock(fileSlot{f}, Client{}, info.ID); err != nil {
		return fmt.Errorf("unlocking local state: %w", err)
	}
	return nil
}

// Holder returns who holds the lock, or nil.
func (f *File) Holder() (*api.LockInfo, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l, err := fileSlot{f}.Lock()
	return l.Holder, err
}

// fileSlot is the Slot of a File, whose mutex is held.
type fileSlot struct{ f *File }

func (s fileSlot) lockPath() string { return s.f.path + ".lock.json" }

func (s fileSlot) State() (State, error) {
	body, err := os.ReadFile(s.f.path)
	if errors.Is(err, fs.ErrNotExist) {
		err = api.ErrNotFound
	}
	if err != nil {
		return State{}, fmt.Errorf("reading local state: %w", err)
	}
	meta, err := api.ParseMeta(body)
	if err != nil {
		return State{}, fmt.Errorf("reading local state %q: %w: %w", s.f.path, api.ErrGone, err)
	}
	return State{Meta: meta, Body: body}, nil
}

func (s fileSlot) PutState(_ api.Meta, body []byte) error {
	return durable.Replace(s.f.path, body, 0o600, "file", s.f.fault)
}

func (s fileSlot) Lock() (Lock, error) {
	b, err := os.ReadFile(s.lockPath())
	if errors.Is(err, fs.ErrNotExist) {
		return Lock{}, nil
	}
	if err != nil {
		return Lock{}, fmt.Errorf("reading the lock of the local state: %w", err)
	}
	var info api.LockInfo
	if err := json.Unmarshal(b, &info); err != nil {
		return Lock{}, fmt.Errorf("reading the lock of the local state %q: %w", s.lockPath(), err)
	}
	return Lock{Holder: &info}, nil
}

func (s fileSlot) PutLock(l Lock) error {
	if l.Holder != nil {
		b, err := json.Marshal(l.Holder)
		if err != nil {
			return err
		}
		return durable.Replace(s.lockPath(), b, 0o600, "filelock", s.f.fault)
	}
	if err := s.f.fault.At("filelock.remove"); err != nil {
		return err
	}
	if err := os.Remove(s.lockPath()); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(s.f.path))
}
