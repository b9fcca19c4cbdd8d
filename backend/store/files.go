package store

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/durable"
)

// Files is a Store in one directory. Only one process can open it at a time, unless it is
// shared.
//
//	DIR/                          mode 0700
//	├── .store                    marks DIR as a store. Without it, DIR is not served,
//	│                             because the answer for every state would be "no state".
//	├── .lock                     locked by the process that serves DIR
//	├── .turn                     locked during each operation on a shared store
//	├── .ready                    empty; written to check that the disk takes files
//	└── PROJECT/NAME/
//	    ├── head                  names the current version:
//	    │     {"format":1,"file":"00000000000000000007-3f0a…tfstate","serial":7,
//	    │      "lineage":"…","sha256":"…","written":"2026-…Z"}
//	    │     or, if the state was deleted: {"format":1,"deleted":true,"written":"…"}
//	    ├── written               empty; created with the first state. From then on, a
//	    │                         missing head means a lost state.
//	    ├── lock                  {"format":1,"holder":{LockInfo}|null,"user":"…","released":"ID"}
//	    └── versions/             the states as they were received:
//	        └── SERIAL-SHA-LINEAGE.tfstate    SHA and LINEAGE are short hashes
//
// A write stores the version, then head, and with the first state also written. The rename
// of head is the commit: until then, the old state is the current one.
//
// The ops of Fault are store.prune, and those of package durable with the prefixes
// store.version, store.state (head), store.written, store.lock, store.tombstone,
// store.ready, store.marker and store.initonce.
type Files struct {
	dir string
	cfg FilesConfig
	flk *os.File
	// keys are the locks of the names. Several names share one, because otherwise anybody
	// could fill the memory by asking for made-up names.
	keys  [256]sync.RWMutex
	seed  maphash.Seed
	space space
}

// FilesConfig configures Files. The zero value opens an existing store.
type FilesConfig struct {
	// Init creates a store if the directory has none.
	Init bool
	// InitOnce creates a store if this file does not exist. The file is created together
	// with the store, outside of its directory. A service always starts with the same
	// flags: if the file exists and the store does not, the store was lost.
	InitOnce string
	// Shared allows other processes to open the store at the same time, if they set it too.
	Shared bool
	// ProjectBytes limits the disk space of each project, versions included. The default
	// is 10 GiB.
	ProjectBytes int64
	// KeepVersions is the number of versions to keep, and KeepAge the age up to which all
	// versions are kept. The defaults are 50 versions and 30 days.
	KeepVersions int
	KeepAge      time.Duration
	// Fault is for tests; see package durable.
	Fault durable.Fault
	// Logger gets a warning if old versions cannot be removed. It may be nil.
	Logger *slog.Logger
	// Now replaces time.Now in tests.
	Now func() time.Time
}

const format = 1

type head struct {
	Format  int       `json:"format"`
	File    string    `json:"file,omitempty"`
	Serial  uint64    `json:"serial"`
	Lineage string    `json:"lineage,omitempty"`
	SHA256  string    `json:"sha256,omitempty"`
	Written time.Time `json:"written"`
	Deleted bool      `json:"deleted,omitempty"`
}

type lockFile struct {
	Format int `json:"format"`
	Lock
}

// ErrNoStore is returned by OpenFiles for a directory that is missing or not a store, for
// example because a disk is not mounted. A server on it would answer "no state" for every
// state, and the next apply would create everything again.
var ErrNoStore = errors.New("the directory does not contain states")

// OpenFiles opens the store in dir. It fails if another process has the store open.
func OpenFiles(dir string, cfg FilesConfig) (*Files, error) {
	cfg.KeepVersions = cmp.Or(cfg.KeepVersions, 50)
	cfg.KeepAge = cmp.Or(cfg.KeepAge, 30*24*time.Hour)
	cfg.ProjectBytes = cmp.Or(cfg.ProjectBytes, 10<<30)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	_, err := os.Stat(markerPath(dir))
	marked := err == nil
	if !marked && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("opening state store: %w", err)
	}
	if !marked && !cfg.Init {
		first, err := cfg.firstTime(dir)
		if err != nil {
			return nil, fmt.Errorf("opening state store: %w", err)
		}
		if !first {
			return nil, fmt.Errorf("opening state store %q: %w", dir, ErrNoStore)
		}
	}
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("opening state store: %w", err)
	}
	f, err := os.OpenFile(filepath.Join(dir, ".lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("opening state store: %w", err)
	}
	how := syscall.LOCK_EX
	if cfg.Shared {
		how = syscall.LOCK_SH
	}
	if err := flock(f, how|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("opening state store %q: another process has it open: %w", dir, err), f.Close())
	}
	if err := cfg.mark(dir); err != nil {
		return nil, errors.Join(fmt.Errorf("opening state store: %w", err), f.Close())
	}
	return &Files{dir: dir, cfg: cfg, flk: f, seed: maphash.MakeSeed()}, nil
}

