package bootstrap

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/nix"
)

// packageList is packages/HASH.json: the packages of a system. The list remains after the system
// was deleted from the Nix store of this machine.
type packageList struct {
	Version  int        `json:"version"`
	System   string     `json:"system"`
	Packages []nix.Path `json:"packages"`
}

// listName returns the name of the package list of a system, or "" for other paths.
func listName(system string) string {
	if !nix.IsStorePath(system) || nix.IsDerivation(system) {
		return ""
	}
	hash, _, _ := strings.Cut(filepath.Base(system), "-")
	return hash + ".json"
}

func writeList(workDir, system string, packages []nix.Path, fault durable.Fault) error {
	list := packageList{Version: 1, System: system, Packages: packages}
	if err := writeJSON(workdir.Packages(workDir), listName(system), list, "packages", fault); err != nil {
		return fmt.Errorf("saving the package list of %q: %w", system, err)
	}
	return nil
}

// readList returns the saved packages of a system, or nil.
func readList(workDir, system string) ([]nix.Path, error) {
	name := listName(system)
	if name == "" {
		return nil, nil
	}
	var list packageList
	if _, err := workdir.ReadJSON(filepath.Join(workdir.Packages(workDir), name), &list); err != nil {
		return nil, fmt.Errorf("reading the package list of %q: %w", system, err)
	}
	return list.Packages, nil
}

// sweepLists removes the lists of systems that no record contains.
func sweepLists(workDir string, r *workdir.Record) error {
	needed := map[string]bool{}
	for _, n := range r.Nodes {
		for _, system := range []string{n.RunningSystem(), n.OldPath, n.NewPath, n.Built} {
			needed[listName(system)] = true
		}
	}
	dir := workdir.Packages(workDir)
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("removing old package lists: %w", err)
	}
	for _, e := range entries {
		if needed[e.Name()] {
			continue
		}
		if err := os.Remove(filepath.Join(dir, e.Name())); err != nil {
			return fmt.Errorf("removing old package lists: %w", err)
		}
	}
	return nil
}
