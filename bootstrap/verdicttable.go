package bootstrap

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"al.essio.dev/pkg/shellescape"
	"github.com/dustin/go-humanize"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// WriteVerdicts prints verdicts as a table to Stderr, and below it why nodes failed and what to do. If
// group is not nil, a column has the group of each node. A person sees the failed nodes first.
func (c *Config) WriteVerdicts(all map[string]tfhosts.Verdict, group func(node string) string) error {
	names := tfhosts.SortedNames(all)
	var err error
	if c.Width == nil {
		err = writeVerdicts(c.Stderr, names, all, group)
	} else {
		slices.SortStableFunc(names, func(a, b string) int {
			return all[b].ExitCode() - all[a].ExitCode()
		})
		err = c.writeResults(names, all, group)
	}
	for _, name := range names {
		if err == nil {
			err = c.explainVerdict(all[name])
		}
	}
	if err != nil {
		return fmt.Errorf("printing the verdicts: %w", err)
	}
	return nil
}

func writeVerdicts(w io.Writer, names []string, all map[string]tfhosts.Verdict, group func(node string) string) error {
	rows := [][]string{{"NODE", "VERDICT", "SECONDS", "COPIED", "SYSTEM"}}
	if group != nil {
		rows[0] = append([]string{"GROUP"}, rows[0]...)
	}
	for _, name := range names {
		v := all[name]
		row := []string{name, v.Result(), fmt.Sprintf("%.1f", v.Ended.Sub(v.Started).Seconds()), copied(v), shortPath(v.NewPath)}
		if group != nil {
			row = append([]string{group(name)}, row...)
		}
		rows = append(rows, row)
	}
	return writeTable(w, rows)
}

func copied(v tfhosts.Verdict) string {
	if v.BytesCopied == 0 {
		return "-"
	}
	return humanize.IBytes(uint64(v.BytesCopied))
}

// writeResults is writeVerdicts for a person.
func (c *Config) writeResults(names []string, all map[string]tfhosts.Verdict, group func(node string) string) error {
	rows := [][]cell{{}, {{"NODE", dim}, {"RESULT", dim}, {"TIME", dim}, {"COPIED", dim}, {"SYSTEM", dim}}}
	if group != nil {
		rows[1] = append(rows[1], cell{"GROUP", dim})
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
		}
		if group != nil {
			row = append(row, cell{group(name), ""})
		}
		rows = append(rows, row)
	}
	return c.writeRows(c.Stderr, rows)
}

// explainVerdict prints why a node failed, and what to do.
func (c *Config) explainVerdict(v tfhosts.Verdict) error {
	if !v.Failed() && v.Status != tfhosts.RebootPending || v.Sentence == "" && v.Hint == "" {
		return nil
	}
	lines := []string{v.String()}
	if c.Width != nil {
		lines[0] = tfhosts.Wrap(lines[0], c.Width())
	}
	if units := strings.Join(v.FailedUnits, " "); !strings.Contains(v.Sentence, units) {
		lines = append(lines, "  failed units: "+strings.Join(v.FailedUnits, ", "))
	}
	for _, l := range v.Log {
		lines = append(lines, "  | "+l)
	}
	if v.Hint != "" {
		lines = append(lines, "  hint: "+v.Hint)
	}
	if c.Width != nil && v.Status == tfhosts.Degraded {
		lines = append(lines, "  to return to the previous system: tf-hosts rollback "+shellescape.Quote(v.Node))
	}
	_, err := fmt.Fprintln(c.Stderr, tfhosts.Printable(strings.Join(lines, "\n")))
	return err
}
