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
	// aboutMachine matches the warnings of Nix about its settings, this machine and the network, which the cache must not repeat.
	aboutMachine = regexp.MustCompile(`^warning: (?:error: |[Ii]gnoring |unknown (?:setting|experimental)|unable to |could not |cannot |download |` +
		`you don't have Internet|\$HOME |the group '|.*(?:; retrying|binary cache|substituter|deprecated alias|flake configuration))`)
)

// warningPrefix returns the prefix of a message that is a warning about the evaluated code, and "" for other messages. In Lix,
// builtins.warn prints the same prefix as Nix's own warnings.
func warningPrefix(message string) string {
	const plain = "warning: "
	if strings.HasPrefix(message, plain) && !expected.MatchString(message) && !aboutMachine.MatchString(message) {
		return plain
	}
	return nixosWarning.FindString(message)
}

// oneLine returns a warning as one line, without the source code that it quotes, which can contain a secret.
func oneLine(warning string) string {
	lines := slices.DeleteFunc(strings.Split(warning, "\n"), IsSourceLine)
	return strings.Join(strings.Fields(strings.Join(lines, " ")), " ")
}

// nixosWarnings returns the warnings of NixOS modules in the output of an evaluation, each as one
// line. Nix indents the other lines of a warning, but not those of a trace.
func nixosWarnings(stderr string) []string {
	var all []string
	inside, indented := false, false
	for line := range strings.Lines(stderr) {
		switch begin := warningPrefix(line); {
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
		all[i] = oneLine(text)
	}
	return all
}

var (
	// messageStart matches the first line of anything that Nix prints during an evaluation.
	messageStart = regexp.MustCompile(`(?m)^(?:(?:trace|warning|evaluation warning|error(?: \(ignored\))?):|(?:building|copying|unpacking|fetching|downloading|these|this) |Using saved setting)`)
	// expected matches what Nix prints because of the way that this package runs it, or in almost every run.
	expected = regexp.MustCompile(`^trace: tf-hosts|^warning: (?:Git tree .* (?:is dirty|has uncommitted changes)|you did not specify '--add-root'|` +
		`not writing modified lock file|Nix search path entry )`)
)

// reportMessages reports the user's traces in the output of an evaluation, and the warnings of Nix itself, such as the one
// about a nixConfig that is not accepted. With leaveWarnings, it leaves out all that nixosWarnings returns.
func (c *Client) reportMessages(stderr string, leaveWarnings bool) {
	starts := append(messageStart.FindAllStringIndex(stderr, -1), []int{len(stderr)})
	for i, start := range starts[1:] {
		text := strings.TrimSpace(c.withOriginals(stderr[starts[i][0]:start[0]]))
		switch warning, isWarning := strings.CutPrefix(text, "warning: "); {
		case c.secret || expected.MatchString(text) || nixosWarning.MatchString(text):
		case leaveWarnings && warningPrefix(text) != "":
		case isWarning:
			c.warnOnce(oneLine(warning))
		case strings.HasPrefix(text, "trace: "):
			for line := range strings.SplitSeq(text, "\n") {
				c.cfg.Events.Report("trace", line)
			}
		}
	}
}

// warnOnce reports a warning, unless this run has already done so.
func (c *Client) warnOnce(text string, hint ...tfhosts.Advice) {
	if c.cfg.Events == nil {
		return
	}
	text, _, _ = strings.Cut(WithoutPages(text), "; retrying in ")
	if m := cacheFailure.FindStringSubmatch(text); m != nil { // Nix warns for each file
		text = "the binary cache " + m[1] + m[2] + " fails: " + m[3]
	}
	if _, shown := c.warned.LoadOrStore(withoutSourceHashes(text), true); !shown {
		c.cfg.Events.Warn("nix", text, hint...)
	}
}

// reportWarnings reports the warnings of NixOS, each of them once and with the nodes that it is about.
func (r *identification) reportWarnings() {
	nodes := map[string][]string{}
	texts := map[string]string{}
	for _, e := range r.all {
		for _, text := range e.warnings {
			text = r.withOriginals(text)
			key := withoutSourceHashes(text)
			texts[key] = text
			nodes[key] = append(nodes[key], e.nodes...)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(nodes)) {
		if _, shown := r.warned.LoadOrStore(key, true); shown {
			continue
		}
		e := tfhosts.Event{Kind: tfhosts.EventWarning, Op: "identify", Node: nodes[key][0], Message: texts[key]}
		if others := len(nodes[key]) - 1; others > 0 {
			e.Message += fmt.Sprintf(" (and %s)", english.Plural(others, "other node", ""))
		}
		r.cfg.Events.Send(e)
	}
}
