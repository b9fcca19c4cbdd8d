package nix

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// newRoot returns the path of a new root. The garbage collector remembers this path, so the root cannot
// be renamed later.
func newRoot(dir string) (string, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", fmt.Errorf("creating the directory of the roots: %w", err)
	}
	return filepath.Join(dir, rand.Text()), nil
}

// rootsIn returns the links of each protected store path.
func rootsIn(dir string) (map[string][]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("reading the roots: %w", err)
	}
	links := map[string][]string{}
	for _, e := range entries {
		if strings.Contains(e.Name(), ".") {
			continue // Nix is about to rename it, and fails if it is gone
		}
		link := filepath.Join(dir, e.Name())
		// Ignore what is not a link, or was released in the meantime.
		if target, err := os.Readlink(link); err == nil {
			links[target] = append(links[target], link)
		}
	}
	return links, nil
}

// keepOneRoot removes all roots of a path except one. Other processes that do the same keep the same one.
func keepOneRoot(dir, storePath string) error {
	links, err := rootsIn(dir)
	if err != nil {
		return err
	}
	kept := links[storePath]
	slices.Sort(kept)
	return removeLinks(storePath, kept[min(1, len(kept)):])
}

func removeLinks(storePath string, links []string) error {
	var errs []error
	for _, link := range links {
		if err := os.Remove(link); err != nil && !errors.Is(err, os.ErrNotExist) {
			errs = append(errs, fmt.Errorf("releasing the root of %q: %w", storePath, err))
		}
	}
	return errors.Join(errs...)
}

// addRoots protects paths from the garbage collector until Release. Either all of them are derivations, or
// none.
func (c *Client) addRoots(ctx context.Context, paths ...string) error {
	if c.cfg.RootsDir == "" {
		return nil
	}
	links, err := rootsIn(c.cfg.RootsDir)
	if err != nil {
		return err
	}
	paths = slices.DeleteFunc(slices.Clone(paths), func(p string) bool { return links[p] != nil })
	slices.Sort(paths)
	paths = slices.Compact(paths)
	if len(paths) == 0 {
		return nil
	}
	link, err := newRoot(c.cfg.RootsDir)
	if err != nil {
		return err
	}
	argv := append([]string{"nix-store", "--indirect", "--add-root", link, "--realise"}, paths...)
	if IsDerivation(paths[0]) {
		// --realise would build them. Importing a .drv returns the derivation itself.
		argv = []string{
			"nix-instantiate", "-E", "{ paths }: map (path: import (/. + path)) paths",
			"--arg", "paths", nixList(paths), "--indirect", "--add-root", link,
		}
	}
	if _, err := c.run(ctx, argv[0], argv[1:]...); err != nil {
		return fmt.Errorf("protecting %q from the garbage collector: %w", paths, err)
	}
	return nil
}

// Release ends the protection of store paths from the garbage collector.
func (c *Client) Release(storePaths ...string) error {
	if c.cfg.RootsDir == "" || len(storePaths) == 0 {
		return nil
	}
	links, err := rootsIn(c.cfg.RootsDir)
	if err != nil {
		return err
	}
	var errs []error
	for _, p := range storePaths {
		errs = append(errs, removeLinks(p, links[p]))
	}
	return errors.Join(errs...)
}

// RootsBefore returns the sorted store paths whose roots were all added before a time.
func (c *Client) RootsBefore(t time.Time) ([]string, error) {
	if c.cfg.RootsDir == "" {
		return nil, nil
	}
	links, err := rootsIn(c.cfg.RootsDir)
	isNewer := func(link string) bool {
		info, err := os.Lstat(link)
		return err == nil && !info.ModTime().Before(t)
	}
	return slices.DeleteFunc(tfhosts.SortedNames(links), func(path string) bool { return slices.ContainsFunc(links[path], isNewer) }), err
}
