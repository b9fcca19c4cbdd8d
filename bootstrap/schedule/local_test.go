package schedule

import (
	"fmt"
	"slices"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/proposal"
)

func TestThisMachineGoesLast(t *testing.T) {
	t.Parallel()
	for seed := range uint64(3000) {
		r := newRandomRun(seed)
		r.policy.Local, r.policy.MovesState = fmt.Sprint("h", r.IntN(3)), false
		stages, err := Of(r.p, r.policy)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		isOwn := func(c proposal.Change) bool {
			return c.Component == proposal.NodesComponent && c.Host == r.policy.Local && c.Kind != proposal.Machine
		}
		isOther := func(c proposal.Change) bool {
			return c.Host != "" && c.Host != r.policy.Local && c.Kind != proposal.Machine
		}
		var all []proposal.Change
		hasBegun := false
		for _, st := range stages {
			all, hasBegun = append(all, st.Changes...), hasBegun || slices.ContainsFunc(st.Changes, isOwn)
			if hasBegun && slices.ContainsFunc(st.Changes, isOther) {
				t.Fatalf("seed %d: %s is not last in %q", seed, r.policy.Local, stages)
			}
		}
		if !slices.Equal(addresses(all), addresses(r.p.Pending())) {
			t.Fatalf("seed %d: %q do not have each change once", seed, stages)
		}
	}
}
