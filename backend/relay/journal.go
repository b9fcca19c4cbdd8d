package relay

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"fediversity.eu/tf-hosts/internal/durable"
)

// Prune keeps this many entries, and removes older ones. It always keeps the newest entry.
const (
	JournalEntries = 20
	JournalAge     = 30 * 24 * time.Hour
)

// Journal is a directory with the states that OpenTofu sent, each in a file that is named by
// time, run and serial:
//
//	20261129T231500.123456789Z_RUN_0000000007.tfstate
//
// A state is saved there before it is sent to the backend. The journal does not record whether
// the backend has accepted it.
type Journal struct {
	dir   string
	run   string
	fault durable.Fault
	mu    sync.Mutex
}

// Entry is a state in the journal.
type Entry struct {
	Path   string
	Time   time.Time
	RunID  string
	Serial uint64
}

// Linked returns the file that the entry links to, or "" if the entry is the state itself.
func (e Entry) Linked() string {
	target, err := os.Readlink(e.Path)
	if err != nil {
		return ""
	}
	return target
}

// Read returns the state. The target of a link must be in a directory that only this user can
// use: a directory in /tmp may be gone after a reboot, and another user may have created one
// with the same name.
func (e Entry) Read() ([]byte, error) {
	if target := e.Linked(); target != "" {
		dir, err := os.Lstat(filepath.Dir(target))
		if err != nil {
			return nil, fmt.Errorf("reading the journal: %w", err)
		}
		if st, ok := dir.Sys().(*syscall.Stat_t); !ok || int(st.Uid) != os.Geteuid() || dir.Mode().Perm()&0o077 != 0 {
			return nil, fmt.Errorf("reading the journal: other users can access %q", filepath.Dir(target))
		}
	}
	body, err := os.ReadFile(e.Path)
	if err != nil {
		return nil, fmt.Errorf("reading the journal: %w", err)
	}
	return body, nil
}

const journalTime = "20060102T150405.000000000Z"

// OpenJournal opens the journal in dir for a run. It creates the directory if necessary.
func OpenJournal(dir, runID string, fault func(op string) error) (*Journal, error) {
	if dir == "" {
		return nil, errors.New("opening journal: no directory is set")
	}
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("opening journal: %w", err)
	}
	run := strings.Map(func(r rune) rune {
		if r == '/' || r == '_' || r == 0 {
			return '-'
		}
		return r
	}, runID)
	if run == "" {
		run = "run"
	}
	return &Journal{dir: dir, run: run, fault: fault}, nil
}

// Write saves a state and returns the path of its entry. The ops of fault begin with op. After
// an error, there may be no entry.
func (j *Journal) Write(op string, serial uint64, body []byte) (path string, err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if path, err = j.next(serial); err != nil {
		return "", err
	}
	if err := durable.Replace(path, body, 0o600, op, j.fault); err != nil {
		return "", fmt.Errorf("saving state %d in the journal: %w", serial, err)
	}
	return path, nil
}

// Link adds a state that was saved elsewhere because the disk of the journal is full. A link
// needs no space. Only this user may have access to the directory of target.
func (j *Journal) Link(serial uint64, target string) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	path, err := j.next(serial)
	if err != nil {
		return err
	}
	if err := os.Symlink(target, path); err != nil {
		return fmt.Errorf("linking state %d into the journal: %w", serial, err)
	}
	return durable.SyncDir(j.dir)
}

// next returns the path for a new entry.
func (j *Journal) next(serial uint64) (string, error) {
	now := time.Now().UTC()
	entries, err := ReadJournal(j.dir)
	if err != nil {
		return "", err
	}
	if n := len(entries); n > 0 && !now.After(entries[n-1].Time) { // after a clock change, the new entry must still be the newest one
		now = entries[n-1].Time.Add(1)
	}
	return filepath.Join(j.dir, fmt.Sprintf("%s_%s_%010d.tfstate", now.Format(journalTime), j.run, serial)), nil
}

// Prune removes old entries. None of them may still have to be stored.
func (j *Journal) Prune() error {
	entries, err := ReadJournal(j.dir)
	if err != nil {
		return err
	}
	slices.Reverse(entries)
	for i, e := range entries {
		if i == 0 || i < JournalEntries && time.Since(e.Time) < JournalAge {
			continue
		}
		if err := os.Remove(e.Path); err != nil {
			return fmt.Errorf("removing an old journal entry: %w", err)
		}
	}
	return nil
}

// ReadJournal lists the entries of a journal, oldest first. If the directory does not exist,
// there are none.
func ReadJournal(dir string) ([]Entry, error) {
	files, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("reading journal: %w", err)
	}
	var list []Entry
	for _, f := range files {
		base, ok := strings.CutSuffix(f.Name(), ".tfstate")
		parts := strings.Split(base, "_")
		if !ok || len(parts) != 3 {
			continue
		}
		t, err := time.Parse(journalTime, parts[0])
		if err != nil {
			continue
		}
		serial, err := strconv.ParseUint(parts[2], 10, 64)
		if err != nil {
			continue
		}
		list = append(list, Entry{Path: filepath.Join(dir, f.Name()), Time: t, RunID: parts[1], Serial: serial})
	}
	slices.SortFunc(list, func(a, b Entry) int {
		return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Path, b.Path))
	})
	return list, nil
}
