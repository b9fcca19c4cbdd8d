package nix

import (
	"maps"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// sizeShown is how many bytes a package must grow or shrink to be listed if its version is the same.
// "nix store diff-closures" uses the same number.
const sizeShown = 8 << 10

// Diff compares two closures package by package.
func Diff(before, after []Path) tfhosts.Diff {
	var d tfhosts.Diff
	var units []string
	was, is := group(before), group(after)
	names := slices.AppendSeq(slices.Collect(maps.Keys(was)), maps.Keys(is))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		a, b := was[name], is[name]
		d.OldSize += a.size
		d.NewSize += b.size
		change := tfhosts.PackageChange{
			Name: name, Old: a.versionList(), New: b.versionList(), SizeDelta: b.size - a.size,
		}
		switch {
		case a.paths == nil:
			d.Added = append(d.Added, change)
		case b.paths == nil:
			d.Removed = append(d.Removed, change)
		case !slices.Equal(change.Old, change.New), change.SizeDelta >= sizeShown, change.SizeDelta <= -sizeShown:
			d.Changed = append(d.Changed, change)
		case !maps.Equal(a.paths, b.paths):
			d.Rebuilt++
		}
		if unit, isUnit := strings.CutPrefix(name, "unit-"); maps.Equal(a.paths, b.paths) || isGlue(name) {
			continue
		} else if isUnit {
			units = append(units, unit)
		} else if len(change.Old)+len(change.New) == 0 {
			d.Files = append(d.Files, strings.TrimPrefix(name, "etc-"))
		}
	}
	d.Files = append(units, d.Files...)
	d.SizeDelta = d.NewSize - d.OldSize
	return d
}

// ChangedParts returns a text for each thing that differs between two systems: the name of each package or file that changes, and its new
// content. Two nodes can have other contents under one name, so both count.
func ChangedParts(old, system string, before, after []Path) []string {
	parts := []string{system}
	was := group(before)
	is := group(after)
	for _, p := range slices.Concat(before, after) {
		name, _ := p.Package()
		isNew := !was[name].paths[p.Path]
		switch {
		case isGlue(name):
		case isNew:
			parts = append(parts, name, p.Path)
		case !is[name].paths[p.Path]:
			parts = append(parts, name)
		}
	}
	// The system has files of its own, such as the activation script. If this machine lacks the old ones, all count as changed.
	for _, edit := range compare(textsOfGlue(old, before), textsOfGlue(system, after)) {
		parts = append(parts, edit.File, edit.File+strings.Join(edit.Lines, "\n"))
	}
	return parts
}

// textsOfGlue returns those files of a system that have no store path of their own, by name. It returns none if this machine lacks them.
func textsOfGlue(system string, closure []Path) map[string][]string {
	roots := []string{system}
	for _, p := range closure {
		if name, _ := p.Package(); hasOwnFiles(name) {
			roots = append(roots, p.Path)
		}
	}
	texts, _ := ReadTexts(roots)
	return texts.byName()
}

// isGlue reports whether NixOS only collects other store paths in one with this name, so that it changes whenever they do.
func isGlue(name string) bool {
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
	return slices.Contains([]string{"etc", "activate", "dry-activate", "system-units", "user-units", "system-path", "boot.json"}, name) ||
		slices.ContainsFunc([]string{"nixos-system-", "unit-script-", "X-Restart-Triggers", "X-Reload-Triggers"}, hasPrefix)
}

// packages are all store paths of a closure that belong to packages of the same name.
type packages struct {
	versions map[string]bool
	paths    map[string]bool
	size     int64
}

func group(closure []Path) map[string]packages {
	byName := map[string]packages{}
	for _, p := range closure {
		name, version := p.Package()
		g := byName[name]
		if g.paths == nil {
			g.versions, g.paths = map[string]bool{}, map[string]bool{}
		}
		g.paths[p.Path] = true
		g.size += p.NarSize
		if version != "" {
			g.versions[version] = true
		}
		byName[name] = g
	}
	return byName
}

// versionList returns the versions in alphabetical order, not from old to new.
func (g packages) versionList() []string { return slices.Sorted(maps.Keys(g.versions)) }

// SizeDelta returns a change of size with its sign, as in "+12 MiB".
func SizeDelta(n int64) string {
	if n < 0 {
		return "-" + humanize.IBytes(uint64(-n))
	}
	return "+" + humanize.IBytes(uint64(n))
}
