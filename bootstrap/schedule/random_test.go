package schedule

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// randomRun is a random proposal and policy, and a model of OpenTofu that applies it.
type randomRun struct {
	*rand.Rand
	p      *proposal.Proposal
	policy Policy
}

func (r randomRun) chance(n int) bool { return r.IntN(n) == 0 }

func (r randomRun) add(kind proposal.Kind, unit, host, address string) {
	c := proposal.Change{Kind: kind, Host: host, Component: unit, Change: tofu.Change{Address: address, Resource: unit, Action: "update"}}
	if c.After = map[string]any{"v": 1}; kind == proposal.System {
		c.Action = "replace"
	}
	if r.chance(3) {
		c.Action = ""
	}
	r.p.Changes = append(r.p.Changes, c)
}

func newRandomRun(seed uint64) randomRun {
	r := randomRun{Rand: rand.New(rand.NewPCG(seed, 0))}
	r.p = &proposal.Proposal{Plan: &tofu.Planned{HasChanges: true}, Hosts: fleet.Hosts{}, Circuits: map[string]proposal.Circuit{}}
	units := []string{"circuit.a", "circuit.b"}[:r.IntN(3)]
	for _, unit := range units {
		c := proposal.Circuit{Name: unit, Hosts: map[string]bool{}}
		if r.chance(3) {
			c.Rollout = tfhosts.Rollout{Strategy: tfhosts.PerHost, BatchSize: "1"}
		}
		r.p.Circuits[unit] = c
	}
	for i := range 1 + r.IntN(4) {
		r.addHost(fmt.Sprint("h", i), units)
		if r.chance(3) {
			r.policy.Waves = append(r.policy.Waves, []string{fmt.Sprint("h", i)})
		}
	}
	r.Shuffle(len(r.policy.Waves), func(i, j int) { r.policy.Waves[i], r.policy.Waves[j] = r.policy.Waves[j], r.policy.Waves[i] })
	r.add(proposal.Resource, "cloud.dns", "", "cloud.dns")
	r.p.Dependencies = map[string]map[string]bool{"circuit.b": {"circuit.a": r.chance(2)}}
	if r.chance(3) {
		r.policy.Rollout.BatchSize = []tfhosts.Amount{"1", "2", "50%"}[r.IntN(3)]
	}
	if r.chance(6) {
		r.policy.MovesState, r.policy.Server = true, "h0"
	}
	return r
}

func (r randomRun) addHost(name string, units []string) {
	h := &fleet.Host{Name: name, IsNode: r.chance(2), Endpoint: name, FailedBefore: r.chance(5)}
	r.p.Hosts[name] = h
	if h.IsNode {
		r.add(proposal.System, proposal.NodesComponent, name, tfhosts.NodeAddress(name))
		deploys := r.p.Changes[len(r.p.Changes)-1].Deploys()
		for _, kind := range []proposal.Kind{proposal.Key, proposal.Reboot} {
			if c := proposal.Outside(kind, name, "", "update", ""); r.chance(3) {
				c.WithSystem = deploys
				r.p.Changes = append(r.p.Changes, c)
			}
		}
	}
	for _, unit := range units {
		if !r.chance(3) {
			r.add(proposal.Step, unit, name, unit+"["+name+"]")
			r.p.Circuits[unit].Hosts[name], h.Steps = true, append(h.Steps, tofu.Change{})
		}
	}
	if r.chance(6) {
		r.p.Changes = append(r.p.Changes, proposal.Outside(proposal.Machine, name, "", "update", ""))
	}
}

func addresses(changes []proposal.Change) (all []string) {
	for _, c := range changes {
		all = append(all, c.Address)
	}
	slices.Sort(all)
	return all
}

// checkOrder returns what is wrong with the stages of the run, or "".
func (r randomRun) checkOrder(stages []Stage) string {
	var all []proposal.Change
	stageOf, lastWave := map[proposal.Part]int{}, map[string]int{} // by unit
	for i, st := range stages {
		for _, c := range st.Changes {
			isOfMachine := c.Kind == proposal.Machine
			if isOfMachine != (st.Kind == Machines) || isOfMachine && i > 0 {
				return c.Address + " is in the wrong kind of stage"
			}
			if all = append(all, c); c.Host == "" || isOfMachine || r.policy.MovesState && c.Host == r.policy.Server && c.Component == proposal.NodesComponent {
				continue
			}
			if earlier, ok := stageOf[c.Part()]; ok && earlier != i {
				return c.Address + " is apart from the rest of its host"
			}
			wave := slices.IndexFunc(r.policy.Waves, func(w []string) bool { return w[0] == c.Host })
			if wave < 0 {
				wave = len(r.policy.Waves)
			}
			if wave < lastWave[c.Component] {
				return c.Address + " comes after a later wave"
			}
			stageOf[c.Part()], lastWave[c.Component] = i, wave
			if size := r.policy.settingsOf(r.p, c.Component).BatchSize; size != "" && len(st.Hosts) > size.Of(len(r.p.Hosts), math.Ceil) {
				return c.Address + " is in a batch that is too large"
			}
		}
	}
	for part, i := range stageOf {
		if j, ok := stageOf[proposal.Part{Component: "circuit.a", Host: part.Host}]; ok && r.p.Dependencies[part.Component]["circuit.a"] && i < j {
			return part.Component + " comes before what it depends on"
		}
	}
	if !slices.Equal(addresses(all), addresses(r.p.Pending())) {
		return "the stages do not have each change once"
	}
	return ""
}

