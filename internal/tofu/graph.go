package tofu

import (
	"regexp"
	"strings"
)

// Graph has what each object of a configuration depends on directly. The addresses have no keys of instances.
type Graph map[string][]string

// edge is a line of "tofu graph". A name can end with a role, as in "module.db (close)".
var edge = regexp.MustCompile(`(?m)^\s*"\[root\] (.+)" -> "\[root\] (.+)"$`)

// ParseGraph reads the output of "tofu graph".
func ParseGraph(dot string) Graph {
	name := func(node string) string { return strings.TrimSuffix(node, " (expand)") }
	g := Graph{}
	for _, m := range edge.FindAllStringSubmatch(dot, -1) {
		g[name(m[1])] = append(g[name(m[1])], name(m[2]))
	}
	return g
}

// Needs returns everything that some objects depend on, also through local values, modules and other resources.
func (g Graph) Needs(objects ...string) map[string]bool {
	found := map[string]bool{}
	for len(objects) > 0 {
		next := g[objects[0]]
		objects = objects[1:]
		for _, needed := range next {
			if !found[needed] {
				found[needed], objects = true, append(objects, needed)
			}
		}
	}
	return found
}
