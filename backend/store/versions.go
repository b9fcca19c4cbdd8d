package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"fediversity.eu/tf-hosts/backend/api"
)

type versionEntry struct {
	api.Version
	file string
}

func versionFile(meta api.Meta) string {
	return fmt.Sprintf("%020d-%s-%s.tfstate", meta.Serial, meta.SHA256[:16], lineageMark(meta.Lineage))
}

func lineageMark(lineage string) string { return sum([]byte(lineage))[:16] }

// versions lists the versions, newest first. It sorts by time, because an admin can go back
// to a lower serial.
func (s *Files) versions(name string) ([]versionEntry, error) {
	entries, err := os.ReadDir(filepath.Join(s.path(name), "versions"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("listing versions of %q: %w", name, err)
	}
	var list []versionEntry
	for _, e := range entries {
		serial, rest, ok := strings.Cut(strings.TrimSuffix(e.Name(), ".tfstate"), "-")
		digest, _, _ := strings.Cut(rest, "-")
		n, err := strconv.ParseUint(serial, 10, 64)
		if !ok || err != nil || !strings.HasSuffix(e.Name(), ".tfstate") {
			continue // a temporary file of an interrupted write
		}
		fi, err := e.Info()
		if err != nil {
			return nil, fmt.Errorf("listing versions of %q: %w", name, err)
		}
		list = append(list, versionEntry{api.Version{Serial: n, Digest: digest, Size: fi.Size(), Written: fi.ModTime().UTC()}, e.Name()})
	}
	slices.SortStableFunc(list, func(a, b versionEntry) int {
		return cmp.Or(b.Written.Compare(a.Written), strings.Compare(b.file, a.file))
	})
	return list, nil
}

// Versions implements Store.
func (s *Files) Versions(_ context.Context, name string) ([]api.Version, error) {
	leave, err := s.enter(name, syscall.LOCK_SH)
	if err != nil {
		return nil, err
	}
	defer leave()
	entries, err := s.versions(name)
	if err != nil {
		return nil, err
	}
	list := make([]api.Version, len(entries))
	for i, e := range entries {
		list[i] = e.Version
	}
	return list, nil
}

// Version implements Store.
func (s *Files) Version(_ context.Context, name string, serial uint64) ([]byte, error) {
	leave, err := s.enter(name, syscall.LOCK_SH)
	if err != nil {
		return nil, err
	}
	defer leave()
	entries, err := s.versions(name)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if e.Serial == serial {
			return os.ReadFile(filepath.Join(s.path(name), "versions", e.file))
		}
	}
	return nil, fmt.Errorf("reading version %d of %q: %w", serial, name, api.ErrNotFound)
}

// Last implements Tx. It skips damaged versions.
func (t *filesTx) Last(lineage string) (State, error) {
	entries, err := t.s.versions(t.name)
	if err != nil {
		return State{}, err
	}
	slices.SortStableFunc(entries, func(a, b versionEntry) int { return cmp.Compare(b.Serial, a.Serial) })
	for _, e := range entries {
		parts := strings.Split(strings.TrimSuffix(e.file, ".tfstate"), "-")
		if len(parts) != 3 || parts[2] != lineageMark(lineage) {
			continue
		}
		body, err := os.ReadFile(filepath.Join(t.s.path(t.name), "versions", e.file))
		if err != nil {
			return State{}, fmt.Errorf("reading version %d of %q: %w", e.Serial, t.name, err)
		}
		meta, err := api.ParseMeta(body)
		if err == nil && meta.Lineage == lineage && strings.HasPrefix(meta.SHA256, parts[1]) {
			return State{Meta: meta, Body: body, Written: e.Written}, nil
		}
	}
	return State{}, fmt.Errorf("reading the last version of %q with lineage %q: %w", t.name, lineage, api.ErrNotFound)
}

// prune removes versions that are neither among the newest nor young, and temporary files. It never
// removes the current version.
func (s *Files) prune(name, current string) error {
	if err := s.cfg.Fault.At("store.prune"); err != nil {
		return err
	}
	entries, err := s.versions(name)
	if err != nil {
		return err
	}
	cutoff := s.cfg.Now().Add(-s.cfg.KeepAge)
	dir := filepath.Join(s.path(name), "versions")
	for i, e := range entries {
		if i < s.cfg.KeepVersions || e.Written.After(cutoff) || e.file == current {
			continue
		}
		if err := os.Remove(filepath.Join(dir, e.file)); err != nil {
			return fmt.Errorf("removing an old version of %q: %w", name, err)
		}
		if err := s.claim(name, -cost(e.Size)); err != nil {
			return err
		}
	}
	return s.sweep(name)
}

// sweep removes the temporary files of interrupted writes. No other write runs at the same time.
func (s *Files) sweep(name string) error {
	for _, dir := range []string{s.path(name), filepath.Join(s.path(name), "versions")} {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return fmt.Errorf("removing temporary files of %q: %w", name, err)
		}
		for _, e := range entries {
			if !strings.HasPrefix(e.Name(), ".") || e.IsDir() {
				continue
			}
			if err := os.Remove(filepath.Join(dir, e.Name())); err != nil {
				return fmt.Errorf("removing temporary files of %q: %w", name, err)
			}
		}
	}
	return nil
}
