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
	"time"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// record adds the verdicts of this run to verdict.json, and removes what no verdict needs any more.
// notBegun are the nodes of the waves that did not begin.
func (f *fleet) record(code int, changes []tofu.NodeChange, notBegun []string) error {
	r, err := workdir.ReadRecord(f.dir.Path)
	if err != nil { // it is only a report
		f.Events.Warn("verdict", "cannot read verdict.json; renaming it to verdict.json.broken and starting a new one: "+err.Error())
		path := workdir.RecordPath(f.dir.Path)
		if err := os.Rename(path, path+".broken"); err != nil {
			return fmt.Errorf("renaming the damaged verdict.json: %w", err)
		}
		r = &workdir.Record{Nodes: map[string]workdir.NodeRecord{}}
	}
	f.warn("roots", f.releaseRoots(r))
	r.Version, r.Run, r.Verb, r.ExitCode, r.Started, r.Ended = 1, f.dir.Run.RunID, f.Verb.Name, code, f.dir.Started, time.Now()
	r.NotBegun = notBegun
	for _, c := range changes {
		if c.Leaves {
			delete(r.Nodes, c.Name)
		}
	}
	for name, v := range f.allVerdicts() {
		last, node := r.Nodes[name], f.nodes[name]
		if v.Status == tfhosts.Unreachable && !last.Restarted.IsZero() {
			v.Sentence += last.NotBack()
			f.addVerdict(v)
		}
		next := last.Next(f.dir.Run.RunID, v)
		next.Machine, next.Identity, next.Built = state.Machine(node), node.ConfigIdentity, f.built[node.ConfigIdentity].Out
		r.Nodes[name] = next
	}
	if err := r.Write(f.dir.Path, f.Fault); err != nil {
		return err
	}
	f.warn("packages", sweepLists(f.dir.Path, r))
	return nil
}

// releaseRoots removes the GC roots of systems that were applied or superseded, also by plans that
// were never applied. The system of a failed node keeps its root until the next deploy.
func (f *fleet) releaseRoots(before *workdir.Record) error {
	needed, current := map[string]bool{}, map[string]bool{}
	for _, n := range f.nodes {
		current[n.ConfigIdentity] = true
	}
	var done []string
	for name, v := range f.allVerdicts() {
		identity := f.nodes[name].ConfigIdentity
		out := f.built[identity].Out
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
	planned, files, err := f.superseded(before)
	if err != nil {
		return err
	}
	done = slices.DeleteFunc(append(done, planned...), func(p string) bool { return p == "" || needed[p] })
	if len(done) > 0 {
		if err := f.Hosts.Release(done...); err != nil {
			return err
		}
	}
	for _, file := range files {
		err = errors.Join(err, os.Remove(file))
	}
	return err
}

func plannedDir(workDir string) string { return filepath.Join(workDir, "planned") }

// savePlanned records the systems that a plan evaluated and built, by config identity. They are GC
// roots until an apply supersedes them. Each run has its own file, since several plans can run
// beside an apply.
func (f *fleet) savePlanned(changes []tofu.NodeChange) error {
	planned := map[string]string{}
	for _, c := range changes {
		if id := c.After.ConfigIdentity; c.Deploys && id != "" {
			planned[id] = f.built[id].Out
		}
	}
	if len(planned) == 0 {
		return nil
	}
	return writeJSON(plannedDir(f.dir.Path), f.dir.Run.RunID+".json", planned, "planned", f.Fault)
}

// superseded returns the systems of plans that no node needs any more: they were applied, or the
// setup has other systems now. files are the plan files whose systems are all superseded.
func (f *fleet) superseded(before *workdir.Record) (paths, files []string, err error) {
	needed := map[string]bool{}
	verdicts := f.allVerdicts()
	for name, n := range f.nodes {
		v, deployed := verdicts[name]
		last, known := before.Nodes[name]
		applied := deployed && !v.Failed() || !deployed && known && !last.Failed() && last.Identity == n.ConfigIdentity
		if !applied {
			needed[n.ConfigIdentity] = true
		}
	}
	dir := plannedDir(f.dir.Path)
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, fmt.Errorf("reading the planned systems: %w", err)
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), ".") { // a plan is writing it, or was killed while it did
			continue
		}
		file := filepath.Join(dir, e.Name())
		planned := map[string]string{}
		if _, err := workdir.ReadJSON(file, &planned); err != nil {
			return nil, nil, fmt.Errorf("reading the planned systems: %w", err)
		}
		over := true
		for id, system := range planned {
			if needed[id] {
				over = false
			} else {
				paths = append(paths, id, system)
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