// firstTime reports whether InitOnce allows a new store in dir.
func (c *FilesConfig) firstTime(dir string) (bool, error) {
	if c.InitOnce == "" {
		return false, nil
	}
	inside, err := filepath.Rel(dir, c.InitOnce)
	if err == nil && filepath.IsLocal(inside) {
		return false, fmt.Errorf("%q must be outside the directory with the states; otherwise, both could get lost together", c.InitOnce)
	}
	_, err = os.Stat(c.InitOnce)
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	return false, err
}

// mark creates the files that mark a store. The marker comes first: after an interruption,
// the store can be opened, or there is none.
func (c *FilesConfig) mark(dir string) error {
	for _, m := range []struct{ path, op string }{{markerPath(dir), "store.marker"}, {c.InitOnce, "store.initonce"}} {
		if m.path == "" {
			continue
		}
		if _, err := os.Stat(m.path); err == nil {
			continue
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err := durable.MkdirAll(filepath.Dir(m.path), 0o700); err != nil {
			return err
		}
		if err := durable.Replace(m.path, []byte("states of tf-hosts\n"), 0o600, m.op, c.Fault); err != nil {
			return err
		}
	}
	return nil
}

func markerPath(dir string) string { return filepath.Join(dir, ".store") }

// Close lets other processes open the directory.
func (s *Files) Close() error { return release(s.flk) }

// Ready implements Store. It writes a small file as it would write a state.
func (s *Files) Ready(context.Context) error {
	return durable.Replace(filepath.Join(s.dir, ".ready"), nil, 0o600, "store.ready", s.cfg.Fault)
}

// enter waits until a state can be read (syscall.LOCK_SH) or changed (syscall.LOCK_EX). The
// caller then calls leave.
func (s *Files) enter(name string, how int) (leave func(), err error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}
	key := &s.keys[maphash.String(s.seed, name)%uint64(len(s.keys))]
	lock, unlock := key.RLock, key.RUnlock
	if how == syscall.LOCK_EX {
		lock, unlock = key.Lock, key.Unlock
	}
	lock()
	if !s.cfg.Shared {
		return unlock, nil
	}
	// Each operation opens the file, because operations with the same descriptor share a lock.
	turn, err := os.OpenFile(filepath.Join(s.dir, ".turn"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		unlock()
		return nil, fmt.Errorf("locking state store: %w", err)
	}
	if err := flock(turn, how); err != nil {
		unlock()
		return nil, errors.Join(fmt.Errorf("locking state store: %w", err), turn.Close())
	}
	if how == syscall.LOCK_EX {
		s.space.forget() // other processes write, too
	}
	return func() {
		_ = release(turn)
		unlock()
	}, nil
}

func flock(f *os.File, how int) error {
	for {
		if err := syscall.Flock(int(f.Fd()), how); !errors.Is(err, syscall.EINTR) {
			return err
		}
	}
}

// release closes a locked file. Closing alone is not enough, because a process that is being started has a
// copy of the descriptor.
func release(f *os.File) error { return errors.Join(flock(f, syscall.LOCK_UN), f.Close()) }

func (s *Files) path(name string) string { return filepath.Join(s.dir, filepath.FromSlash(name)) }

// Get implements Store.
func (s *Files) Get(_ context.Context, name string) (State, error) {
	leave, err := s.enter(name, syscall.LOCK_SH)
	if err != nil {
		return State{}, err
	}
	defer leave()
	return s.read(name)
}

// head reads the name of the current version.
func (s *Files) head(name string) (head, error) {
	dir := s.path(name)
	raw, err := os.ReadFile(filepath.Join(dir, "head"))
	if errors.Is(err, fs.ErrNotExist) {
		_, err := os.Stat(filepath.Join(dir, "written"))
		if errors.Is(err, fs.ErrNotExist) {
			return head{}, fmt.Errorf("reading state %q: %w", name, api.ErrNotFound)
		}
		return head{}, fmt.Errorf("reading state %q: %w: file head is missing", name, api.ErrGone)
	}
	if err != nil {
		return head{}, fmt.Errorf("reading state %q: %w", name, err)
	}
	var h head
	if err := json.Unmarshal(raw, &h); err != nil {
		return head{}, fmt.Errorf("reading state %q: %w: file head is damaged", name, api.ErrGone)
	}
	if h.Format != format {
		return head{}, fmt.Errorf("reading state %q: file head has format %d, but this program supports only %d", name, h.Format, format)
	}
	if h.Deleted {
		return head{}, fmt.Errorf("reading state %q: %w: deleted %s", name, api.ErrGone, h.Written.UTC().Format(time.RFC3339))
	}
	return h, nil
}

func (s *Files) read(name string) (State, error) {
	h, err := s.head(name)
	if err != nil {
		return State{}, err
	}
	body, err := os.ReadFile(filepath.Join(s.path(name), "versions", filepath.Base(h.File)))
	if errors.Is(err, fs.ErrNotExist) {
		return State{}, fmt.Errorf("reading state %q: %w: version file %q is missing", name, api.ErrGone, h.File)
	}
	if err != nil {
		return State{}, fmt.Errorf("reading state %q: %w", name, err)
	}
	if sum(body) != h.SHA256 {
		return State{}, fmt.Errorf("reading state %q: %w: version file %q is damaged", name, api.ErrGone, h.File)
	}
	meta := api.Meta{Serial: h.Serial, Lineage: h.Lineage, SHA256: h.SHA256}
	return State{Meta: meta, Body: body, Written: h.Written}, nil
}

// Lock implements Store.
func (s *Files) Lock(_ context.Context, name string) (Lock, error) {
	leave, err := s.enter(name, syscall.LOCK_SH)
	if err != nil {
		return Lock{}, err
	}
	defer leave()
	return s.readLock(name)
}

// readLock returns an error for a damaged file, which does not mean that there is no lock.
func (s *Files) readLock(name string) (Lock, error) {
	raw, err := os.ReadFile(filepath.Join(s.path(name), "lock"))
	if errors.Is(err, fs.ErrNotExist) {
		return Lock{}, nil
	}
	if err != nil {
		return Lock{}, fmt.Errorf("reading lock of %q: %w", name, err)
	}
	var l lockFile
	if err := json.Unmarshal(raw, &l); err != nil {
		return Lock{}, fmt.Errorf("reading lock of %q: %w", name, err)
	}
	if l.Format != format {
		return Lock{}, fmt.Errorf("reading lock of %q: file has format %d, but this program supports only %d", name, l.Format, format)
	}
	return l.Lock, nil
}

// Update implements Store.
func (s *Files) Update(_ context.Context, name string, fn func(Tx) error) error {
	leave, err := s.enter(name, syscall.LOCK_EX)
	if err != nil {
		return err
	}
	defer leave()
	return fn(&filesTx{s: s, name: name})
}

type filesTx struct {
	s    *Files
	name string
}

func (t *filesTx) State() (State, error) { return t.s.read(t.name) }

func (t *filesTx) Lock() (Lock, error) { return t.s.readLock(t.name) }

func (t *filesTx) PutState(meta api.Meta, body []byte) error {
	if err := t.makeDir(); err != nil {
		return err
	}
	dir := t.s.path(t.name)
	if err := durable.MkdirAll(filepath.Join(dir, "versions"), 0o700); err != nil {
		return err
	}
	h := head{
		Format: format, File: versionFile(meta), Serial: meta.Serial,
		Lineage: meta.Lineage, SHA256: meta.SHA256, Written: t.s.cfg.Now().UTC(),
	}
	if err := t.putVersion(filepath.Join(dir, "versions", h.File), body); err != nil {
		return err
	}
	if err := t.putHead(h, "store.state"); err != nil {
		return err
	}
	written := filepath.Join(dir, "written")
	if _, err := os.Stat(written); errors.Is(err, fs.ErrNotExist) {
		if err := durable.Replace(written, nil, 0o600, "store.written", t.s.cfg.Fault); err != nil {
			return err
		}
	}
	// The state is stored, whether the old versions can be removed or not.
	if err := t.s.prune(t.name, h.File); err != nil {
		t.s.cfg.Logger.Warn("removing old versions failed", "name", t.name, "error", err)
	}
	return nil
}

// putVersion writes a version and claims space for it if it is a new one.
func (t *filesTx) putVersion(path string, body []byte) error {
	_, err := os.Stat(path)
	added := errors.Is(err, fs.ErrNotExist)
	if added {
		if err := t.s.claimVersion(t.name, int64(len(body))); err != nil {
			return err
		}
	}
	if err := durable.Replace(path, body, 0o600, "store.version", t.s.cfg.Fault); err != nil {
		if _, missing := os.Stat(path); added && errors.Is(missing, fs.ErrNotExist) {
			return errors.Join(err, t.s.claim(t.name, -cost(int64(len(body)))))
		}
		return err
	}
	return nil
}

func (t *filesTx) Delete() error {
	return t.putHead(head{Format: format, Deleted: true, Written: t.s.cfg.Now().UTC()}, "store.tombstone")
}

func (t *filesTx) putHead(h head, op string) error {
	raw, err := json.Marshal(h)
	if err != nil {
		return err
	}
	return durable.Replace(filepath.Join(t.s.path(t.name), "head"), append(raw, '\n'), 0o600, op, t.s.cfg.Fault)
}

func (t *filesTx) PutLock(l Lock) error {
	raw, err := json.Marshal(lockFile{Format: format, Lock: l})
	if err != nil {
		return err
	}
	if len(raw) > maxLockFile {
		return fmt.Errorf("%w: the lock information has %d bytes, but the limit is %d", api.ErrBadRequest, len(raw), maxLockFile)
	}
	if err := t.makeDir(); err != nil {
		return err
	}
	return durable.Replace(filepath.Join(t.s.path(t.name), "lock"), append(raw, '\n'), 0o600, "store.lock", t.s.cfg.Fault)
}

// makeDir creates the directory of the state if its project has space for another one.
func (t *filesTx) makeDir() error {
	dir := t.s.path(t.name)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := t.s.claim(t.name, stateCost); err != nil {
		return err
	}
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return errors.Join(err, t.s.claim(t.name, -stateCost))
	}
	return nil
}

func sum(b []byte) string {
	s := sha256.Sum256(b)
	return hex.EncodeToString(s[:])
}
