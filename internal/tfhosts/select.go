package tfhosts

import (
	"fmt"
	"path"
	"slices"
	"strings"
)

const selectorHint = `select a node by its name, a pattern such as "prod.*", or @TAG`

// Select returns the names of the selected nodes in order. A selector is a name, a glob
// (path.Match), or @ and a glob for tags. With ! in front, it excludes nodes. A string can
// contain several selectors, separated by commas. If there are only exclusions, all other
// nodes are selected.
//
// A selector that matches no node is an error with ExitUsage, and so is an empty selection.
func Select(nodes map[string]SetupNode, patterns []string) ([]string, error) {
	var words []string
	for _, p := range patterns {
		for word := range strings.SplitSeq(p, ",") {
			words = append(words, strings.TrimSpace(word))
		}
	}
	in, out := map[string]bool{}, map[string]bool{}
	includes := false
	for _, word := range words {
		pattern, exclude := strings.CutPrefix(word, "!")
		matched, err := matching(nodes, pattern)
		if err != nil {
			return nil, fmt.Errorf("selecting %q: %w", word, err)
		}
		to := in
		if exclude {
			to = out
		} else {
			includes = true
		}
		for _, name := range matched {
			to[name] = true
		}
	}
	selected := slices.DeleteFunc(SortedNames(nodes), func(name string) bool { return out[name] || includes && !in[name] })
	if len(selected) == 0 || len(words) == 0 {
		return nil, WithExit(ExitUsage, selectorHint,
			fmt.Errorf("selecting %q: no node is left", strings.Join(words, ",")))
	}
	return selected, nil
}

// matching returns the nodes that match a selector without its "!". If there are none, it
// returns an error.
func matching(nodes map[string]SetupNode, pattern string) ([]string, error) {
	glob, byTag := strings.CutPrefix(pattern, "@")
	if _, err := path.Match(glob, ""); err != nil || glob == "" {
		return nil, WithExit(ExitUsage, selectorHint, fmt.Errorf("invalid selector %q", pattern))
	}
	tags := map[string]bool{}
	var names []string
	for _, name := range SortedNames(nodes) {
		words := []string{name}
		if byTag {
			words = nodes[name].Tags
		}
		for _, tag := range nodes[name].Tags {
			tags[tag] = true
		}
		if slices.ContainsFunc(words, func(w string) bool {
			ok, err := path.Match(glob, w)
			return ok && err == nil // the pattern was checked above
		}) {
			names = append(names, name)
		}
	}
	if len(names) > 0 {
		return names, nil
	}
	known, what := SortedNames(nodes), "node"
	if byTag {
		known, what = nil, "tag"
		for _, tag := range SortedNames(tags) {
			known = append(known, "@"+tag)
		}
	}
	return nil, WithExit(ExitUsage, SuggestOrList(pattern, what, known), fmt.Errorf("no %s matches", what))
}
