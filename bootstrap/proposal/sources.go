package proposal

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Sources has a hash of each file that systems may be built from, by its path in the checkout. It lacks the file of the machines.
type Sources map[string]string

// Digest returns one hash of all files, or "" if there are none.
func (s Sources) Digest() string {
	if len(s) == 0 {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, map[string]string(s)))) // fmt sorts the keys
}

// editedSources returns the sorted sources that somebody has added, changed or removed between two proposals.
func (p *Proposal) editedSources(now *Proposal) []string {
	all := Sources{}
	maps.Copy(all, p.Sources)
	maps.Copy(all, now.Sources)
	return slices.DeleteFunc(tfhosts.SortedNames(all), func(name string) bool {
		return p.Sources[name] == now.Sources[name] || p.writes(name)
	})
}

// editedFiles returns the sorted files that both plans have read, and that somebody has changed between them.
func (p *Proposal) editedFiles(now *Proposal) []string {
	return slices.DeleteFunc(tfhosts.SortedNames(now.Plan.Files), func(name string) bool {
		then, wasRead := p.Plan.Files[name]
		return !wasRead || then == now.Plan.Files[name] || p.writes(name)
	})
}

var (
	interpolation = regexp.MustCompile(`\$\{[^}]*\}`)
	pathWord      = regexp.MustCompile(`[\pL\pN_@+./*-]+`)
)

// writes reports whether applying the proposal may write a file, which is then a result of the approved plan and not an edit. OpenTofu does
// not know that. So the file counts if a resource that changes names it: as local_file and archive_file do, or in a local-exec.
func (p *Proposal) writes(file string) bool {
	if file == p.machinesFile {
		return true
	}
	for _, c := range p.Of(Resource) {
		if slices.ContainsFunc(p.filesOf(c), func(name string) bool { return mayName(name, file) }) {
			return true
		}
	}
	return false
}

// Written returns those of some files that applying the proposal may write.
func (p *Proposal) Written(files []string) []string {
	return slices.DeleteFunc(files, func(file string) bool { return !p.writes(file) })
}

// MayWrite reports whether a resource may write a file when it changes.
func (p *Proposal) MayWrite(c Change) bool {
	return len(p.filesOf(c)) > 0 || c.Unknown["filename"] == true
}

// filesOf returns the words of a resource that may name a file, as patterns for mayName.
func (p *Proposal) filesOf(c Change) []string {
	names := pathWord.FindAllString(interpolation.ReplaceAllString(p.Plan.Commands[c.Resource], "*"), -1)
	for _, value := range []any{c.Before["filename"], c.After["filename"], c.After["output_path"]} {
		if name, ok := value.(string); ok {
			names = append(names, name)
		}
	}
	return names
}

// mayName reports whether a pattern of path.Match can name a file. Either may start in any directory, so only their ends are compared.
func mayName(pattern, file string) bool {
	if strings.Trim(pattern, "*./") == "" {
		return false
	}
	for _, part := range slices.Backward(strings.Split(path.Clean(pattern), "/")) {
		if part == ".." || part == "" || file == "." {
			break
		}
		if matches, _ := path.Match(part, path.Base(file)); !matches { // an invalid pattern matches nothing
			return false
		}
		file = path.Dir(file)
	}
	return true
}

// hasSameSystem reports whether two proposals deploy the same system to a node.
func (p *Proposal) hasSameSystem(now *Proposal, node string) bool {
	return p.systemOf(node) != "" && p.systemOf(node) == now.systemOf(node)
}

func (p *Proposal) systemOf(node string) string {
	for _, c := range p.Plan.Nodes {
		if c.Name == node {
			return c.After.ConfigIdentity
		}
	}
	return p.Plan.Systems[node]
}
