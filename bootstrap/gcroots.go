package bootstrap

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// releaseRoots removes the GC roots of systems that were applied or superseded, also by plans that
// were never applied. The system of a failed node keeps its root until the next deploy.
func (s *systems) releaseRoots(before *workdir.Record, verdicts map[string]tfhosts.Verdict) error {
	needed, current := map[string]bool{}, map[string]bool{}
	for _, n := range s.nodes {
		current[n.ConfigIdentity] = true
	}
	var done []string
	for name, v := range verdicts {
		identity := s.nodes[name].ConfigIdentity
		out := s.built[identity].Out
		if v.Failed() {
			needed[identity], needed[out] = true, true
			continue
		}
		done = append(done, identity, out)
		// Each plan protects all systems, also those that do not change until later.
		if old := before.Nodes[name]; !current[old.Identity] {
			done = append(done, old.Identity, old.Built)
		}
	}
	planned, files, err := s.superseded(before, verdicts)
	if err != nil {
		return err
	}
	done = slices.DeleteFunc(append(done, planned...), func(p string) bool { return p == "" || needed[p] })
	if len(done) > 0 {
		if err := s.Hosts.Release(done...); err != nil {
			return err
		}
	}
	for _, file := range files {
		err = errors.Join(err, os.Remove(file))
	}
	return err
}

func plannedDir(workDir string) string { return filepath.Join(workDir, "planned") }

// plannedSystem is the system of a node in a plan. Built may be empty.
type plannedSystem struct {
	Identity string `json:"identity"`
	Built    string `json:"built,omitempty"`
}

// savePlanned records the systems that a plan evaluated and built, by node. They are GC
// roots until an apply supersedes them. Each run has its own file, since several plans can run
// beside an apply.
func (s *systems) savePlanned(changes []tofu.NodeChange) error {
	planned := map[string]plannedSystem{}
	for _, c := range changes {
		if id := c.After.ConfigIdentity; c.Deploys && id != "" {
			planned[c.Name] = plannedSystem{id, s.built[id].Out}
		}
	}
	if len(planned) == 0 {
		return nil
	}
	return writeJSON(plannedDir(s.dir.Path), s.dir.Run.RunID+".json", planned, "planned", s.Fault)
}

// superseded returns the systems of plans that no node needs any more: they were applied, or the
// setup has other systems now. files are the plan files whose systems are all superseded.
func (s *systems) superseded(before *workdir.Record, verdicts map[string]tfhosts.Verdict) (paths, files []string, err error) {
	needed := map[string]bool{}
	for name, n := range s.nodes {
		v, deployed := verdicts[name]
		last, known := before.Nodes[name]
		applied := deployed && !v.Failed() || !deployed && known && !last.Failed() && last.Identity == n.ConfigIdentity
		if !applied {
			needed[n.ConfigIdentity] = true
		}
	}
	dir := plannedDir(s.dir.Path)
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, fmt.Errorf("reading the planned systems: %w", err)
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), ".") { // a plan is writing it, or was killed while it did
			continue
		}
		file := filepath.Join(dir, e.Name())
		planned := map[string]plannedSystem{}
		if _, err := workdir.ReadJSON(file, &planned); err != nil {
			return nil, nil, fmt.Errorf("reading the planned systems: %w", err)
		}
		over := true
		for name, system := range planned {
			if n, inSetup := s.nodes[name]; needed[system.Identity] || inSetup && n.ConfigIdentity == "" { // it was not evaluated
				over = false
			} else {
				paths = append(paths, system.Identity, system.Built)
			}
		}
		if over {
			files = append(files, file)
		}
	}
	return paths, files, nil
}

// writeJSON writes a value to a file in a directory that only this user can read.
func writeJSON(dir, name string, value any, op string, fault durable.Fault) error {
	if err := workdir.MakePrivate(dir); err != nil {
		return err
	}
	b, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("encoding %s: %w", name, err)
	}
	return durable.Replace(filepath.Join(dir, name), append(b, '\n'), 0o600, op, fault)
}
