package decide

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// hostAfter returns a host that began with the system "old". Each word of a story is RUN:SYSTEM:VERDICT, and the run "r" is a rollback.
func hostAfter(story string) (seen tfhosts.Observed) {
	seen.Running = "old"
	for word := range strings.FieldsSeq(story) {
		parts := strings.Split(word, ":")
		e := tfhosts.HistoryEntry{Before: seen.Running, System: parts[1], Verdict: tfhosts.Status(parts[2]), Kind: tfhosts.EntryDeploy}
		e.Run = parts[0]
		switch {
		case e.System == "keys":
			e.Kind = tfhosts.EntryKeys
			e.System = seen.Running
		case e.Run == "r":
			e.Kind = tfhosts.EntryRollback
		default:
			e.Identity = e.System
		}
		if !e.Undone() && e.Verdict != "" {
			seen.Running = e.System
		}
		seen.History = append(seen.History, e)
	}
	seen.Profile = seen.Running
	return seen
}

func TestUndoOfTheLastRun(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ name, a, b, want string }{
		{"all hosts", "1:v1:deployed 2:v2:deployed", "2:v2:deployed", "v1,old"},
		{"a host of an older run", "1:v1:deployed 2:v2:degraded", "1:v1:deployed", "v1,"},
		{"the second time", "1:v1:deployed 2:v2:deployed r:v1:deployed", "1:v1:deployed 2:v2:deployed", ",v1"},
		{"after a rollback that failed", "1:v1:deployed r:old:rolled_back", "", "old,"},
		{"a lockout", "1:v1:deployed 2:v2:rolled_back", "1:v1:deployed", ","},
		{"after a retry", "1:v1:degraded 2:v1:degraded", "1:v1:deployed", "old,old"},
		{"after a retry of a lockout", "1:v1:rolled_back 2:v1:rolled_back", "1:v1:deployed", ",old"},
		{"after going on anyway", "1:v1:degraded 2:v1:degraded", "2:v1:degraded", "old,old"},
		{"a retry after somebody else's apply", "1:v1:degraded 3:v1:degraded", "2:w:deployed", "old,"},
		{"a deployer whose clock was ahead", "9:v1:deployed 2:v2:deployed", "2:v2:deployed", "v1,old"},
		{"after a bad fix", "1:v1:deployed 2:v2:degraded 3:v3:degraded", "1:v1:deployed", "v1,"},
		{"only keys", "1:v1:deployed 2:keys:degraded", "1:v1:deployed", ","},
		{"a redeploy", "1:v1:deployed 2:v1:deployed", "1:v1:deployed", ","},
		{"an apply without changes", "1:v1:deployed 2:v1:unchanged", "1:v1:deployed", "old,old"},
		{"an activation that still runs", "1:v1:deployed 2:v2:", "1:v1:deployed", "v1,"},
	} {
		a := hostAfter(c.a)
		b := hostAfter(c.b)
		_, last := LastRun([]History{{Entries: a.History}, {Entries: b.History}})
		if got := UndoRun(a, last.Run).To + "," + UndoRun(b, last.Run).To; got != c.want {
			t.Errorf("%s: the hosts return to %q, want %q", c.name, got, c.want)
		}
	}
}

func TestKeepsFailure(t *testing.T) {
	for story, want := range map[string]bool{
		"1:v1:degraded": true, "1:v1:deployed": false, "1:v1:check_refused": false, "1:v1:rolled_back": false, "1:v1:soft_rebooted": false,
		"1:v1:degraded r:old:deployed": false,
	} {
		if KeepsFailure(hostAfter(story)) != want {
			t.Errorf("after %s: want %t", story, want)
		}
	}
}
