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

// Verdicts prints a table with the failed nodes last, and below it why they failed and what to do. If
// group is not nil, a column has the group of each node.
func (t Tables) Verdicts(w io.Writer, all map[string]tfhosts.Verdict, group func(node string) string) error {
	names := slices.SortedFunc(maps.Keys(all), func(a, b string) int {
		return cmp.Or(urgency(all[a])-urgency(all[b]), tfhosts.CompareNatural(a, b))
	})
	hasNodes := slices.ContainsFunc(names, func(name string) bool { return all[name].Steps == nil })
	hasSteps := slices.ContainsFunc(names, func(name string) bool { return all[name].Steps != nil })
	rows := [][]cell{cells(dim, "NODE", "RESULT", "TIME")}
	if hasNodes || !hasSteps {
		rows[0] = append(rows[0], cells(dim, "SENT", "SYSTEM", "GEN")...)
	}
	if hasSteps {
		rows[0] = slices.Concat(cells(dim, "HOST"), rows[0][1:], cells(dim, "STEPS", "HANDLERS"))
	}
	if group != nil {
		rows[0] = append(rows[0], cell{"GROUP", dim})
	}
	rowOf := func(name string, v tfhosts.Verdict) []cell {
		colour := green
		if v.IsError() {
			colour = red
		} else if v.Hint != nil || v.Tolerated {
			colour = yellow
		}
		row := []cell{{name, bold}, {v.Result(), colour}, {v.Ended.Sub(v.Started).Round(time.Second).String(), ""}}
		if hasNodes {
			row = append(row, cells("", sizeOrDash(v.BytesCopied), orDash(versionOf(v.NewPath)), generationWord(v.Generation, v.NewPath != "" && v.Status != tfhosts.RebootPending))...)
		}
		if count := cmp.Or(v.Steps, &tfhosts.StepCount{}); hasSteps {
			steps := doneOf(count.StepsDone, count.Steps)
			if count.NotRun > 0 {
				steps += fmt.Sprintf(" (%d not run)", count.NotRun)
			}
			row = append(row, cells("", steps, doneOf(count.HandlersDone, count.Handlers))...)
		}
		if group != nil {
			row = append(row, cell{group(name), ""})
		}
		return row
	}
	cause := func(name string) string {
		if !needsExplanation(all[name]) {
			return all[name].Result()
		}
		return causeOfVerdict(all[name])
	}
	for _, same := range t.byRow(names, cause) {
		sum := sumOf(same, all)
		rows = append(rows, shared(same, func(name string) []cell {
			v := all[name]
			v.Ended = v.Started.Add(sum.longest)
			v.BytesCopied = sum.sent
			return rowOf(name, v)
		}))
	}
	notes := t.restarts(all)
	for _, same := range t.byCause(names, cause) {
		v := all[same[0]]
		v.Node = t.list(same)
		v.OfNode = false // the list has their titles
		v.Hint = tfhosts.MergeHints(same, func(name string) tfhosts.Hint { return all[name].Hint })
		notes = append(notes, t.explain(v)...)
	}
	return t.write(w, rows, notes...)
}

// cost is what the hosts of a row have needed: the time of the slowest, and the bytes of all.
type cost struct {
	longest time.Duration
	sent    int64
}

func sumOf(names []string, all map[string]tfhosts.Verdict) (sum cost) {
	for _, name := range names {
		v := all[name]
		sum.longest = max(sum.longest, v.Ended.Sub(v.Started))
		sum.sent += v.BytesCopied
	}
	return sum
}

func needsExplanation(v tfhosts.Verdict) bool { return v.Hint != nil || v.IsError() && v.Message != "" }

// restarts names the units that the deploys have restarted. Nodes with the same units share a line.
func (t Tables) restarts(all map[string]tfhosts.Verdict) (lines []string) {
	nodes := map[string][]string{}
	for _, name := range tfhosts.SortedNames(all) {
		if v := all[name]; v.IsActivated() && len(v.RestartedUnits) > 0 {
			units := strings.Join(v.RestartedUnits[:min(len(v.RestartedUnits), diffShown)], ", ")
			if more := len(v.RestartedUnits) - diffShown; more > 0 {
				units += fmt.Sprintf(" and %d more", more)
			}
			nodes[units] = append(nodes[units], name)
		}
	}
	for units, names := range nodes {
		lines = append(lines, tfhosts.Wrap(tfhosts.SomeOf(names)+": restarted or reloaded "+units, t.Width()))
	}
	slices.SortFunc(lines, tfhosts.CompareNatural)
	return lines
}

// urgency is the order of the table: a host that has failed comes after those that it has stopped.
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
	if !needsExplanation(v) {
		return nil
	}
	lines := []string{tfhosts.Wrap(v.String(), t.Width())}
	if units := strings.Join(v.FailedUnits, " "); !strings.Contains(v.Message, units) {
		lines = append(lines, "  failed units: "+strings.Join(v.FailedUnits, ", "))
	}
	for _, l := range v.Log {
		if !v.IsActivated() {
			lines = append(lines, "  | "+l)
		}
	}
	if v.Hint != nil {
		lines = append(lines, wrapHint("  hint: ", v.Hint.In(t.HintFlags), t.Width()))
	}
	return lines
}

func sizeOrDash(bytes int64) string {
	if bytes == 0 {
		return "-"
	}
	return humanize.IBytes(uint64(bytes))
}
