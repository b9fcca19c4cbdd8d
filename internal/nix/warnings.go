package nix

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

var (
	// Nix prints the first form since version 2.23. Before that, nixpkgs printed its warnings with a trace.
	nixosWarning = regexp.MustCompile(`^(?:evaluation warning|trace: (?:evaluation )?warning): `)
	otherMessage = regexp.MustCompile(`^(?:trace|warning|evaluation warning): |^(?:building|copying path) '`)
)

// nixosWarnings returns the warnings of NixOS modules in the output of an evaluation, each as one
// line. Nix indents the other lines of a warning, but not those of a trace.
func nixosWarnings(stderr string) []string {
	var all []string
	inside, indented := false, false
	for line := range strings.Lines(stderr) {
		switch begin := nixosWarning.FindString(line); {
		case begin != "":
			all = append(all, strings.TrimPrefix(line, begin))
			inside, indented = true, !strings.HasPrefix(begin, "trace")
		case !inside:
		case otherMessage.MatchString(line), indented && strings.TrimLeft(line, " \n") == line:
			inside = false
		default:
			all[len(all)-1] += line
		}
	}
	for i, text := range all {
		all[i] = strings.Join(strings.Fields(text), " ")
	}
	return all
}

// reportWarnings reports the warnings of NixOS, each of them once and with the nodes that it is about.
func (r *identification) reportWarnings() {
	nodes := map[string][]string{}
	for _, e := range r.all {
		for _, text := range e.warnings {
			nodes[text] = append(nodes[text], e.nodes...)
		}
	}
	for _, text := range slices.Sorted(maps.Keys(nodes)) {
		if _, shown := r.warned.LoadOrStore(text, true); shown {
			continue
		}
		e := tfhosts.Event{Kind: tfhosts.EventWarning, Op: "identify", Node: nodes[text][0], Message: text}
		if others := len(nodes[text]) - 1; others > 0 {
			e.Message += fmt.Sprintf(" (and %s)", english.Plural(others, "other node", ""))
		}
		r.cfg.Events.Send(e)
	}
}
