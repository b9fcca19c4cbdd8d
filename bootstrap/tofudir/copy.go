package tofudir

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/module"
	"fediversity.eu/tf-hosts/internal/durable"
)

// copyProject updates the copy of a root module without the files in except, and returns its directory. That is the same
// for each version in the Nix store. Files that resources have written there stay.
func (w *Dir) copyProject(ctx context.Context, root string, except []string) (dir string, err error) {
	top, name := module.StoreEntry(root)
	top = cmp.Or(top, "/")
	inside := strings.TrimPrefix(root, top)
	sum := sha256.Sum256([]byte(name + inside))
	base := filepath.Join(workdir.Projects(w.cfg.Dir.Path), hex.EncodeToString(sum[:4]))
	dir = filepath.Join(base, inside)
	if !exists(dir) {
		w.cfg.Events.Notice(fmt.Sprintf("OpenTofu cannot run in %s, so it uses a copy in %s", root, dir))
	}
	if err := workdir.MakePrivate(dir); err != nil {
		return "", err
	}
	unlock, err := lockDir(ctx, dir, true, w.cfg.Events)
	defer func() { err = errors.Join(err, unlock()) }()
	if err != nil {
		return "", err
	}
	files, err := listProject(top, root, func(path string) bool {
		name := filepath.Base(path)
		return name == ".git" || name == ".terraform" || sameFile(path, filepath.Dir(w.cfg.Dir.Path)) ||
			filepath.Dir(path) == root && slices.Contains(except, name)
	})
	if err == nil {
		err = updateCopy(top, base, files, w.cfg.Fault)
	}
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(dir)
}

// entry is a file, directory or link of a copy.
type entry struct {
	Mode fs.FileMode `json:"mode"`
	// Content is the hash of a file, or the target of a link.
	Content string `json:"content,omitempty"`
}

// listProject returns the entries of a copy by their paths below top: everything in root, and links to everything beside
// and above it, for paths such as ../modules.
func listProject(top, root string, skip func(path string) bool) (map[string]entry, error) {
	files := map[string]entry{}
	for dir := root; dir != top; dir = filepath.Dir(dir) {
		beside, _ := os.ReadDir(filepath.Dir(dir)) // OpenTofu reports a path that it needs
		for _, e := range beside {
			if path := filepath.Join(filepath.Dir(dir), e.Name()); path != dir {
				files[strings.TrimPrefix(path, top)] = entry{fs.ModeSymlink, path}
			}
		}
	}
	return files, filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || path == root:
			return err
		case skip(path) && d.IsDir():
			return fs.SkipDir
		case skip(path), language.IsGenerated(filepath.Dir(path), d):
			return nil
		}
		e := entry{fs.ModeSymlink, path} // for what cannot be copied, such as a socket or a file of another user
		switch info, _ := d.Info(); {
		case d.Type() == fs.ModeSymlink:
			e.Content, err = os.Readlink(path)
		case info == nil || unix.Access(path, unix.R_OK) != nil:
			if d.IsDir() {
				err = fs.SkipDir
			}
		case d.IsDir():
			e = entry{Mode: fs.ModeDir}
		case d.Type().IsRegular():
			var text []byte
			text, err = os.ReadFile(path)
			e = entry{info.Mode().Perm() | 0o600, fmt.Sprintf("%x", sha256.Sum256(text))}
		}
		files[strings.TrimPrefix(path, top)] = e
		return err
	})
}

// updateCopy copies the entries that have changed since the last time, and removes those that are gone. A list beside the
// copy has the entries; those that may be half done have the zero value.
func updateCopy(from, to string, files map[string]entry, fault durable.Fault) error {
	save := func(list map[string]entry) error {
		text, _ := json.Marshal(list) // never fails for such values
		return durable.Replace(to+".json", text, 0o600, "project.list", fault)
	}
	old := map[string]entry{}
	if _, err := workdir.ReadJSON(to+".json", &old); err != nil {
		return err
	}
	var changed []string
	for _, list := range []map[string]entry{old, files} {
		for name := range list {
			if _, err := os.Lstat(filepath.Join(to, name)); err != nil || old[name] != files[name] || old[name] == (entry{}) {
				changed = append(changed, name)
				old[name] = entry{}
			}
		}
	}
	if len(changed) == 0 {
		return nil
	}
	slices.Sort(changed) // a directory comes before its content
	changed = slices.Compact(changed)
	inside, err := os.OpenRoot(to) // nothing is removed through a link to the user's files
	if err = errors.Join(err, save(old), fault.At("project.copy")); err != nil {
		return err
	}
	defer inside.Close()
	for _, name := range changed {
		info, err := inside.Lstat("./" + name)
		if e, stays := files[name]; err == nil && (!stays || e.Mode.Type() != info.Mode().Type() || e.Mode == fs.ModeSymlink) {
			if err := inside.RemoveAll("./" + name); err != nil {
				return err
			}
		}
	}
	for _, name := range changed {
		if err := files[name].copy(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
	}
	return save(files)
}

func (e entry) copy(from, to string) error {
	switch e.Mode {
	case 0:
		return nil
	case fs.ModeDir:
		return os.MkdirAll(to, 0o700)
	case fs.ModeSymlink:
		return os.Symlink(e.Content, to)
	}
	text, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	return durable.Replace(to, text, e.Mode, "", nil)
}
