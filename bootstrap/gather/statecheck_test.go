package gather

import (
	"cmp"
	"context"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/checkout"
	"fediversity.eu/tf-hosts/bootstrap/checkout/checkouttest"
	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/survey"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// deployedFrom is a host with one deploy in its history.
type deployedFrom struct {
	Hosts
	origin tfhosts.Origin
}

func (h deployedFrom) history() decide.History {
	e := tfhosts.HistoryEntry{Origin: h.origin, Kind: tfhosts.EntryDeploy, System: "1", Verdict: tfhosts.Deployed}
	return decide.History{Host: "web", IsNode: true, Entries: []tfhosts.HistoryEntry{e}}
}

func (h deployedFrom) Observe(context.Context, runner.Request) tfhosts.Observed {
	return tfhosts.Observed{History: h.history().Entries}
}

// unusedState is one that a fresh runner has not found. later is what the backend has at a second look.
type unusedState struct {
	State
	later []byte
}

func (unusedState) LocalRuns() (map[string]bool, error)    { return map[string]bool{}, nil }
func (unusedState) IsUnused() bool                         { return true }
func (s unusedState) Read(context.Context) ([]byte, error) { return s.later, nil }

func TestStateCheck(t *testing.T) {
	const here, other, lost = "s3://bucket/fleet", "s3://bucket/other", tfhosts.ExitLostState
	bootstrapOf := func(server string) func(*StateCheck) {
		return func(c *StateCheck) {
			c.Place = state.NoBackend
			c.Self = &tfhosts.SelfBackend{Node: server}
		}
	}
	secondComputer := func(c *StateCheck) {
		c.Address = ""
		c.MoreThanNodes = true
	}
	for _, row := range []struct {
		name, deployedWith string
		change             func(*StateCheck)
		want               int
	}{
		{"a new project", "", nil, 0},
		{"a second computer", "", secondComputer, lost},
		{"a second computer with only nodes", "", func(c *StateCheck) { c.Address = "" }, 0},
		{"a second state that is allowed", "", func(c *StateCheck) { secondComputer(c); c.AllowLost = true }, 0},
		{"a local state that was pushed in", "", func(c *StateCheck) { secondComputer(c); c.Coverage = state.HasHosts }, 0},
		{"a local state that was not moved to the backend yet", "", func(c *StateCheck) { c.MoreThanNodes = true }, lost},
		{"a lost state", here, nil, lost},
		{"a mistyped address", other, nil, lost},
		{"a forgotten address", other, func(c *StateCheck) { c.Address = "" }, lost},
		{"the state of another fleet", other, func(c *StateCheck) { c.Coverage = state.LacksNodes }, lost},
		{"a state that was moved", other, func(c *StateCheck) { c.Coverage = state.HasHosts }, 0},
		{"a loss that is allowed", here, func(c *StateCheck) { c.AllowLost = true }, 0},
		{"a plan", here, func(c *StateCheck) { c.OnlyWarns = true }, 0},
		{"a new group", here, func(c *StateCheck) { c.Group = "db" }, 0},
		{"a colleague's first apply", here, func(c *StateCheck) { c.State = unusedState{later: []byte("{}")} }, 0},
		{"a bootstrap at a mistyped address", other, bootstrapOf("web"), lost},
		{"a bootstrap beside a stopped server", here, bootstrapOf("web"), tfhosts.ExitUnreachable},
		{"a bootstrap of a reinstalled server", here, bootstrapOf("state"), lost},
	} {
		host := deployedFrom{origin: tfhosts.Origin{Run: "1", State: row.deployedWith}}
		set := nodes.Of(&tfhosts.Setup{Nodes: map[string]tfhosts.SetupNode{"web": {Node: tfhosts.Node{Host: "web.test"}}}})
		c := StateCheck{State: unusedState{}, Place: state.OnBackend, Coverage: state.IsNew, Address: here, Nodes: set, Survey: survey.New(host, nil)}
		if row.change != nil {
			row.change(&c)
		}
		err := cmp.Or(c.OtherAddress([]decide.History{host.history()}), c.Lost(t.Context(), nil))
		if code := tfhosts.ExitCodeOf(err); code != row.want {
			t.Errorf("%s: exit %d (%v), want %d", row.name, code, err, row.want)
		}
	}
}

// The state does not change if somebody deploys with another state while the question waits.
func TestAnswerCoversOneCommit(t *testing.T) {
	dir := t.TempDir()
	head := checkouttest.Run(t, dir, "git init -q; c first; git rev-parse HEAD")
	byAnn := func(digit string) deployedFrom {
		return deployedFrom{origin: tfhosts.Origin{Who: "ann", Commit: strings.Repeat(digit, 40)}}
	}
	g := Gatherer{
		Histories: NewHistories(checkout.New(dir, tfhosts.Origin{Commit: head}), tfhosts.Origin{Commit: head}, nil, nil),
		Approver:  approval.New(approval.Config{Ask: func(string) (bool, error) { return true, nil }}),
	}
	if err := g.Approver.Approve(g.Histories.Needs(t.Context(), byAnn("a").history()), "apply?", false); err != nil {
		t.Fatal(err)
	}
	for digit, want := range map[string]bool{"a": true, "b": false} {
		g.Hosts = byAnn(digit)
		if refusal := g.Authorize(t.Context(), nil, &runner.Request{Name: "web"}); (refusal == nil) != want {
			t.Errorf("the host has commit %s now: %v", digit, refusal)
		}
	}
}
