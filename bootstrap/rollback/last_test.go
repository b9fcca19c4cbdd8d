package rollback

import (
	"context"
	"errors"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// hosts answers from a map, and cannot be changed.
type hosts struct {
	Hosts
	seen map[string]tfhosts.Observed
}

func (h hosts) Observe(_ context.Context, req runner.Request) tfhosts.Observed {
	seen := h.seen[req.Name]
	seen.Node = req.Name
	return seen
}

func deployedIn(run, system string) tfhosts.Observed {
	e := tfhosts.HistoryEntry{Origin: tfhosts.Origin{Run: run}, Kind: tfhosts.EntryDeploy, Before: "old", System: system, Verdict: tfhosts.Deployed}
	return tfhosts.Observed{Running: system, Profile: system, History: []tfhosts.HistoryEntry{e}}
}

func ask(t *testing.T, seen map[string]tfhosts.Observed) (Rollback, map[string]tfhosts.Observed) {
	t.Helper()
	node := tfhosts.SetupNode{Node: tfhosts.Node{Host: "host.test"}}
	set := nodes.Of(&tfhosts.Setup{Nodes: map[string]tfhosts.SetupNode{"a": node, "b": node}})
	r := Rollback{Hosts: hosts{seen: seen}, Nodes: set, Report: &schedule.Report{}}
	answers, err := r.Ask(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return r, answers
}

func TestLastLeavesAnOlderRunAlone(t *testing.T) {
	t.Parallel()
	r, answers := ask(t, map[string]tfhosts.Observed{"a": deployedIn("1", "v1"), "b": deployedIn("1", "v1")})
	steps := tfhosts.HistoryEntry{Origin: tfhosts.Origin{Run: "2"}, Kind: tfhosts.EntrySteps}
	if run, err := r.Last(answers, []decide.History{{Host: "db", Entries: []tfhosts.HistoryEntry{steps}}}); err == nil {
		t.Errorf("the last apply has only changed steps, but run %s is undone", run)
	}
	if targets, err := r.Before("0", answers); err == nil {
		t.Errorf("a mistyped ID undoes %v", targets)
	}
}

func TestLastBesideOtherRuns(t *testing.T) {
	t.Parallel()
	seen := map[string]tfhosts.Observed{"a": deployedIn("2", "v2"), "b": deployedIn("1", "v1")}
	r, answers := ask(t, seen)
	const run = "2"
	targets, err := r.Before(run, answers)
	if err := errors.Join(err, r.CheckEnded(t.Context(), run, answers), targets[0].check(seen["a"])); err != nil {
		t.Fatal(err)
	}
	if targets[0].check(deployedIn("3", "fix")) == nil {
		t.Error("a colleague's fix would be rolled back")
	}
	seen["b"] = seen["a"]
	if r.CheckEnded(t.Context(), run, answers) == nil {
		t.Error("the apply has reached another host, but the undo succeeds")
	}
}

func TestUndoNamesANodeThatStaysFailed(t *testing.T) {
	t.Parallel()
	failed := deployedIn("1", "v1")
	failed.History[0].Identity = "v1.drv"
	failed.History[0].Verdict = tfhosts.Degraded
	r, answers := ask(t, map[string]tfhosts.Observed{"a": failed, "b": deployedIn("2", "v1")})
	for run, want := range map[string]bool{"1": false, "2": true} {
		isNamed := false
		r.Events = func(e tfhosts.Event) { isNamed = isNamed || strings.HasSuffix(e.Hint.String(), "rollback --on a") }
		if _, err := r.Before(run, answers); err != nil || isNamed != want {
			t.Errorf("before run %s: named = %t, %v", run, isNamed, err)
		}
	}
}
