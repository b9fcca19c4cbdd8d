package terminal

import (
	"cmp"
	"fmt"
	"io"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// History prints a row for each entry of each host.
func (t Tables) History(w io.Writer, all []tfhosts.HostHistory) error {
	rows := [][]cell{cells(dim, "HOST", "TIME", "RESULT", "SYSTEM", "BY", "COMMIT", "LINK")}
	var below []string
	for _, h := range all {
		if len(h.Entries) == 0 && h.Error == "" {
			below = append(below, h.Host+": no history yet")
		}
		for _, e := range h.Entries {
			result := cell{cmp.Or(tfhosts.Verdict{Status: e.Verdict, Rollback: e.Rollback, OnlyKeys: e.OnlyKeys, OnlyReboot: e.OnlyReboot}.Result(), "unfinished"), green}
			if e.Verdict.ExitCode() != 0 {
				result.colour = red
			}
			switch {
			case e.Test:
				result.text += " (test)"
			case e.Rollback && e.Verdict != tfhosts.Deployed:
				result.text += " (rollback)"
			case e.OnlyKeys && e.Verdict != tfhosts.Deployed:
				result.text += " (keys)"
			case e.OnlyReboot && e.Verdict != tfhosts.Deployed:
				result.text += " (reboot)"
			}
			system := orDash(versionOf(e.System))
			if h.Address != "" {
				system = "steps"
			}
			rows = append(rows, append([]cell{{h.Host, bold}, {clock(e.Time), ""}, result}, cells("", system, orDash(e.Who), commitWord(e), e.Link)...))
		}
	}
	if len(rows) == 1 {
		rows = nil
	}
	return t.write(w, rows, below...)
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
	case e.Rollback:
		return e.Who + " (rollback)"
	case e.Commit == "":
		return orDash(e.Who)
	case e.OnlyKeys:
		return e.Who + " " + commitWord(e) + " (keys)"
	}
	return e.Who + " " + commitWord(e)
}
