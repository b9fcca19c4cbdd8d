package rollback

import (
	"context"
	"errors"
	"testing"
	"time"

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
	e := tfhosts.HistoryEntry{Origin: tfhosts.Origin{Run: run}, Before: "old", System: system, Verdict: tfhosts.Deployed}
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
	down := tfhosts.Observed{Status: tfhosts.Unreachable}
	plain := deployedIn("1", "v1")
	withCopy := plain
	withCopy.CopiedAt = time.Now()
	laterSteps := []decide.History{{Host: "db", Entries: deployedIn("2", "").History}}
	for _, c := range []struct {
		name          string
		a, b          tfhosts.Observed
		ofSteps       []decide.History
		targets, code int
	}{
		{"a host is down", plain, down, nil, 1, 0},
		{"the canary of a later run is down", withCopy, down, nil, 0, tfhosts.ExitNodesFailed},
		{"a later run has only copied", withCopy, plain, nil, 2, 0},
		{"a later run has only changed steps", plain, plain, laterSteps, 0, tfhosts.ExitFailed},
		{"a host invents a later run", plain, deployedIn("9", "v9"), nil, 1, 0},
		{"no history", tfhosts.Observed{}, down, nil, 0, tfhosts.ExitFailed},
	} {
		r, answers := ask(t, map[string]tfhosts.Observed{"a": c.a, "b": c.b})
		if _, targets, err := r.Last(answers, c.ofSteps); len(targets) != c.targets || tfhosts.ExitCodeOf(err) != c.code {
			t.Errorf("%s: %v, %v", c.name, targets, err)
		}
	}
}

func TestLastBesideOtherRuns(t *testing.T) {
	t.Parallel()
	seen := map[string]tfhosts.Observed{"a": deployedIn("2", "v2"), "b": deployedIn("1", "v1")}
	r, answers := ask(t, seen)
	run, targets, err := r.Last(answers, nil)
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
