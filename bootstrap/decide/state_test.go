package decide

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestUsedState(t *testing.T) {
	type entries = []tfhosts.HistoryEntry
	const here = "s3://bucket/fleet"
	origin := tfhosts.Origin{State: here}
	with := func(state, group string) tfhosts.HistoryEntry {
		return tfhosts.HistoryEntry{Origin: tfhosts.Origin{State: state, Group: group}, Verdict: tfhosts.Deployed}
	}
	for _, row := range []struct {
		name, address, group string
		history              entries
		want                 bool
	}{
		{"a new host", here, "", nil, false},
		{"deployed", here, "", entries{with(here, "")}, true},
		{"some steps have failed", here, "", entries{{Origin: origin, Verdict: tfhosts.Incomplete}}, true},
		{"another state", here, "", entries{with("s3://other", "")}, false},
		{"another project came later", here, "", entries{with(here, ""), with("s3://other", ""), with("", "")}, true},
		{"a second worktree with a local state", "", "", entries{with("", "")}, false},
		{"the first apply was killed", here, "", entries{{Origin: origin}}, false},
		{"the first apply was not confirmed", here, "", entries{{Origin: origin, System: "s", Verdict: tfhosts.RolledBack}}, false},
		{"a later apply was killed", here, "", entries{with(here, ""), {Origin: origin}}, true},
		{"only tested", here, "", entries{{Origin: origin, Kind: tfhosts.EntryTest, Verdict: tfhosts.Deployed}}, false},
		{"a group", here, "web", entries{with(here, "web")}, true},
		{"moved to a new group", here, "db", entries{with(here, "web")}, false},
		{"the fleet has groups now", here, "", entries{with(here, ""), with(here, "web")}, false},
	} {
		uses := UsedState([]History{{Host: "new"}, {Host: "a", Entries: row.history}}, row.address, row.group)
		if got := len(uses) > 0; got != row.want || got && uses[0].Host != "a" {
			t.Errorf("%s: %v, want a use: %t", row.name, uses, row.want)
		}
	}
}

func TestRunHidesNoSharedState(t *testing.T) {
	history := []tfhosts.HistoryEntry{{Origin: tfhosts.Origin{State: "s3://bucket/fleet"}}, {Origin: tfhosts.Origin{Stateless: true}}}
	if OtherState(history, "") == nil {
		t.Error("a machine without the address of the state may start a second one")
	}
}

func TestUsedLocalState(t *testing.T) {
	type entries = []tfhosts.HistoryEntry
	done := func(o tfhosts.Origin) tfhosts.HistoryEntry {
		return tfhosts.HistoryEntry{Origin: o, Verdict: tfhosts.Deployed}
	}
	ann := done(tfhosts.Origin{Run: "ann"})
	here := done(tfhosts.Origin{Run: "here"})
	shared := done(tfhosts.Origin{Run: "ci", State: "s3://bucket/fleet"})
	run := done(tfhosts.Origin{Run: "run", Stateless: true})
	rollback := tfhosts.HistoryEntry{Origin: ann.Origin, Kind: tfhosts.EntryRollback, Verdict: tfhosts.Deployed}
	for _, row := range []struct {
		name            string
		history         entries
		onNode, onSteps bool
	}{
		{"a new host", nil, false, false},
		{"another computer", entries{ann}, true, true},
		{"only runs without a state", entries{run, rollback}, false, false},
		{"such runs came later", entries{ann, run, rollback}, true, true},
		{"the first apply was killed", entries{{Origin: ann.Origin}}, false, false},
		{"another project on this computer", entries{here}, true, false},
		{"such a project came later", entries{ann, here}, true, true},
		{"a destroyed project on this computer", entries{done(tfhosts.Origin{Run: "destroyed"})}, false, false},
		{"a shared state", entries{shared}, false, false},
		{"a shared state came later", entries{ann, shared}, false, true},
	} {
		for isNode, want := range map[bool]bool{true: row.onNode, false: row.onSteps} {
			histories := []History{{Host: "new"}, {Host: "a", Entries: row.history, IsNode: isNode}}
			if use := UsedLocalState(histories, map[string]bool{"here": true, "destroyed": false}); (use != nil) != want {
				t.Errorf("%s, on a node: %t: %v, want a use: %t", row.name, isNode, use, want)
			}
		}
	}
}
