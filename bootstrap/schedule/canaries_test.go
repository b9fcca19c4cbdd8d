package schedule

import (
	"fmt"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// releaseTo returns a proposal that deploys h1, h2 and so on, all with the same change.
func releaseTo(hosts int) *proposal.Proposal {
	p := &proposal.Proposal{Plan: &tofu.Planned{}, Hosts: fleet.Hosts{}, Decisions: map[string]decide.Decision{}}
	for i := range hosts {
		name := fmt.Sprint("h", i+1)
		p.Hosts[name] = &fleet.Host{Name: name, IsNode: true}
		p.Decisions[name] = decide.Decision{Answered: true, Action: decide.Deploy, IsRelease: true}
		p.Changes = append(p.Changes, proposal.Outside(proposal.System, name, "", "replace", ""))
		p.Rows = append(p.Rows, tfhosts.PlannedNode{Name: name, Diff: tfhosts.Diff{Files: []string{"web.service"}}})
	}
	return p
}

func judged(d decide.Decision, names ...string) func(*proposal.Proposal) {
	return func(p *proposal.Proposal) {
		for _, name := range names {
			p.Decisions[name] = d
		}
	}
}

func TestCanaries(t *testing.T) {
	t.Parallel()
	broken := decide.Decision{Answered: true, Action: decide.Deploy, FailedLast: true, BrokeLast: true}
	refused := decide.Decision{Answered: true, Action: decide.Deploy, FailedLast: true, IsRelease: true}
	undone := decide.Decision{NodeStatus: tfhosts.NodeStatus{Held: true}, Answered: true, Rejects: true, Blocks: "rolled back"}
	batches := Policy{Rollout: tfhosts.Rollout{BatchSize: "12"}}
	waves := Policy{Waves: [][]string{{"h1"}}}
	anyway := Policy{Rollout: tfhosts.Rollout{MaxFailures: "100%"}}
	const blocked = "blocked"
	for _, c := range []struct {
		name   string
		hosts  int
		policy Policy
		change func(*proposal.Proposal)
		want   string
	}{
		{name: "ten begin at once", hosts: 10},
		{name: "eleven have canaries", hosts: 11, want: "h1 h2 h3"},
		{name: "waves", hosts: 20, policy: waves},
		{name: "batches", hosts: 20, policy: batches},
		{name: "--no-waves", hosts: 20, policy: Policy{NoWaves: true}},
		{name: "go on anyway", hosts: 20, policy: anyway},
		{name: "a higher limit", hosts: 20, policy: Policy{Rollout: tfhosts.Rollout{MaxFailures: "3"}}, want: "h1 h2 h3 h4"},
		{name: "a host is down", hosts: 20, change: judged(decide.Decision{IsRelease: true}, "h1"), want: "h2 h3 h4"},
		{name: "a host was refused", hosts: 20, change: judged(refused, "h2"), want: "h1 h3 h4"},
		{name: "a system does not build", hosts: 20, change: func(p *proposal.Proposal) { p.Rows[2].BuildErr = ErrNothingBuilds }, want: "h1 h2 h4"},
		{name: "another change", hosts: 20, change: func(p *proposal.Proposal) { p.Rows[14].Diff.Files = []string{"db.service"} }, want: "h1 h2 h15"},
		{name: "another tag", hosts: 20, change: func(p *proposal.Proposal) { p.Hosts["h9"].Words = []string{"@arm"} }, want: "h1 h2 h9"},
		{name: "a host has failed", hosts: 20, change: judged(broken, "h17"), want: "h1 h2 h17"},
		{name: "a retry of few", hosts: 8, change: judged(broken, "h4", "h6", "h8"), want: "h4 h6 h8"},
		{name: "a retry in a wave", hosts: 20, policy: waves, change: judged(broken, "h4", "h6", "h8"), want: "h4 h6 h8"},
		{name: "after an undo", hosts: 8, change: judged(undone, "h1", "h2", "h3"), want: blocked},
		{name: "after an undo, anyway", hosts: 4, policy: anyway, change: judged(undone, "h1", "h2", "h3")},
		{name: "two were rolled back", hosts: 8, change: judged(undone, "h1", "h2")},
		{name: "one of a batch was rolled back", hosts: 20, policy: batches, change: judged(undone, "h1"), want: blocked},
	} {
		p := releaseTo(c.hosts)
		if c.change != nil {
			c.change(p)
		}
		stages, err := Of(p, c.policy)
		got := ""
		changes := 0
		for _, st := range stages {
			changes += len(st.Changes)
			if st.IsBlocked(0) {
				got = blocked
			} else if st.IsCanary {
				got = strings.Join(st.Hosts, " ")
			}
		}
		if got != c.want || changes != c.hosts || err != nil {
			t.Errorf("%s: %q, want %q; %d changes, %v", c.name, got, c.want, changes, err)
		}
	}
}

func TestOnlyFailuresAfterAChangeStopARollout(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		verdict tfhosts.Verdict
		counts  bool
	}{
		{tfhosts.Verdict{Status: tfhosts.Degraded}, true},
		{tfhosts.Verdict{Status: tfhosts.RolledBack}, true},
		{tfhosts.Verdict{Status: tfhosts.Unreachable, Unit: "activation"}, true},
		{tfhosts.Verdict{Status: tfhosts.Degraded, Tolerated: true}, false},
		{tfhosts.Verdict{Status: tfhosts.Unreachable}, false},
		{tfhosts.Verdict{Status: tfhosts.BuildFailed}, false},
		{tfhosts.Verdict{Status: tfhosts.CheckRefused, Unit: "activation"}, false},
	} {
		p := releaseTo(11)
		var failures Failures
		failures.AddEarlier([]string{"a", "b"})
		failures.Add(c.verdict)
		if tolerated := (Policy{}).Tolerated(p); failures.Stop(tolerated, true) != c.counts || failures.Stop(tolerated, false) {
			t.Errorf("%+v as the third failure: want a stop: %v, and only of releases", c.verdict, c.counts)
		}
		stages, _ := Of(p, Policy{})
		progress := NewProgress(p, Policy{})
		progress.NoteVerdicts(stages[0], map[string]tfhosts.Verdict{"h1": c.verdict, "h2": {Status: tfhosts.Deployed}})
		if progress.StopsAfter(stages[0], stages[1:]) != c.counts {
			t.Errorf("%+v on a canary: want a stop: %v", c.verdict, c.counts)
		}
	}
}

func TestRefusedCanariesProveNothing(t *testing.T) {
	t.Parallel()
	p := releaseTo(11)
	st := Stage{Hosts: []string{"h1", "h2"}}
	verdicts := map[string]tfhosts.Verdict{"h1": {Status: tfhosts.CheckRefused}, "h2": {Status: tfhosts.Unreachable}}
	if countAgainst(p, st, verdicts) != 1 {
		t.Error("the release goes on although no canary has tried it")
	}
	verdicts["h2"] = tfhosts.Verdict{Status: tfhosts.Deployed}
	judged(decide.Decision{BrokeLast: true}, "h1")(p)
	if countAgainst(p, st, verdicts) != 1 {
		t.Error("the release goes on although a canary is still broken")
	}
}
