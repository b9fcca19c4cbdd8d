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
	return t.write(w, rows, slices.Concat(t.restarts(all), notes)...)
}

// restarts names the units that the deploys have restarted. Nodes with the same units share a line.
func (t Tables) restarts(all map[string]tfhosts.Verdict) (lines []string) {
	nodes := map[string][]string{}
	for _, name := range tfhosts.SortedNames(all) {
		if v := all[name]; v.Status == tfhosts.Deployed && len(v.RestartedUnits) > 0 {
			units := strings.Join(v.RestartedUnits[:min(len(v.RestartedUnits), diffShown)], ", ")
			if more := len(v.RestartedUnits) - diffShown; more > 0 {
				units += fmt.Sprintf(" and %d more", more)
			}
			nodes[units] = append(nodes[units], name)
		}
	}
	for units, names := range nodes {
		lines = append(lines, tfhosts.Wrap(tfhosts.SomeOf(names)+": restarted "+units, t.Width()))
	}
	slices.Sort(lines)
	return lines
}

// urgency is the order of the table: a host that has failed comes before those that it has stopped.
func urgency(v tfhosts.Verdict) int {
	switch v.Status {
	case tfhosts.StepFailed:
		return tfhosts.Unreachable.ExitCode()
	case tfhosts.NotStarted:
		return tfhosts.ExitFailed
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
		lines = append(lines, t.hintOf(v))
	}
	return lines
}

// hintOf returns the hint of a verdict. If that is too long for a line, the command after its colon gets a line of its own, and is not
// wrapped, so that you can paste it.
func (t Tables) hintOf(v tfhosts.Verdict) string {
	const prefix = "  hint: "
	advice, command, hasCommand := strings.Cut(v.Hint, ": ")
	if !hasCommand || len(prefix+v.Hint) <= t.Width() {
		return prefix + v.Hint
	}
	return tfhosts.Wrap(prefix+advice+":", t.Width()) + "\n    " + command
}

func sizeOrDash(bytes int64) string {
	if bytes == 0 {
		return "-"
	}
	return humanize.IBytes(uint64(bytes))
}
