package bootstrap

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"al.essio.dev/pkg/shellescape"
	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/runner/keys"
)

// Keys are not in the graph. A run asks the hosts of the nodes that its plan covers. A node that the plan deploys gets its keys
// with its system. The others get them after OpenTofu has applied their wave, and their resources stay as they are (spec 004,
// story 1).

// nodeKeys are the keys of a node, and how its host differs from them.
type nodeKeys struct {
	files   []tfhosts.KeyFile
	changes []tfhosts.KeyChange
	// failed is set if the last apply on this machine changed only the keys, and failed.
	failed bool
}

// mayHaveJobs reports whether a plan of this run may have to compare keys, or to reboot hosts.
func (s *session) mayHaveJobs() bool {
	for name, n := range s.fleet.nodes {
		if (len(n.Keys) > 0 || s.fleet.rebootMode(name) != "") && s.Verb.Name != "destroy" && (s.selected == nil || slices.Contains(s.selected, name)) {
			return true
		}
	}
	return false
}

// readKeys reads the keys of nodes from their sources.
func (c *Config) readKeys(ctx context.Context, set nodes.Set, names []string) [][]tfhosts.KeyFile {
	files := make([][]tfhosts.KeyFile, len(names))
	tfhosts.Each(len(names), c.Setup.Runner.AtOnce(), func(i int) {
		if n := set[names[i]]; len(n.Keys) > 0 {
			files[i] = c.Hosts.ReadKeys(ctx, n)
		}
	})
	return files
}

// compareKeys compares the keys of these nodes with their hosts, as far as they are selected and this run has not done so.
func (s *session) compareKeys(ctx context.Context, names []string) error {
	f := s.fleet
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		_, done := f.keys[name]
		return done || len(f.nodes[name].Keys) == 0 || s.selected != nil && !slices.Contains(s.selected, name)
	})
	if len(names) == 0 {
		return nil
	}
	files := s.readKeys(ctx, f.nodes, names)
	s.Events.Step("keys.compare", "comparing the keys of "+english.Plural(len(names), "node", ""))
	f.asking.Wait() // to use the same connections
	changes := make([][]tfhosts.KeyChange, len(names))
	tfhosts.Each(len(names), f.settings.AtOnce(), func(i int) { changes[i] = f.askForKeys(ctx, f.nodes[names[i]], files[i]) })
	record, err := workdir.ReadRecord(f.dir.Path)
	if err != nil {
		f.warn("plan", err)
		record = &workdir.Record{}
	}
	for i, name := range names {
		last := record.Nodes[name]
		f.keys[name] = nodeKeys{files: files[i], changes: changes[i], failed: last.OnlyKeys && last.Failed()}
	}
	return tfhosts.Interrupted(ctx, "while comparing the keys; nothing was changed")
}

// askForKeys returns how the host of a node differs from its keys. If a source has failed, it does not connect.
func (f *fleet) askForKeys(ctx context.Context, node nodes.Node, files []tfhosts.KeyFile) []tfhosts.KeyChange {
	if unread := keys.Unread(files); len(unread) > 0 {
		return unread
	}
	req, err := node.Request()
	if err == nil {
		req.Keys, req.OnlyKeys = files, true
		seen := f.hosts.Observe(ctx, req)
		if seen.Status == "" {
			return seen.Keys
		}
		err = errors.New(seen.Error)
	}
	var changes []tfhosts.KeyChange
	for _, file := range files {
		changes = append(changes, tfhosts.KeyChange{Name: file.Name, Change: tfhosts.KeyUnchecked, Error: err.Error()})
	}
	return changes
}

// keysOnly returns the nodes of a plan that need their keys, but no deploy. Nodes that have a verdict already are left out.
func (f *fleet) keysOnly(planned *tofu.Planned) (changes []tofu.NodeChange) {
	verdicts := f.allVerdicts()
	for _, name := range planned.Covers {
		_, done := verdicts[name]
		if k := f.keys[name]; !done && (len(k.changes) > 0 || k.failed) {
			changes = append(changes, tofu.NodeChange{Name: name, Deploys: true})
		}
	}
	return without(changes, planned.Nodes)
}

// jobs returns the nodes of a plan that need their keys or a reboot, but whose resources do not change.
func (f *fleet) jobs(planned *tofu.Planned) []tofu.NodeChange {
	keysOnly := f.keysOnly(planned)
	return slices.Concat(keysOnly, without(f.onlyReboots(planned), slices.Concat(planned.Nodes, keysOnly)))
}

// hasJobs reports whether there are keys to deploy or hosts to reboot with a plan that changes no resource.
func (s *session) hasJobs(ctx context.Context, plan string) (bool, error) {
	if !s.mayHaveJobs() {
		return false, nil
	}
	planned, err := s.readPlan(ctx, plan)
	if err == nil {
		err = s.compareKeys(ctx, planned.Covers)
	}
	if err == nil {
		err = s.askHosts(ctx, s.fleet.mayReboot(planned.Covers))
	}
	return err == nil && len(s.fleet.jobs(planned)) > 0, err
}

// deployKeys deploys the keys of nodes after an apply that ended with failure. A resource that has failed does not hold them
// back, but an apply that could not begin does.
func (s *session) deployKeys(ctx context.Context, changes []tofu.NodeChange, failure error) []tofu.NodeChange {
	began := errors.As(failure, new(*tofu.ExitError)) && s.state.StoredCount() > 0
	if failure != nil && ctx.Err() == nil && !began {
		return nil
	}
	tfhosts.Each(len(changes), s.args.parallelism, func(i int) {
		s.fleet.addVerdict(s.fleet.activate(ctx, s.fleet.nodes[changes[i].Name], onlyKeys))
	})
	return changes
}

