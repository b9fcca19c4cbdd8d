package terminal

import (
	"io"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Verdicts prints a table with the failed nodes first, and below it why they failed and what to do. If
// group is not nil, a column has the group of each node.
func (t Tables) Verdicts(w io.Writer, all map[string]tfhosts.Verdict, group func(node string) string) error {
	names := tfhosts.SortedNames(all)
	slices.SortStableFunc(names, func(a, b string) int { return all[b].ExitCode() - all[a].ExitCode() })
	var notes []string
	rows := [][]cell{cells(dim, "NODE", "RESULT", "TIME", "COPIED", "SYSTEM", "GEN")}
	if group != nil {
		rows[0] = append(rows[0], cell{"GROUP", dim})
	}
	for _, name := range names {
		v := all[name]
		colour := green
		if v.Failed() {
			colour = red
		} else if v.Hint != "" {
			colour = yellow
		}
		row := []cell{
			{name, bold},
			{v.Result(), colour},
			{v.Ended.Sub(v.Started).Round(time.Second).String(), ""},
			{copied(v), ""},
			{orDash(versionOf(v.NewPath)), ""},
			{generationWord(v.Generation, v.NewPath != "" && v.Status != tfhosts.RebootPending), ""},
		}
		if group != nil {
			row = append(row, cell{group(name), ""})
		}
		rows, notes = append(rows, row), append(notes, t.explain(v)...)
		if v.Status == tfhosts.Degraded && v.Failed() && !v.OnlyKeys && group == nil { // groups have no rollback
			notes = append(notes, t.hint(tfhosts.Advise("  to return to the previous system", tfhosts.Cmd("rollback", v.Node))))
		}
	}
	return t.write(w, rows, notes...)
}

// explain returns why a node failed, and what to do.
func (t Tables) explain(v tfhosts.Verdict) []string {
	if !v.Failed() && v.Status != tfhosts.RebootPending || v.Sentence == "" && v.Hint == "" {
		return nil
	}
	lines := []string{tfhosts.Wrap(v.String(), t.Width())}
	if units := strings.Join(v.FailedUnits, " "); !strings.Contains(v.Sentence, units) {
		lines = append(lines, "  failed units: "+strings.Join(v.FailedUnits, ", "))
	}
	for _, l := range v.Log {
		lines = append(lines, "  | "+l)
	}
	if v.Hint != "" {
		lines = append(lines, "  hint: "+v.Hint)
	}
	return lines
}

func copied(v tfhosts.Verdict) string {
	if v.BytesCopied == 0 {
		return "-"
	}
	return humanize.IBytes(uint64(v.BytesCopied))
}
