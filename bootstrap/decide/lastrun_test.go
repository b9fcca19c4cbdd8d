package decide

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// hostAfter returns a host that began with the system "old". Each word of a story is RUN:SYSTEM:VERDICT, and the run "r" is a rollback.
// The system "keys" or "reboot" is that kind. A fourth part is the commit.
func hostAfter(story string) (seen tfhosts.Observed) {
	seen.Running = "old"
	for word := range strings.FieldsSeq(story) {
		parts := strings.Split(word+":", ":")
		e := tfhosts.HistoryEntry{Before: seen.Running, System: parts[1], Verdict: tfhosts.Status(parts[2]), Kind: tfhosts.EntryDeploy}
		e.Run = parts[0]
		e.Commit = parts[3]
		switch {
		case e.System == "keys", e.System == "reboot":
			e.Kind = tfhosts.EntryKind(e.System)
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
		{"a retry after somebody else's apply", "1:v1:degraded 3:v1:degraded", "2:w:deployed", ","},
		{"a deployer whose clock was ahead", "9:v1:deployed 2:v2:deployed", "2:v2:deployed", "v1,old"},
		{"after a bad fix", "1:v1:deployed 2:v2:degraded 3:v3:degraded", "1:v1:deployed", "v1,"},
		{"the second host has the newest run", "1:v1:deployed", "2:v2:deployed", ",old"},
		{"the same commit", "1:v1:deployed:c", "2:v1:deployed:c", "old,old"},
		{"a failure that has recovered", "1:v1:recovered", "2:v1:deployed", "old,old"},
		{"a refusal between two tries", "1:v1:degraded 2:v2:check_refused 3:v3:degraded", "", "old,"},
		{"a reboot between two tries", "1:v1:degraded 2:reboot:deployed 3:v3:degraded", "", "old,"},
		{"an apply without changes after two tries", "1:v1:degraded 2:v2:deployed 3:v2:unchanged", "", "old,"},
		{"an entry without a run", "1:v1:deployed :v1:deployed", "", "old,"},
		{"only keys", "1:v1:deployed 2:keys:degraded", "1:v1:deployed", ","},
		{"a redeploy", "1:v1:deployed 2:v1:deployed", "1:v1:deployed", ","},
		{"an apply without changes", "1:v1:deployed 2:v1:unchanged", "1:v1:deployed", "old,old"},
		{"an activation that still runs", "1:v1:deployed 2:v2:", "1:v1:deployed", "v1,"},
	} {
		a := hostAfter(c.a)
		b := hostAfter(c.b)
		histories := []History{{Entries: a.History}, {Entries: b.History}}
		_, newest := NewestRun(histories)
		last := Release(newest.Origin, histories)[0]
		if got := UndoRun(a, last.Run).To + "," + UndoRun(b, last.Run).To; got != c.want {
			t.Errorf("%s: the hosts return to %q, want %q", c.name, got, c.want)
		}
	}
}

func TestUndoOfANode(t *testing.T) {
	for events, want := range map[string]string{
		"=1 2 profile": "1", "=1 2:reboot_pending": "1", "=1 2 reboot:kexec": "1", "=1 2: <1": "", "=1 keys =2 3": "2", "=1 1:unchanged =2 3": "2",
	} {
		seen := after(events).Observed
		for i := range seen.History {
			seen.History[i].Run = "r"
		}
		if got := UndoRun(seen, "r").To; got != want {
			t.Errorf("after %s: it returns to %q, want %q", events, got, want)
		}
	}
	if got := UndoRun(hostAfter("3:v1:deployed :reboot:deployed"), "2").To; got != "old" {
		t.Errorf("an entry without a run hides the deploy before it: %q", got)
	}
}

func TestRunsFailedDeploy(t *testing.T) {
	for events, want := range map[string]bool{
		"1 2:degraded": true, "1 2 broken": true, "1 2": false, "1 2:check_refused": false, "1 2:rolled_back": false, "1 1:rolled_back": false,
		"1 2:soft_rebooted": false, "1 2:degraded <1": false, "1 2:degraded <1 broken": false, "1 keys:degraded": false,
	} {
		if RunsFailedDeploy(after(events).Observed) != want {
			t.Errorf("after %s: want %t", events, want)
		}
	}
}
