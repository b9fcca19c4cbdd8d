package schedule

import (
	"fmt"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

func TestOrderOfNodes(t *testing.T) {
	t.Parallel()
	waves := Policy{Waves: [][]string{{"h3"}, {"h2", "h3", "h4"}}}
	batches := func(size, failures tfhosts.Amount) Policy {
		return Policy{Rollout: tfhosts.Rollout{BatchSize: size, MaxFailures: failures}}
	}
	for _, c := range []struct {
		name              string
		policy            Policy
		failedLast, fails string
		want              string
	}{
		{name: "waves", policy: waves, want: "[[h3] [h2 h4] [h1 h10]]"},
		{name: "a failure stops later waves", policy: waves, fails: "h2", want: "[[h3] [h2 h4]]"},
		{name: "the size of a batch is rounded up", policy: batches("30%", ""), want: "[[h1 h2] [h3 h4] [h10]]"},
		{name: "a failure stops later batches", policy: batches("2", ""), fails: "h3", want: "[[h1 h2] [h3 h4]]"},
		{name: "the limit is rounded down", policy: batches("1", "19%"), fails: "h1", want: "[[h1]]"},
		{name: "a failed node goes first", policy: batches("2", "20%"), failedLast: "h3", fails: "h3", want: "[[h3 h1] [h2 h4] [h10]]"},
	} {
		p := &proposal.Proposal{Plan: &tofu.Planned{}, Hosts: fleet.Hosts{}, Decisions: map[string]decide.Decision{c.failedLast: {FailedLast: true}}}
		for _, name := range []string{"h1", "h10", "h2", "h3", "h4"} {
			p.Hosts[name] = &fleet.Host{Name: name, IsNode: true}
			p.Changes = append(p.Changes, proposal.Outside(proposal.System, name, "", "replace", ""))
		}
		stages, err := Of(p, c.policy)
		progress := NewProgress(p, c.policy)
		var begun [][]string
		for i, st := range stages {
			begun = append(begun, st.Hosts)
			progress.NoteVerdicts(st, map[string]tfhosts.Verdict{c.fails: {Status: tfhosts.RolledBack}})
			if progress.StopsAfter(st, stages[i+1:]) {
				break
			}
		}
		if got := fmt.Sprint(begun); got != c.want || err != nil {
			t.Errorf("%s: %s, want %s; %v", c.name, got, c.want, err)
		}
	}
}
