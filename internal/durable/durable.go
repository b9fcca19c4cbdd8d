// Package durable replaces files safely. After an interruption or a power failure, a file has
// either its old or its new content: the new content is written to a temporary file, synced and
// renamed, and then the directory is synced.
//
// Tests can make each step fail. Its name is a prefix of the caller with ".write", ".sync",
// ".rename" or ".dirsync".
package durable

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/google/renameio/v2"
)

// Fault is called with the name of each step before the step. If it returns an error, the step
// fails. It may be nil.
type Fault func(op string) error

// At calls f if it is not nil.
func (f Fault) At(op string) error {
	if f == nil {
		return nil
	}
	if err := f(op); err != nil {
		return fmt.Errorf("%s: %w", op, err)
	}
	return nil
}

// Replace writes data to path, with the permissions perm. After an error, the file has its old
// content. The exception is an error of op.dirsync: the file then has its new content, which a
// power failure can still undo.
//
// If perm makes the file a program, it can be run at once. For that, no process starts while it is written, so fault must not start one.
func Replace(path string, data []byte, perm os.FileMode, op string, fault Fault) error {
	if err := fault.At(op + ".write"); err != nil {
		return err
	}
	if perm&0o100 != 0 { // a new child has all open files for a moment, and Linux runs no file that is open for writing (go.dev/issue/22315)
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
	dir := filepath.Dir(path)
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(dir), renameio.WithPermissions(perm), renameio.IgnoreUmask())
	if err != nil {
		return fmt.Errorf("writing %q: %w", path, err)
	}
	defer f.Cleanup()
	if _, err := f.Write(data); err != nil {
		return fmt.Errorf("writing %q: %w", path, err)
	}
	if err := fault.At(op + ".sync"); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return fmt.Errorf("syncing %q: %w", path, err)
	}
	if err := fault.At(op + ".rename"); err != nil {
		return err
	}
	if err := f.CloseAtomicallyReplace(); err != nil {
		return fmt.Errorf("renaming to %q: %w", path, err)
	}
	if err := fault.At(op + ".dirsync"); err != nil {
		return err
	}
	return SyncDir(dir)
}

// SyncDir syncs the names in a directory.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("syncing directory: %w", err)
	}
	defer d.Close()
	if err := d.Sync(); err != nil {
		return fmt.Errorf("syncing directory %q: %w", dir, err)
	}
	return nil
}

// SyncTree syncs all files and names below a directory, for example before it is renamed.
func SyncTree(dir string) error {
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() && !d.Type().IsRegular() {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		return errors.Join(f.Sync(), f.Close())
	})
	if err != nil {
		return fmt.Errorf("syncing directory %q: %w", dir, err)
	}
	return nil
}

// MkdirAll creates dir and its missing parents with the permissions perm, and syncs the directory
// above each of them.
func MkdirAll(dir string, perm os.FileMode) error {
	if fi, err := os.Stat(dir); err == nil && fi.IsDir() {
		return nil
	}
	parent := filepath.Dir(dir)
	if parent != dir {
		if err := MkdirAll(parent, perm); err != nil {
			return err
		}
	}
	if err := os.Mkdir(dir, perm); err != nil && !os.IsExist(err) {
		return fmt.Errorf("creating directory: %w", err)
	}
	return SyncDir(parent)
}

// Sweep removes the temporary files of interrupted calls of Replace from dir. A Replace that runs in dir at the
// same time can fail.
func Sweep(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("removing temporary files: %w", err)
	}
	for _, e := range entries {
		if !e.Type().IsRegular() || !temporary(e.Name()) {
			continue
		}
		if err := os.Remove(filepath.Join(dir, e.Name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("removing temporary files: %w", err)
		}
	}
	return nil
}

// temporary reports whether a name is one of renameio: a dot, the name of the file, and digits.
func temporary(name string) bool {
	rest := strings.TrimRight(name, "0123456789")
	return strings.HasPrefix(name, ".") && rest != name && len(name)-len(rest) >= 6 && strings.Contains(rest[1:], ".")
}
