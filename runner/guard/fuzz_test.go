package guard

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/runner/host"
)

func FuzzOutcome(f *testing.F) {
	f.Add("state ended\nverdict rolled_back units failed\nnew a.service\nbefore b.service\njournal why\ncause error\nlog one\nlogged 1\nend yes\n")
	f.Add("state alive\nold -oProxyCommand=id\nend yes\n") // a hint would pass it to ssh
	f.Add("name alive confirm switch /nix/store/new")
	f.Fuzz(func(t *testing.T, answer string) {
		once, _ := Outcome{}.with(host.Answer(answer))
		if once.Old != "" && !nix.IsStorePath(once.Old) {
			t.Errorf("%q counts as a system", once.Old)
		}
		size := func(o Outcome) int { return len(o.unstarted) + len(o.TrialJournal) + len(o.Cause) }
		if twice, _ := once.with(host.Answer(answer)); size(twice) > size(once) {
			t.Errorf("the outcome grows with each answer: %+v", twice)
		}
		underWay(Activation{Earlier: []string{answer}})
	})
}