// recordKeys records the paths of the keys, and warns once about those that have left the setup. They stay on their hosts,
// because an earlier generation may need them.
func (f *fleet) recordKeys(r *workdir.Record) {
	for _, name := range tfhosts.SortedNames(r.Nodes) {
		last := r.Nodes[name]
		node, ok := f.nodes[name]
		if _, compared := f.keys[name]; !ok || node.Unread() != nil || !compared && len(node.Keys) > 0 {
			continue
		}
		gone := last.Keys
		last.Keys = nil
		for _, key := range tfhosts.SortedNames(node.Keys) {
			last.Keys = append(last.Keys, node.Keys[key].Path)
		}
		r.Nodes[name] = last
		if gone = slices.DeleteFunc(gone, func(path string) bool { return slices.Contains(last.Keys, path) }); len(gone) > 0 {
			f.events.Send(tfhosts.Event{
				Kind: tfhosts.EventWarning, Node: name, Message: "no longer in the setup, but still on the host: " + strings.Join(gone, ", "),
				Hint: tfhosts.Advise("to remove it, run this as root there", tfhosts.Shell("rm -f "+shellescape.QuoteCommand(gone))),
			})
		}
	}
}

// keysNote is the note of a saved plan with a plannedKey for each "NODE/KEY".
const keysNote = "tf-hosts-keys"

// plannedKey is what a saved plan has shown about a key.
type plannedKey struct {
	// Hash has only 16 bits. That is enough to find a change, but not to check guesses. It is empty if the source failed.
	Hash    string `json:"hash,omitempty"`
	Changes bool   `json:"changes,omitempty"`
}

// plannedKeys returns the keys that this run has compared. isChange selects the differences that count.
func (f *fleet) plannedKeys(isChange func(tfhosts.KeyChange) bool) map[string]plannedKey {
	all := map[string]plannedKey{}
	for node, k := range f.keys {
		for _, file := range k.files {
			var p plannedKey
			if file.Err == nil {
				sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", []string{node, file.Path, file.Owner, file.Group, file.Mode, file.When, string(file.Content)}, file.Restart))
				p.Hash = fmt.Sprintf("%x", sum[:2])
			}
			p.Changes = slices.ContainsFunc(k.changes, func(c tfhosts.KeyChange) bool {
				return (c.Name == file.Name || c.Change == tfhosts.KeyUnchecked) && isChange(c)
			})
			all[node+"/"+file.Name] = p
		}
	}
	return all
}

// saveKeys notes in a saved plan which keys it has shown.
func (s *session) saveKeys(plan string) error {
	if len(s.fleet.keys) == 0 {
		return nil
	}
	return s.tofu.AddNote(plan, keysNote, s.fleet.plannedKeys(func(tfhosts.KeyChange) bool { return true }))
}

// checkSavedKeys refuses a saved plan if a key has changed since, here or on its host. The state does not show that a colleague
// has rotated a key, and the plan would undo it. A key that the host has only lost is brought back.
func (s *session) checkSavedKeys(covers []string) error {
	if s.args.savedPlan == "" {
		return nil
	}
	var shown map[string]plannedKey
	if err := workspace.ReadNote(s.args.savedPlan, keysNote, &shown); err != nil {
		return err
	}
	now := s.fleet.plannedKeys(func(c tfhosts.KeyChange) bool {
		return c.Change != tfhosts.KeyMissing && c.Change != tfhosts.KeyUnchecked
	})
	changed := slices.DeleteFunc(tfhosts.SortedNames(now), func(name string) bool {
		was, known := shown[name]
		is := now[name]
		return known && (was.Hash == is.Hash || was.Hash == "" || is.Hash == "") && (was.Changes || !is.Changes)
	})
	for _, name := range tfhosts.SortedNames(shown) { // the plan has promised these keys
		node, _, _ := strings.Cut(name, "/")
		if _, compared := now[name]; compared || !shown[name].Changes || !slices.Contains(covers, node) {
			continue
		}
		if err := s.fleet.nodes[node].Unread(); err != nil {
			return err
		}
		changed = append(changed, name)
	}
	if len(changed) == 0 {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, "nothing was deployed; make a new plan and apply that",
		fmt.Errorf("%s changed since the plan was made: %s", english.PluralWord(len(changed), "a key", "keys"), strings.Join(changed, ", ")))
}

// describe returns a line for each key that a plan changes, or could not check.
func (k nodeKeys) describe() (lines []string) {
	for i, c := range k.changes {
		line := c.String()
		file := k.files[slices.IndexFunc(k.files, func(f tfhosts.KeyFile) bool { return f.Name == c.Name })]
		switch same := func(o tfhosts.KeyChange) bool { return o.Error == c.Error }; {
		case c.Error == "" && len(file.Restart) > 0:
			line += "; restarts " + strings.Join(file.Restart, ", ")
		case c.Error == "":
		case slices.ContainsFunc(k.changes[:i], same): // such as a host that does not answer
			continue
		case slices.ContainsFunc(k.changes[i+1:], same):
			line = "keys not checked: " + c.Error
		}
		lines = append(lines, tfhosts.Printable(line))
	}
	if len(lines) == 0 && k.failed {
		return []string{"its keys are checked again, because the last apply failed"}
	}
	return lines
}
