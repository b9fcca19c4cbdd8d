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
	words := Selectors(patterns)
	for _, word := range words {
		if err := checkSelector(nodes, strings.TrimPrefix(word, "!")); err != nil {
			return nil, fmt.Errorf("selecting %q: %w", word, err)
		}
	}
	selected := Matching(nodes, words)
	if len(selected) == 0 {
		return nil, WithExit(ExitUsage, selectorHint,
			fmt.Errorf("selecting %q: no node is left", strings.Join(words, ",")))
	}
	return selected, nil
}

// Selectors splits comma-separated selectors.
func Selectors(patterns []string) (words []string) {
	for _, p := range patterns {
		for word := range strings.SplitSeq(p, ",") {
			words = append(words, strings.TrimSpace(word))
		}
	}
	return words
}

// Matching is Select without its errors. It ignores selectors that match no node.
func Matching(nodes map[string]SetupNode, patterns []string) []string {
	words := Selectors(patterns)
	onlyExcludes := len(words) > 0 && !slices.ContainsFunc(words, func(word string) bool { return !strings.HasPrefix(word, "!") })
	return slices.DeleteFunc(SortedNames(nodes), func(name string) bool {
		in := onlyExcludes
		for _, word := range words {
			if pattern, exclude := strings.CutPrefix(word, "!"); matches(pattern, name, nodes[name].Tags) {
				if exclude {
					return true
				}
				in = true
			}
		}
		return !in
	})
}

// matches reports whether a selector without its "!" matches a node.
func matches(pattern, name string, tags []string) bool {
	glob, byTag := strings.CutPrefix(pattern, "@")
	if !byTag {
		tags = []string{name}
	}
	return slices.ContainsFunc(tags, func(word string) bool {
		ok, err := path.Match(glob, word)
		return ok && err == nil
	})
}

// checkSelector returns an error if a selector without its "!" is invalid or matches no node.
func checkSelector(nodes map[string]SetupNode, pattern string) error {
	glob, byTag := strings.CutPrefix(pattern, "@")
	if _, err := path.Match(glob, ""); err != nil || glob == "" {
		return WithExit(ExitUsage, selectorHint, fmt.Errorf("invalid selector %q", pattern))
	}
	tags := map[string]bool{}
	for name, n := range nodes {
		if matches(pattern, name, n.Tags) {
			return nil
		}
		for _, tag := range n.Tags {
			tags["@"+tag] = true
		}
	}
	known, what := SortedNames(nodes), "node"
	if byTag {
		known, what = SortedNames(tags), "tag"
	}
	return WithExit(ExitUsage, SuggestOrList(pattern, what, known), fmt.Errorf("no %s matches", what))
}
