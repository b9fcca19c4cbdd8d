package tfhosts

import (
	"regexp"
	"strings"
)

// incidental matches what differs between two hosts with the same problem.
var incidental = regexp.MustCompile(strings.Join([]string{
	`\b[0-9a-z]{7,32}…?-nixos-system-[\w.+-]+`,  // a system, whose name has that of its host
	`\b[0-9a-z]{32}\b`,                          // a store hash
	`SHA256:\S+`,                                // a host key
	`\S+@\S+:\d+|\bssh .*?\S+@\S+|\blookup \S+`, // a login, and a name that DNS does not know
	`://[^/\s:]+`,                               // the host of a URL
	`\d{4}[-/]\d\d[-/]\d\d|\d\d:\d\d(:\d\d([.,]\d+)?)?\b|\d{8}T\d{6}[\w-]*`, // a date, a time and a run
	`\b\d+(\.\d+){3}(:\d+)?|\[[0-9a-f:]+\](:\d+)?`,                          // an address, or a process ID in brackets
	`\b(\d+m)?\d+(\.\d+)? ?([nµm]?s|[KMG]i?B)\b`,                            // a duration or a size
	`(?i:\b(pid|process|tries:|counter is at)[ =])\d+|\b\d+#\d+`,            // other counters
}, "|"))

// CauseOf returns a text about a node without its name, addresses, times and store hashes.
func CauseOf(node, text string) string {
	text = incidental.ReplaceAllLiteralString(text, "_")
	last := node[strings.LastIndex(node, ".")+1:]
	forms := []string{regexp.QuoteMeta(node), regexp.QuoteMeta(strings.ReplaceAll(node, ".", "-")), regexp.QuoteMeta(last)}
	name, err := regexp.Compile(`\b(` + strings.Join(forms, "|") + `)\b(\.service)?`)
	if err != nil { // the name is not UTF-8
		return text
	}
	return name.ReplaceAllStringFunc(text, func(found string) string {
		if strings.HasSuffix(found, ".service") { // on the node "web", web.service is still a unit
			return found
		}
		return "_"
	})
}

// GroupBy returns the items with equal keys together, in the order of the first of each.
func GroupBy[T any](items []T, key func(T) string) (groups [][]T) {
	index := map[string]int{}
	for _, item := range items {
		k := key(item)
		if _, isKnown := index[k]; !isKnown {
			index[k] = len(groups)
			groups = append(groups, nil)
		}
		groups[index[k]] = append(groups[index[k]], item)
	}
	return groups
}
