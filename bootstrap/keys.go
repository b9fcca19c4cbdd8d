package bootstrap

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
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
	// isSilent is set if the host has not answered.
	isSilent bool
}

func (k nodeKeys) isPending() bool { return len(k.changes) > 0 || k.failed }

// asChanges returns a change for each key of a node, also for those that stay as they are.
func (k nodeKeys) asChanges(node string, withSystem bool) (all []proposal.Change) {
	for _, file := range k.files {
		c := proposal.Outside(proposal.Key, node, file.Name, k.actionOf(file.Name), "")
		if file.Err == nil { // 16 bits are enough to find a change, but not to check guesses
			sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", []string{node, file.Path, file.Owner, file.Group, file.Mode, file.When, string(file.Content)}, file.Restart))
			c.Digest = fmt.Sprintf("%x", sum[:2])
		}
		c.WithSystem, c.Unsure = withSystem, k.isSilent
		all = append(all, c)
	}
	return all
}

func (k nodeKeys) actionOf(key string) (action string) {
	if k.failed {
		action = proposal.KeyUnchecked
	}
	for _, c := range k.changes {
		switch {
		case c.Change == tfhosts.KeyUnchecked: // the other keys were not compared either
			action = proposal.KeyUnchecked
		case c.Name != key:
		case c.Change == tfhosts.KeyMissing:
			return proposal.KeyMissing
		default:
			return proposal.KeyDiffers
		}
	}
	return action
}

// mayHaveJobs reports whether a plan of this run may have to compare keys, or to reboot hosts.
func (s *survey) mayHaveJobs() bool {
	for name, n := range s.nodes {
		if len(n.Keys) > 0 || s.rebootMode(name) != "" {
			return s.Verb.Name != "destroy"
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

// compareKeys compares the keys of these nodes with their hosts, unless this run has done so.
func (s *survey) compareKeys(ctx context.Context, names []string) error {
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		_, done := s.keys[name]
		return done || len(s.nodes[name].Keys) == 0
	})
	if len(names) == 0 {
		return nil
	}
	files := s.readKeys(ctx, s.nodes, names)
	s.Events.Step("keys.compare", "comparing the keys of "+english.Plural(len(names), "node", ""))
	s.asking.Wait() // to use the same connections
	found := make([]nodeKeys, len(names))
	tfhosts.Each(len(names), s.Setup.Runner.AtOnce(), func(i int) { found[i] = s.askForKeys(ctx, s.nodes[names[i]], files[i]) })
	record, err := workdir.ReadRecord(s.dir.Path)
	if err != nil {
		warn(s.Events, "plan", err)
		record = &workdir.Record{}
	}
	for i, name := range names {
		last := record.Nodes[name]
		found[i].failed = last.OnlyKeys && last.Failed()
		s.keys[name] = found[i]
	}
	return tfhosts.Interrupted(ctx, "while comparing the keys; nothing was changed")
}

// askForKeys returns how the host of a node differs from its keys. If a source has failed, it does not connect.
func (s *survey) askForKeys(ctx context.Context, node nodes.Node, files []tfhosts.KeyFile) nodeKeys {
	if unread := keys.Unread(files); len(unread) > 0 {
		return nodeKeys{files: files, changes: unread}
	}
	req, err := node.Request()
	if err == nil {
		req.Keys, req.OnlyKeys = files, true
		seen := s.Hosts.Observe(ctx, req)
		if seen.Status == "" {
			return nodeKeys{files: files, changes: seen.Keys}
		}
		err = errors.New(seen.Error)
	}
	var changes []tfhosts.KeyChange
	for _, file := range files {
		changes = append(changes, tfhosts.KeyChange{Name: file.Name, Change: tfhosts.KeyUnchecked, Error: err.Error()})
	}
	return nodeKeys{files: files, changes: changes, isSilent: true}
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
