package tfgen

import (
	"path"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
)

// meaning has the replacements for host, item and each in an expression. "" keeps a name.
type meaning struct{ host, item, eachKey, eachValue string }

// inLocal is for local values, where host is the variable of a loop.
func inLocal() *meaning { return &meaning{eachKey: "host.key", eachValue: "host.value"} }

// onHost is for resources that have one instance for each host.
func onHost(c *language.Circuit) *meaning {
	host := "local." + local(c, "host") + "[each.key]"
	return &meaning{host: host, eachValue: host + ".value"}
}

// ofItem is for resources that have one instance for each host and item. In the circuit, each is still the host.
func ofItem(c *language.Circuit) *meaning {
	host := "local." + local(c, "host") + "[each.value.host]"
	return &meaning{host: host, item: "each.value", eachKey: "each.value.host", eachValue: host + ".value"}
}

// edits returns the replacements in an expression. m is nil for ordinary OpenTofu blocks.
func (c *compiler) edits(e language.Expr, m *meaning) []edit {
	if c.needed != nil { // the expression is written into a login module
		c.timing.isEarlyWith(e, c.needed)
	}
	var all []edit
	replace := func(ref language.Ref, names int, text string) {
		if text != "" && len(ref.Names) >= names {
			all = append(all, edit{ref.Start, ref.Ends[names-1], text})
		}
	}
	for _, ref := range e.Refs {
		second := ""
		if len(ref.Names) > 1 {
			second = ref.Names[1]
		}
		switch root := ref.Root(); {
		case root == "path" && c.dir != "" && (second == "module" || second == "root"):
			dir := c.dir
			if second == "root" && c.options.Root != "" {
				dir = c.options.Root
			}
			if at := ref.Ends[1] + len("}/"); strings.HasPrefix(e.Src[ref.Ends[1]:], "}/") { // "${path.module}/../motd"
				above, size := c.options.levels(dir, e.Src[at:])
				dir = above
				all = append(all, edit{at, at + size, ""})
			}
			replace(ref, 2, quoted(dir))
		case m == nil:
		case root == "host":
			replace(ref, 1, m.host)
		case root == "item":
			replace(ref, 1, m.item)
		case root == "each" && second == "key":
			replace(ref, 2, m.eachKey)
		case root == "each" && second == "value":
			replace(ref, 2, m.eachValue)
		}
	}
	if c.dir != "" {
		for _, at := range e.Files {
			above, size := c.options.levels(c.dir, e.Src[at:])
			all = append(all, edit{at, at + size, inQuotes(below(above))})
		}
		if at := e.Source; at > 0 { // it begins in the directory of the generated file
			above, size := c.options.levels(c.dir, e.Src[at:])
			all = append(all, edit{at, at + size, inQuotes(below(path.Join(c.options.Up, above)))})
		}
	}
	slices.SortFunc(all, func(a, b edit) int { return a.start - b.start })
	return slices.CompactFunc(all, func(later, earlier edit) bool { return later.start < earlier.end })
}
