package checkout

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Sources returns a hash of each file that systems may be built from, except the file of the machines. They are the same in all checkouts of a commit.
func (c *Checkout) Sources(ctx context.Context, machinesFile string) map[string]string {
	dir, names := sourceFiles(ctx, c.dir)
	machines, _ := os.Stat(machinesFile) // a missing file equals no other
	sources := map[string]string{}
	for _, name := range names {
		path := filepath.Join(dir, name)
		info, err := os.Stat(path)
		if err != nil || !info.Mode().IsRegular() || os.SameFile(info, machines) {
			continue
		}
		hash := sha256.New()
		if file, err := os.Open(path); err == nil { // Nix cannot read it either
			_, _ = io.Copy(hash, file)
			_ = file.Close()
		}
		sources[name] = fmt.Sprintf("%x", hash.Sum(nil))
	}
	return sources
}

// Untracked returns the absolute paths of the files that Git neither tracks nor ignores. Outside of Git, there are none.
func (c *Checkout) Untracked(ctx context.Context) (paths []string) {
	names, _ := c.git(ctx, "ls-files", "-z", "--others", "--exclude-standard", ":/")
	for name := range strings.FieldsFuncSeq(names, func(r rune) bool { return r == 0 }) {
		paths = append(paths, filepath.Join(c.dir, name))
	}
	return paths
}

// sourceFiles returns the sorted files that systems may be built from: those that Git tracks, and all files of Nix. The names start in top.
func sourceFiles(ctx context.Context, dir string) (top string, names []string) {
	if top, ok := New(dir, tfhosts.Origin{}).git(ctx, "rev-parse", "--show-toplevel"); ok {
		repository := New(top, tfhosts.Origin{})
		tracked, _ := repository.git(ctx, "ls-files", "-z", "--recurse-submodules")
		others, _ := repository.git(ctx, "ls-files", "-z", "--others", "--exclude-standard", "*.nix")
		names = strings.Split(tracked+others, "\x00")
		slices.Sort(names)
		return top, names
	}
	_ = fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error { // what cannot be read is not a source
		switch {
		case err != nil:
		case entry.IsDir() && name != "." && strings.HasPrefix(entry.Name(), "."):
			return fs.SkipDir
		case strings.HasSuffix(name, ".nix"), entry.Name() == "flake.lock":
			names = append(names, name)
		}
		return nil
	})
	return dir, names
}