// plan returns what OpenTofu plans for a selection.
func (r randomRun) plan(only fleet.Selection, applied map[string]bool) *proposal.Proposal {
	now := &proposal.Proposal{Scope: r.p.Scope.With(only), Plan: r.p.Plan}
	now.Changes = proposal.Where(r.p.Changes, func(c proposal.Change) bool {
		isTarget := c.Kind == proposal.System && slices.Contains(only.Nodes, c.Host) || slices.Contains(only.Instances, c.Address)
		return isTarget && !applied[c.Address]
	})
	return now
}

// checkStage returns what is wrong with the plan of a stage, or with the check of a plan that has more, fewer or other changes.
func (r randomRun) checkStage(due []proposal.Change, g *Progress) string {
	now := r.plan(r.p.Select(proposal.Selecting{Changes: due, Applied: g.Applied}), g.Applied)
	differs := func(changes []proposal.Change) bool {
		other := *now
		other.Changes = changes
		return len(r.p.Check(&other, proposal.Due{Changes: due}).All()) > 0
	}
	if !slices.Equal(addresses(now.Pending()), addresses(due)) || differs(now.Changes) {
		return "the plan of a stage is not what is due"
	}
	c, i := r.p.Changes[r.IntN(len(r.p.Changes))], r.IntN(len(now.Changes))
	edited := slices.Clone(now.Changes)
	edited[i].After = map[string]any{"v": 2}
	isOfOtherStage := c.InGraph() && c.Host != "" && c.IsPending() && !slices.Contains(addresses(due), c.Address)
	switch {
	case !differs(edited):
		return "the check accepts another value"
	case !differs(slices.Delete(slices.Clone(now.Changes), i, i+1)):
		return "the check accepts a plan with fewer changes"
	case isOfOtherStage && !differs(append(now.Changes, c)):
		return "the check accepts a change of another stage"
	}
	return ""
}

// apply goes through the stages with one host that may fail, and returns what is wrong.
func (r randomRun) apply(stages []Stage) string {
	g, bad := NewProgress(r.p, r.policy), fmt.Sprint("h", r.IntN(8))
	for i, st := range stages {
		hasFailed := false
		var failed []string
		if due := g.Ready(proposal.Where(st.Changes, proposal.Change.InGraph)); len(due) > 0 {
			if problem := r.checkStage(due, g); problem != "" {
				return problem
			}
			for _, c := range due {
				if g.Applied[c.Address] = c.Host != bad; c.Host == bad && c.Kind == proposal.Step {
					g.FailHost(st, bad, tfhosts.Verdict{Status: tfhosts.StepFailed})
				} else if c.Host == bad {
					g.NoteVerdicts(st, map[string]tfhosts.Verdict{bad: {Status: tfhosts.RolledBack}})
					failed = []string{bad}
				}
				hasFailed = hasFailed || c.Host == bad
			}
		}
		if later := stages[i+1:]; len(later) > 0 && g.StopsAfter(st, later, failed) != hasFailed {
			return fmt.Sprintf("after %q, which has failed: %t, the run does the opposite of stopping", st, hasFailed)
		}
		if hasFailed {
			return ""
		}
	}
	if shown := addresses(proposal.Where(r.p.Pending(), proposal.Change.InGraph)); !slices.Equal(slices.Sorted(maps.Keys(g.Applied)), shown) {
		return "what was applied is not what was shown"
	}
	return ""
}

// What is applied is what was shown, in the shown order.
func TestRandomProposals(t *testing.T) {
	t.Parallel()
	for seed := range uint64(5000) {
		r := newRandomRun(seed)
		stages, err := Of(r.p, r.policy)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if problem := r.checkOrder(stages) + r.apply(stages); problem != "" {
			t.Fatalf("seed %d: %s\npolicy: %+v\nstages: %q", seed, problem, r.policy, stages)
		}
	}
}
