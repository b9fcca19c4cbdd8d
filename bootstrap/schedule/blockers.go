package schedule

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A wave protects the later ones not only in the run in which it fails. The next run may have nothing to do on it, because somebody has rolled it
// back, and must still not pass the release on.

// blockersOf returns Stage.Blockers and Stage.Rejecting.
func (policy Policy) blockersOf(p *proposal.Proposal, st Stage) (blockers, rejecting []string) {
	var blocking []string
	for name := range p.Decisions {
		if p.Decisions[name].Blocks != "" {
			blocking = append(blocking, name)
		}
	}
	if len(blocking) == 0 {
		return nil, nil
	}
	released := proposal.HostsOf(proposal.Where(st.Changes, func(c proposal.Change) bool {
		startsServer := policy.MovesState && c.Host == policy.Server
		return c.Component == proposal.NodesComponent && p.Decisions[c.Host].IsRelease && !startsServer
	}))
	tolerated := policy.Tolerated(p)
	if tolerated == math.MaxInt {
		return nil, nil
	}
	if policy.Rollout.BatchSize != "" { // they were in an earlier batch
		tolerated = st.MaxFailures
	}
	if all := Rejecting(p); len(released) > 0 && len(all) > tolerated {
		rejecting = all
	}
	return policy.Before(p, released, tfhosts.Sorted(blocking)), rejecting
}

// Before returns those of some candidates that are in an earlier wave than one of the hosts.
func (policy Policy) Before(p *proposal.Proposal, hosts, candidates []string) []string {
	for wave, members := range slices.Backward(policy.inWaves(p, hosts)) {
		if len(members) > 0 {
			return slices.Concat(policy.inWaves(p, candidates)[:wave]...)
		}
	}
	return nil
}

// IsBlocked reports whether the stage must not begin, after a number of other failures in this run.
func (st Stage) IsBlocked(failed int) bool {
	byWave := len(st.Blockers) > 0 && len(st.Blockers)+failed > st.MaxFailures
	return byWave || len(st.Rejecting) > 0
}

// Blocked returns why some stages do not begin, and the way past. The first of them is blocked.
func (policy Policy) Blocked(p *proposal.Proposal, stages []Stage) (why string, hint tfhosts.Hint) {
	var causes []string
	var waiting []proposal.Change
	blockers := stages[0].Blockers
	for _, name := range blockers {
		causes = append(causes, name+": "+p.Decisions[name].Blocks)
	}
	for _, st := range stages {
		waiting = append(waiting, proposal.Where(st.Changes, func(c proposal.Change) bool { return !p.IsHeld(c) })...)
	}
	pending := tfhosts.ListHosts(proposal.HostsOf(waiting))
	if rejecting := stages[0].Rejecting; len(rejecting) > 0 {
		why = fmt.Sprintf("not deploying %s, because the release has failed on %s", pending, tfhosts.ListHosts(rejecting))
		hint = tfhosts.Advise("fix or revert the release, and apply; to try the same one again", applyOn(policy.On, "--redeploy", strings.Join(rejecting, ",")))
		hint = hint.Advise("if your change has nothing to do with it", tfhosts.Cmd("apply", "--on", "NODES"))
		return why, hint.Advise("to give it to the other hosts anyway", applyOn(policy.On, tolerateAll))
	}
	why = fmt.Sprintf("not deploying %s, because of an earlier wave (%s)", pending, tfhosts.SomeOf(causes))
	if slices.ContainsFunc(blockers, func(name string) bool { return !p.Decisions[name].Answered }) {
		hint = tfhosts.Advise("to leave out the hosts that do not answer", applyOn(policy.On, "--skip-unreachable"))
	} else {
		hint = tfhosts.Advise("fix or revert the release, and apply; to try the same one again", applyOn(policy.On, "--redeploy", strings.Join(blockers, ",")))
	}
	hint = hint.Advise("to give the release to the other hosts anyway", applyOn(policy.On, "--no-waves"))
	return tfhosts.Printable(why), hint
}

// ErrBlocked returns Blocked as an error with the exit code 6.
func (policy Policy) ErrBlocked(p *proposal.Proposal, stages []Stage) error {
	why, hint := policy.Blocked(p, stages)
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, hint, errors.New(why))
}
