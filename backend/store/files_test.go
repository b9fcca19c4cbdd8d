package store_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/backend/store/storetest"
)

const name = "project1/example"

func TestFiles(t *testing.T) {
	storetest.Run(t, func(t *testing.T) storetest.Open {
		dir := t.TempDir()
		return func() (store.Store, error) {
			return store.OpenFiles(dir, store.FilesConfig{Init: true, ProjectBytes: storetest.ProjectBytes})
		}
	})
}

func TestSharedFiles(t *testing.T) {
	storetest.Run(t, func(t *testing.T) storetest.Open {
		dir := t.TempDir()
		return func() (store.Store, error) {
			return store.OpenFiles(dir, store.FilesConfig{Init: true, Shared: true, ProjectBytes: storetest.ProjectBytes})
		}
	})
}

// A plan reads the state while an apply writes it.
func TestSeveralProcessesShareAStore(t *testing.T) {
	dir := t.TempDir()
	shared := store.FilesConfig{Init: true, Shared: true, KeepVersions: 1, KeepAge: time.Nanosecond}
	const processes, updates = 4, 25
	var wg sync.WaitGroup
	for range processes {
		s := open(t, dir, shared)
		wg.Go(func() {
			for range updates {
				err := s.Update(t.Context(), name, func(tx store.Tx) error {
					st, err := tx.State()
					if err != nil && !errors.Is(err, api.ErrNotFound) {
						return err
					}
					return storetest.PutTx(tx, storetest.State(st.Serial+1, "l", "x"))
				})
				if err != nil {
					t.Error(err)
				}
			}
		})
		wg.Go(func() {
			for range updates {
				if _, err := s.Get(t.Context(), name); err != nil && !errors.Is(err, api.ErrNotFound) {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	if st, err := open(t, dir, shared).Get(t.Context(), name); err != nil || st.Serial != processes*updates {
		t.Errorf("serial after %d updates = %d, %v", processes*updates, st.Serial, err)
	}
	if _, err := store.OpenFiles(dir, store.FilesConfig{}); err == nil {
		t.Error("a server opened a store that is shared, without sharing it")
	}
}

func open(t *testing.T, dir string, cfg store.FilesConfig) *store.Files {
	t.Helper()
	s, err := store.OpenFiles(dir, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// SRV8: if a state existed, the answer is never "no state".
func TestLostFilesAreGone(t *testing.T) {
	for _, tt := range []struct {
		name string
		do   func(dir string) error
	}{
		{"head is missing", func(dir string) error { return os.Remove(filepath.Join(dir, "head")) }},
		{"head is empty", func(dir string) error { return os.Truncate(filepath.Join(dir, "head"), 0) }},
		{"versions are missing", func(dir string) error { return os.RemoveAll(filepath.Join(dir, "versions")) }},
		{"state is cut off", func(dir string) error {
			files, err := filepath.Glob(filepath.Join(dir, "versions", "*.tfstate"))
			return errors.Join(err, os.Truncate(files[len(files)-1], 10))
		}},
		{"state is empty", func(dir string) error {
			files, err := filepath.Glob(filepath.Join(dir, "versions", "*.tfstate"))
			return errors.Join(err, os.Truncate(files[len(files)-1], 0))
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			s := open(t, dir, store.FilesConfig{Init: true})
			storetest.Put(t, s, name, storetest.State(1, "l", "x"))
			if err := tt.do(filepath.Join(dir, name)); err != nil {
				t.Fatal(err)
			}
			if _, err := s.Get(t.Context(), name); !errors.Is(err, api.ErrGone) {
				t.Errorf("Get() = %v, want ErrGone", err)
			}
		})
	}
}

func TestDamagedLockIsNotFree(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, store.FilesConfig{Init: true})
	put := func() error {
		return s.Update(t.Context(), name, func(tx store.Tx) error { return tx.PutLock(store.Lock{Holder: &api.LockInfo{ID: "1"}}) })
	}
	if err := put(); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(filepath.Join(dir, name, "lock"), 0); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Lock(t.Context(), name); err == nil {
		t.Error("Lock() of an empty file = nil error, want one")
	}
}

// If a disk is not mounted, its directory is empty. A server on it would answer "no state" for every
// state, and the next apply would create everything again.
func TestMissingStoreIsNotServed(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "states")
	for _, exists := range []bool{false, true} {
		if exists {
			if err := os.MkdirAll(filepath.Join(dir, "lost+found"), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := store.OpenFiles(dir, store.FilesConfig{}); !errors.Is(err, store.ErrNoStore) {
			t.Errorf("OpenFiles() of a directory without states (it exists: %v) = %v, want ErrNoStore", exists, err)
		}
		if _, err := os.Stat(filepath.Join(dir, ".lock")); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the refusal left a file: %v", err)
		}
	}
	for _, init := range []bool{true, false} {
		s, err := store.OpenFiles(dir, store.FilesConfig{Init: init})
		if err != nil {
			t.Fatalf("OpenFiles() with Init %v = %v", init, err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// A service starts the same way every time.
func TestServiceDoesNotReplaceALostStore(t *testing.T) {
	top := t.TempDir()
	dir, once := filepath.Join(top, "states"), filepath.Join(top, "service", "initialized")
	start := func() error {
		s, err := store.OpenFiles(dir, store.FilesConfig{InitOnce: once})
		if err != nil {
			return err
		}
		return s.Close()
	}
	for range 2 {
		if err := start(); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	if err := start(); !errors.Is(err, store.ErrNoStore) {
		t.Errorf("starting without the directory = %v, want ErrNoStore", err)
	}
	if err := os.Remove(once); err != nil {
		t.Fatal(err)
	}
	if err := start(); err != nil {
		t.Errorf("starting again = %v, want nil", err)
	}
	once = filepath.Join(dir, "initialized")
	if err := errors.Join(os.RemoveAll(dir), start()); err == nil {
		t.Error("a file that is lost with the store was accepted")
	}
}

// If a project has no space left, old versions are removed.
func TestOldVersionsMakeRoom(t *testing.T) {
	now := time.Now()
	s := open(t, t.TempDir(), store.FilesConfig{
		Init: true, KeepVersions: 1, ProjectBytes: storetest.ProjectBytes, Now: func() time.Time { return now },
	})
	put := func(serial uint64) error {
		return s.Update(t.Context(), name, func(tx store.Tx) error {
			return storetest.PutTx(tx, storetest.State(serial, "l", strings.Repeat("x", storetest.ProjectBytes/3)))
		})
	}
	if err := errors.Join(put(1), put(2)); err != nil {
		t.Fatal(err)
	}
	if err := put(3); !errors.Is(err, api.ErrFull) {
		t.Errorf("a third state = %v, want ErrFull", err)
	}
	now = now.Add(31 * 24 * time.Hour)
	if err := put(3); err != nil {
		t.Errorf("a third state after a month = %v, want nil", err)
	}
}

func TestSecondProcessIsRefused(t *testing.T) {
	dir := t.TempDir()
	open(t, dir, store.FilesConfig{Init: true})
	if _, err := store.OpenFiles(dir, store.FilesConfig{Init: true}); err == nil || !strings.Contains(err.Error(), "another process") {
		t.Errorf("OpenFiles() of an open store = %v, want a refusal", err)
	}
}

func TestPermissions(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "states")
	s := open(t, dir, store.FilesConfig{Init: true})
	storetest.Put(t, s, name, storetest.State(1, "l", "x"))
	err := filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		fi, err := d.Info()
		if err == nil && fi.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has the mode %o, want nothing for group and others", path, fi.Mode().Perm())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestOldVersionsAreRemoved(t *testing.T) {
	dir := t.TempDir()
	now := time.Now()
	s := open(t, dir, store.FilesConfig{Init: true, KeepVersions: 2, KeepAge: time.Hour, Now: func() time.Time { return now }})
	for n := range uint64(5) {
		storetest.Put(t, s, name, storetest.State(n, "l", "x"))
	}
	if list, err := s.Versions(t.Context(), name); err != nil || len(list) != 5 {
		t.Errorf("%d young versions, %v, want 5", len(list), err)
	}
	interrupted := filepath.Join(dir, name, "versions", ".00000000000000000004-a-b.tfstate123456")
	if err := os.WriteFile(interrupted, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	now = now.Add(2 * time.Hour)
	storetest.Put(t, s, name, storetest.State(5, "l", "x"))
	if _, err := os.Stat(interrupted); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the file of an interrupted write is still there: %v", err)
	}
	list, err := s.Versions(t.Context(), name)
	if err != nil || len(list) != 2 || list[0].Serial != 5 {
		t.Errorf("Versions() after two hours = %+v, %v, want 5 and 4", list, err)
	}
}

// Each step of a write fails once. The state is then the old or the new one, and the same write
// succeeds the next time.
func TestWriteFailsAtEveryOp(t *testing.T) {
	var ops []string
	s := open(t, t.TempDir(), store.FilesConfig{Init: true, Fault: func(op string) error {
		ops = append(ops, op)
		return nil
	}})
	ops = nil // without those that create the store
	write := func(s store.Store) error {
		return s.Update(t.Context(), name, func(tx store.Tx) error {
			if err := tx.PutLock(store.Lock{Holder: &api.LockInfo{ID: "1"}}); err != nil {
				return err
			}
			return storetest.PutTx(tx, storetest.State(1, "l", "x"))
		})
	}
	if err := write(s); err != nil {
		t.Fatal(err)
	}
	for _, op := range []string{"store.lock.write", "store.version.sync", "store.state.rename", "store.written.dirsync", "store.prune"} {
		if !slices.Contains(ops, op) {
			t.Errorf("a write has the ops %q, want %q among them", ops, op)
		}
	}
	for _, op := range ops {
		t.Run(op, func(t *testing.T) {
			armed, hit := false, false
			s := open(t, t.TempDir(), store.FilesConfig{Init: true, Fault: func(o string) error {
				if armed && o == op {
					armed, hit = false, true
					return errors.New("disk error")
				}
				return nil
			}})
			for first := range 2 { // the first state, and one that replaces an old one
				if first == 1 {
					storetest.Put(t, s, name, storetest.State(0, "l", "old"))
					if op == "store.written.write" || op == "store.written.sync" || op == "store.written.rename" || op == "store.written.dirsync" {
						return // only the first state writes this file
					}
				}
				armed, hit = true, false
				err := write(s)
				if !hit || err == nil && op != "store.prune" {
					t.Fatalf("write = %v, fault reached: %v", err, hit)
				}
				st, err := s.Get(t.Context(), name)
				if first == 0 && errors.Is(err, api.ErrNotFound) {
					st.Serial = 0
				} else if err != nil {
					t.Fatalf("Get() after a failure = %v", err)
				}
				if st.Serial > 1 {
					t.Errorf("serial = %d, want 0 or 1", st.Serial)
				}
				if err := write(s); err != nil {
					t.Fatalf("the same write again = %v", err)
				}
				if st, err := s.Get(t.Context(), name); err != nil || st.Serial != 1 {
					t.Fatalf("Get() after the second write = serial %d, %v, want 1", st.Serial, err)
				}
			}
		})
	}
}
