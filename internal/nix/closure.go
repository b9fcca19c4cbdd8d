package nix

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// Path is a store path in a closure.
type Path struct {
	Path string `json:"path"`
	// NarSize is the unpacked size in bytes.
	NarSize int64 `json:"nar_size"`
}

// Package returns the name and the version of the package that a store path belongs to, with the
// same rules as "nix store diff-closures": the version begins after the first dash that is not
// followed by a letter, and does not include the name of an output, such as "-bin" or "-lib64".
func (p Path) Package() (name, version string) {
	name = filepath.Base(p.Path)
	if _, rest, ok := strings.Cut(name, "-"); ok {
		name = rest
	}
	if strings.HasPrefix(name, "unit-") || strings.HasPrefix(name, "etc-") { // NixOS makes these, as in "etc-sysctl.d-60-nixos.conf"
		return name, ""
	}
	if textFile.MatchString(name) {
		return name, ""
	}
	for i := range len(name) - 1 {
		if name[i] != '-' || isLetter(name[i+1]) {
			continue
		}
		name, version = name[:i], name[i+1:]
		if end := strings.LastIndexByte(version, '-'); end > 0 && isOutput(version[end+1:]) {
			version = version[:end]
		}
		return name, version
	}
	return name, ""
}

// textFile matches the name of a configuration file or a script, in which a number is not a version, as in "wg-0.conf".
var textFile = regexp.MustCompile(`\.(conf|cfg|cnf|ini|json|toml|ya?ml|xml|env|rules|zone|sh|py|sql|txt)$`)

func isLetter(c byte) bool { return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' }

// isOutput reports whether a word looks like the name of an output. Nix cannot do better either.
func isOutput(word string) bool {
	return word == "lib32" || word == "lib64" ||
		word != "" && strings.Trim(word, "abcdefghijklmnopqrstuvwxyz") == ""
}

// Closure returns the closure of a store path, sorted. For a derivation, that is everything that a
// build of it needs. It is remembered, because the closure of a store path never changes.
func (c *Client) Closure(ctx context.Context, path string) ([]Path, error) {
	if known, ok := c.closures.Load(path); ok {
		return slices.Clone(known.([]Path)), nil
	}
	all, err := c.closureInfo(ctx, path)
	if err != nil {
		return nil, fmt.Errorf("reading the closure of %q: %w", path, err)
	}
	return reach(all, path)
}

// Closures returns the closures of several store paths with one call of Nix. Paths that are not in
// this store are left out.
func (c *Client) Closures(ctx context.Context, paths []string) (map[string][]Path, error) {
	paths = slices.DeleteFunc(slices.Clone(paths), func(p string) bool { return !IsStorePath(p) })
	slices.Sort(paths)
	paths = slices.Compact(paths)
	paths, err := c.Valid(ctx, paths)
	if err != nil || len(paths) == 0 {
		return nil, err
	}
	all, err := c.pathInfo(ctx, paths)
	if err != nil {
		return nil, fmt.Errorf("reading %d closures: %w", len(paths), err)
	}
	closures := make(map[string][]Path, len(paths))
	for _, p := range paths {
		if closures[p], err = reach(all, p); err != nil {
			return nil, err
		}
		c.closures.Store(p, closures[p])
	}
	return closures, nil
}

// Valid returns those of the paths that are in this store.
func (c *Client) Valid(ctx context.Context, paths []string) ([]string, error) {
	invalid, err := c.invalid(ctx, paths)
	return slices.DeleteFunc(slices.Clone(paths), func(p string) bool { return slices.Contains(invalid, p) }), err
}

// closureInfo is pathInfo for one store path or derivation.
func (c *Client) closureInfo(ctx context.Context, path string) (map[string]referrer, error) {
	if err := CheckStorePaths(path); err != nil {
		return nil, err
	}
	if IsDerivation(path) {
		return c.pathInfo(ctx, []string{path, "--derivation"})
	}
	return c.pathInfo(ctx, []string{path})
}

// pathInfo returns the size and the references of all paths in some closures.
func (c *Client) pathInfo(ctx context.Context, args []string) (map[string]referrer, error) {
	argv := append([]string{"path-info", "--recursive", "--json"}, args...)
	old := c.oldPathInfo.Load()
	if !old { // Nix 2.33 has added this flag, and announces that it will be required
		argv = append(argv, "--json-format", "1")
	}
	out, err := c.run(ctx, "nix", argv...)
	if err != nil && !old && strings.Contains(err.Error(), "'--json-format'") {
		c.oldPathInfo.Store(true)
		return c.pathInfo(ctx, args)
	}
	if err != nil {
		return nil, err
	}
	return parsePathInfo([]byte(out))
}

// referrer is a path in the output of "nix path-info".
type referrer struct {
	Path       string   `json:"path"`
	NarSize    int64    `json:"narSize"`
	References []string `json:"references"`
}

// parsePathInfo reads the output of "nix path-info": the list of Nix up to 2.18, the object of later
// versions, and format 2, whose paths do not include the directory of the store.
func parsePathInfo(text []byte) (map[string]referrer, error) {
	var list []referrer
	if json.Unmarshal(text, &list) == nil {
		all := make(map[string]referrer, len(list))
		for _, r := range list {
			all[r.Path] = r
		}
		return all, nil
	}
	var format2 struct {
		StoreDir string               `json:"storeDir"`
		Info     map[string]*referrer `json:"info"`
	}
	objects := map[string]*referrer{}
	if json.Unmarshal(text, &format2) == nil && format2.Info != nil {
		objects = format2.Info
	} else if err := json.Unmarshal(text, &objects); err != nil {
		return nil, fmt.Errorf("reading the output of nix path-info: %w", err)
	}
	whole := func(path string) string {
		if format2.StoreDir == "" || strings.HasPrefix(path, "/") {
			return path
		}
		return format2.StoreDir + "/" + path
	}
	all := make(map[string]referrer, len(objects))
	for path, r := range objects {
		path = whole(path)
		if r == nil { // Nix does not know it
			return nil, fmt.Errorf("path %q is not in the store", path)
		}
		info := referrer{Path: path, NarSize: r.NarSize}
		for _, ref := range r.References {
			info.References = append(info.References, whole(ref))
		}
		all[path] = info
	}
	return all, nil
}

func byPath(a, b Path) int { return strings.Compare(a.Path, b.Path) }

// reach returns the closure of one of the paths.
func reach(all map[string]referrer, from string) ([]Path, error) {
	seen := map[string]bool{from: true}
	var closure []Path
	for todo := []string{from}; len(todo) > 0; {
		next := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		r, ok := all[next]
		if !ok {
			return nil, fmt.Errorf("reading the closure of %q: nix printed nothing about %q", from, next)
		}
		closure = append(closure, Path{Path: next, NarSize: r.NarSize})
		for _, ref := range r.References {
			if !seen[ref] {
				seen[ref] = true
				todo = append(todo, ref)
			}
		}
	}
	slices.SortFunc(closure, byPath)
	return closure, nil
}
