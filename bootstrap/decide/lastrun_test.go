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
		e := tfhosts.HistoryEntry{Before: seen.Running, System: parts[1], Verdict: tfhosts.Status(parts[2]), Rollback: parts[0] == "r"}
		e.Run = parts[0]
		if e.System == "keys" {
			e.OnlyKeys = true
			e.System = seen.Running
		} else if !e.Rollback {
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

func TestWhichNodesCountAgainstARelease(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		story                            string
		brokeLast, rejects, keepsFailure bool
	}{
		{"1:v1:deployed", false, false, false},
		{"1:v2:check_refused", false, false, false},
		{"1:v2:degraded", true, false, true},
		{"1:v2:rolled_back", true, false, false},
		{"1:v2:degraded r:old:deployed", true, true, false},
		{"1:v1:degraded r:old:deployed", true, false, false},
		{"1:v2:deployed r:old:deployed", false, false, false},
	} {
		seen := hostAfter(c.story)
		d := Host(Wanted{Identity: "v2"}, Stored{}, Facts{Asked: true, Observed: seen}, Request{Planned: true})
		if d.BrokeLast != c.brokeLast || d.Rejects != c.rejects || KeepsFailure(seen) != c.keepsFailure {
			t.Errorf("%+v: got %v, %v, %v", c, d.BrokeLast, d.Rejects, KeepsFailure(seen))
		}
	}
}

func TestRestoredRun(t *testing.T) {
	for story, want := range map[string]string{
		"1:a:deployed 3:b:degraded":              "1",
		"1:a:deployed 3:b:rolled_back":           "1",
		"1:a:deployed 3:b:deployed r:a:deployed": "1",
		"1:a:deployed 2:b:degraded 3:c:degraded": "1",
		"1:a:deployed 3:a:deployed":              "",
		"1:a:deployed 2:b:deployed":              "",
		"3:b:deployed":                           "",
	} {
		if got := RestoredRun(hostAfter(story), "3"); got != want {
			t.Errorf("after %s: %q, want %q", story, got, want)
		}
	}
}
