package terminal

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"strings"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// resourcesShown keeps a plan below the 65,536 characters of a comment on GitHub.
const resourcesShown = 200

// Markdown writes a plan as the tables of GitHub and GitLab, in a single write. It has the addresses of steps and other
// resources, but not their values, because more people can read a pull request than a state.
func Markdown(w io.Writer, plan tfhosts.Plan) error {
	var b strings.Builder
	fmt.Fprintf(&b, "### %s\n\n", escape(strings.TrimSpace("Plan "+plan.Group)))
	nodes := Tables{}.planRows(plan.Nodes)
	var resources [][]cell
	for _, address := range tfhosts.SortedNames(plan.Actions) {
		if len(resources) == resourcesShown {
			resources = append(resources, cells("", fmt.Sprintf("and %d more", len(plan.Actions)-resourcesShown)))
			break
		}
		row := cells("", address, plan.Actions[address])
		if found := plan.OnHost[address]; found != "" {
			row = append(row, cells("", found)...)
		}
		resources = append(resources, row)
	}
	markdownTable(&b, nodes, "node", "system", "packages", "size", "names")
	if versions := versionRows(plan.Nodes); len(versions) > 0 {
		markdownTable(&b, versions[1:], "package", "version", "only on")
	}
	markdownTable(&b, resources, "step or resource", "action", "on the host")
	if len(nodes)+len(resources) == 0 {
		b.WriteString(escape(cmp.Or(plan.IfEmpty.String(), "No changes.")) + "\n\n")
	} else if n := len(plan.Unchanged); n > 0 {
		b.WriteString(english.Plural(n, "node", "") + " unchanged.\n\n")
	}
	plan.Others = "" // the table has them
	b.WriteString(CodeBlock((Tables{}).inGroup(plan.Group).planNotes(plan)))
	if _, err := io.WriteString(w, b.String()); err != nil {
		return fmt.Errorf("writing the plan as Markdown: %w", err)
	}
	return nil
}

// CodeBlock returns some lines as a block of Markdown that no text in them can end, or "" if there are none.
func CodeBlock(lines []string) string {
	if len(lines) == 0 {
		return ""
	}
	return "    " + strings.ReplaceAll(tfhosts.Printable(strings.Join(lines, "\n")), "\n", "\n    ") + "\n\n"
}

// markdownTable writes a table with the columns that its rows use, unless it has no rows.
func markdownTable(b *strings.Builder, rows [][]cell, titles ...string) {
	columns := 0
	for _, row := range rows {
		columns = max(columns, len(row))
	}
	if columns == 0 {
		return
	}
	fmt.Fprintf(b, "| %s |\n|%s\n", strings.Join(titles[:columns], " | "), strings.Repeat("---|", columns))
	for _, row := range rows {
		for _, c := range append(row, make([]cell, columns-len(row))...) {
			b.WriteString("| " + escape(strings.TrimSpace(c.text)) + " ")
		}
		b.WriteString("|\n")
	}
	b.WriteString("\n")
}

var markup = regexp.MustCompile("[\\\\|`*_~<>\\[\\]&#@!$]")

// escape keeps a name from a host or a state from ending a cell, or adding a link or an image.
func escape(text string) string {
	return markup.ReplaceAllString(strings.ReplaceAll(tfhosts.Printable(text), "\n", " "), `\$0`)
}
