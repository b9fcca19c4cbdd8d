package terminal

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Verdicts prints a table with the failed nodes first, and below it why they failed and what to do. If
// group is not nil, a column has the group of each node.
func (t Tables) Verdicts(w io.Writer, all map[string]tfhosts.Verdict, group func(node string) string) error {
	names := slices.SortedFunc(maps.Keys(all), func(a, b string) int {
		return cmp.Or(urgency(all[b])-urgency(all[a]), tfhosts.CompareNatural(a, b))
	})
	var notes []string
	hasNodes := slices.ContainsFunc(names, func(name string) bool { return all[name].Steps == nil })
	hasSteps := slices.ContainsFunc(names, func(name string) bool { return all[name].Steps != nil })
	rows := [][]cell{cells(dim, "NODE", "RESULT", "TIME")}
	if hasNodes || !hasSteps {
		rows[0] = append(rows[0], cells(dim, "SENT", "ARRIVED", "SYSTEM", "GEN")...)
	}
	if hasSteps {
		rows[0] = slices.Concat(cells(dim, "HOST"), rows[0][1:], cells(dim, "STEPS", "HANDLERS"))
	}
	if group != nil {
		rows[0] = append(rows[0], cell{"GROUP", dim})
	}
	for _, name := range names {
		v := all[name]
		colour := green
		if v.Failed() {
			colour = red
		} else if v.Hint != "" || v.Tolerated {
			colour = yellow
		}
		row := []cell{{name, bold}, {v.Result(), colour}, {v.Ended.Sub(v.Started).Round(time.Second).String(), ""}}
		if hasNodes {
			row = append(row, cells("", sizeOrDash(v.BytesCopied), sizeOrDash(v.BytesArrived), orDash(versionOf(v.NewPath)), generationWord(v.Generation, v.NewPath != "" && v.Status != tfhosts.RebootPending))...)
		}
		if count := cmp.Or(v.Steps, &tfhosts.StepCount{}); hasSteps {
			row = append(row, cells("", doneOf(count.StepsDone, count.Steps), doneOf(count.HandlersDone, count.Handlers))...)
		}
		if group != nil {
			row = append(row, cell{group(name), ""})
		}
		rows, notes = append(rows, row), append(notes, t.explain(v)...)
		if v.Status == tfhosts.Degraded && v.Failed() && !v.OnlyKeys && v.Steps == nil && group == nil { // groups have no rollback
			notes = append(notes, t.hint(tfhosts.Advise("  to return to the previous system", tfhosts.Cmd("rollback", v.Node))))
		}
	}
	return t.write(w, rows, notes...)
}

// urgency is the order of the table: a host that has failed comes before those that it has stopped.
func urgency(v tfhosts.Verdict) int {
	if v.Status == tfhosts.StepFailed {
		return tfhosts.Unreachable.ExitCode()
	}
	return v.ExitCode()
}

func doneOf(done, planned int) string {
	if planned == 0 {
		return "-"
	}
	return fmt.Sprintf("%d/%d", done, planned)
}

// explain returns why a node failed, and what is left to do.
func (t Tables) explain(v tfhosts.Verdict) []string {
	if v.Hint == "" && (!v.Failed() || v.Sentence == "") {
		return nil
	}
	lines := []string{tfhosts.Wrap(v.String(), t.Width())}
	if units := strings.Join(v.FailedUnits, " "); !strings.Contains(v.Sentence, units) {
		lines = append(lines, "  failed units: "+strings.Join(v.FailedUnits, ", "))
	}
	for _, l := range v.Log {
		if v.Status != tfhosts.Deployed {
			lines = append(lines, "  | "+l)
		}
	}
	if v.Hint != "" {
		lines = append(lines, "  hint: "+v.Hint)
	}
	return lines
}

func sizeOrDash(bytes int64) string {
	if bytes == 0 {
		return "-"
	}
	return humanize.IBytes(uint64(bytes))
}
