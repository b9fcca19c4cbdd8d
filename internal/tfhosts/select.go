package tfhosts

import (
	"fmt"
	"path"
	"slices"
	"strings"
)

const selectorHint = `select a host by its name, a pattern such as "prod.*", or @TAG`

// Choices are the hosts that selectors choose from, by name. The values have the other names of a host, and its tags with "@"
// in front.
type Choices map[string][]string

// NodeChoices returns nodes with their tags.
func NodeChoices(nodes map[string]SetupNode) Choices {
	all := make(Choices, len(nodes))
	for name, n := range nodes {
		all[name] = nil
		for _, tag := range n.Tags {
			all[name] = append(all[name], "@"+tag)
		}
	}
	return all
}

// Select returns the nodes that some selectors match. It fails if a selector matches none.
func Select(nodes map[string]SetupNode, patterns []string) ([]string, error) {
	return NodeChoices(nodes).Select("node", patterns)
}

// Matching returns the nodes that some selectors match, which may be none.
func Matching(nodes map[string]SetupNode, patterns []string) []string {
	return NodeChoices(nodes).Matching(patterns)
}

// Select returns the names of the selected hosts in order. A selector is a name, a glob
// (path.Match), or @ and a glob for tags. With ! in front, it excludes hosts. A string can
// contain several selectors, separated by commas. If there are only exclusions, all other
// hosts are selected.
//
// A selector that matches no host is an error with ExitUsage, and so is an empty selection. noun is
// the word for a host in these errors.
func (c Choices) Select(noun string, patterns []string) ([]string, error) {
	words := Selectors(patterns)
	for _, word := range words {
		if err := c.check(noun, strings.TrimPrefix(word, "!")); err != nil {
			return nil, fmt.Errorf("selecting %q: %w", word, err)
		}
	}
	selected := c.Matching(words)
	if len(selected) == 0 {
		return nil, WithExit(ExitUsage, selectorHint,
			fmt.Errorf("selecting %q: no %s is left", strings.Join(words, ","), noun))
	}
	return selected, nil
}

// Selectors splits comma-separated selectors. It accepts ".#web1", as for deploy-rs, and "web1/", as a shell completes a directory.
func Selectors(patterns []string) (words []string) {
	for _, p := range patterns {
		for word := range strings.SplitSeq(p, ",") {
			words = append(words, strings.TrimSuffix(strings.TrimPrefix(strings.TrimSpace(word), ".#"), "/"))
		}
	}
	return words
}

// Matching returns the hosts that some selectors match. It ignores selectors that match no host.
func (c Choices) Matching(patterns []string) []string {
	words := Selectors(patterns)
	onlyExcludes := len(words) > 0 && !slices.ContainsFunc(words, func(word string) bool { return !strings.HasPrefix(word, "!") })
	return slices.DeleteFunc(SortedNames(c), func(name string) bool {
		in := onlyExcludes
		for _, word := range words {
			if pattern, exclude := strings.CutPrefix(word, "!"); c.matches(pattern, name) {
				if exclude {
					return true
				}
				in = true
			}
		}
		return !in
	})
}

// matches reports whether a selector without its "!" matches a host. An IPv6 address in brackets matches itself.
func (c Choices) matches(pattern, name string) bool {
	return slices.ContainsFunc(append([]string{name}, c[name]...), func(word string) bool {
		ok, err := path.Match(pattern, word)
		return pattern == word || ok && err == nil && strings.HasPrefix(pattern, "@") == strings.HasPrefix(word, "@")
	})
}

// check returns an error if a selector without its "!" is invalid or matches no host.
func (c Choices) check(noun, pattern string) error {
	glob, byTag := strings.CutPrefix(pattern, "@")
	if _, err := path.Match(glob, ""); err != nil || glob == "" {
		return WithExit(ExitUsage, selectorHint, fmt.Errorf("invalid selector %q", pattern))
	}
	tags := map[string]bool{}
	for name, words := range c {
		if c.matches(pattern, name) {
			return nil
		}
		for _, word := range words {
			if strings.HasPrefix(word, "@") {
				tags[word] = true
			}
		}
	}
	known := SortedNames(c)
	if byTag {
		known, noun = SortedNames(tags), "tag"
	}
	return WithExit(ExitUsage, SuggestOrList(pattern, noun, known), NoMatchError{noun, pattern})
}

// NoMatchError is a selector that matches no host or tag.
type NoMatchError struct{ Noun, Pattern string }

func (e NoMatchError) Error() string { return "no " + e.Noun + " matches" }

// Selected returns the sorted nodes of the graph that the selectors of --on match, or all of them if there is no selector. It ignores unknown names.
func (s *Setup) Selected(on []string) []string {
	names := SortedNames(s.Nodes)
	if len(on) > 0 {
		names = Matching(s.Nodes, on)
	}
	return slices.DeleteFunc(names, func(name string) bool { return !s.InGraph(name) })
}
