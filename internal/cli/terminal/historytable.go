package terminal

import (
	"cmp"
	"fmt"
	"io"
	"slices"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// History prints a row for each entry of each host, and for each generation that another tool has added.
func (t Tables) History(w io.Writer, all []tfhosts.HostHistory) error {
	rows := [][]cell{cells(dim, "HOST", "RUN", "TIME", "GEN", "RESULT", "SYSTEM", "COMMIT", "BY", "LINK")}
	var below []string
	for _, h := range all {
		entries := withOtherGenerations(h)
		if len(entries) == 0 && h.Error == "" {
			below = append(below, h.Host+": no history yet")
		}
		for i, e := range entries {
			system := orDash(versionOf(e.System))
			if h.Address != "" {
				system = "steps"
			}
			row := []cell{{h.Host, bold}, {orDash(e.Run), ""}, {clock(e.Time), ""}, generationCell(h.Generations, e), resultCell(e)}
			rows = append(rows, append(row, cells("", system, commitWord(sourceOf(e, entries[:i])), orDash(e.Who), e.Link)...))
		}
	}
	if len(rows) == 1 {
		return t.write(w, nil, below...)
	}
	return t.write(w, withoutEmptyEnd(rows), below...)
}

// byOtherTool is the verdict in the row of a generation that no entry explains.
const byOtherTool tfhosts.Status = "-"

// withOtherGenerations returns the entries of a host, with one more for each generation that none of them has added.
func withOtherGenerations(h tfhosts.HostHistory) []tfhosts.HistoryEntry {
	entries := slices.Clone(h.Entries)
	for _, g := range h.Generations.List {
		if slices.ContainsFunc(h.Entries, func(e tfhosts.HistoryEntry) bool { return h.Generations.Of(e) == g.Number }) {
			continue
		}
		at := slices.IndexFunc(entries, func(e tfhosts.HistoryEntry) bool { return e.Time.After(g.Time) })
		if at < 0 {
			at = len(entries)
		}
		entries = slices.Insert(entries, at, tfhosts.HistoryEntry{Time: g.Time, System: g.System, Verdict: byOtherTool})
	}
	return entries
}

// generationCell returns the generation that has the system of an entry. The one that runs has a mark.
func generationCell(all tfhosts.Generations, e tfhosts.HistoryEntry) cell {
	number := all.Of(e)
	if number == all.Current && e.System == all.Running && number > 0 {
		return cell{fmt.Sprintf("%d <", number), bold}
	}
	return cell{text: generationWord(number, true)}
}

func resultCell(e tfhosts.HistoryEntry) cell {
	if e.Verdict == byOtherTool {
		return cell{text: string(byOtherTool)}
	}
	if e.IsUnknown() {
		return cell{fmt.Sprintf("unknown (%s %s)", orDash(string(e.Kind)), orDash(string(e.Verdict))), yellow}
	}
	v := tfhosts.Verdict{Status: e.Verdict, OnlyKeys: e.Is(tfhosts.EntryKeys), OnlyReboot: e.Is(tfhosts.EntryReboot)}
	result := cell{cmp.Or(v.Result(), "unfinished"), green}
	if e.Verdict.ExitCode() != 0 {
		result.colour = red
	}
	showsKind := v.Result() != string(e.Verdict) || e.Is(tfhosts.EntryDeploy, tfhosts.EntrySteps)
	if !showsKind {
		result.text += " (" + string(e.Kind) + ")"
	}
	return result
}

// sourceOf returns the entry whose commit has the system of e, or an empty one. A rollback may run in any checkout, often that of the bad release.
func sourceOf(e tfhosts.HistoryEntry, earlier []tfhosts.HistoryEntry) tfhosts.HistoryEntry {
	if !e.Is(tfhosts.EntryRollback) {
		return e
	}
	deploy := tfhosts.LastEntry(earlier, func(d tfhosts.HistoryEntry) bool {
		return d.Is(tfhosts.EntryDeploy, tfhosts.EntryTest) && d.System == e.System
	})
	if deploy == nil {
		return tfhosts.HistoryEntry{}
	}
	return *deploy
}

func commitWord(e tfhosts.HistoryEntry) string {
	if e.Dirty && e.Commit != "" {
		return fmt.Sprintf("%.8s*", e.Commit)
	}
	return fmt.Sprintf("%.8s", orDash(e.Commit))
}

// lastChange returns who made an entry, and from which commit. The commit of a rollback is not that of its system.
func lastChange(e tfhosts.HistoryEntry) string {
	switch {
	case e.Is(tfhosts.EntryRollback):
		return e.Who + " (rollback)"
	case e.Commit == "":
		return orDash(e.Who)
	case e.Is(tfhosts.EntryKeys):
		return e.Who + " " + commitWord(e) + " (keys)"
	}
	return e.Who + " " + commitWord(e)
}
