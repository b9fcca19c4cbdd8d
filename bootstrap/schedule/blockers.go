package schedule

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A wave protects the later ones not only in the run in which it fails. The next run may have nothing to do on it, because somebody has rolled it
// back, and must still not pass the release on.

// blockersOf returns Stage.Blockers.
func (policy Policy) blockersOf(p *proposal.Proposal, st Stage) []string {
	var blocking []string
	for name := range p.Decisions {
		if p.Decisions[name].Blocks != "" {
			blocking = append(blocking, name)
		}
	}
	if len(blocking) == 0 {
		return nil
	}
	released := proposal.HostsOf(proposal.Where(st.Changes, func(c proposal.Change) bool {
		startsServer := policy.MovesState && c.Host == policy.Server
		return c.Component == proposal.NodesComponent && p.Decisions[c.Host].IsRelease && !startsServer
	}))
	slices.Sort(blocking)
	return policy.Before(p, released, blocking)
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
	return len(st.Blockers) > 0 && len(st.Blockers)+failed > st.MaxFailures
}

// Blocked returns why some stages do not begin, and the way past. The first of them is blocked.
func Blocked(p *proposal.Proposal, stages []Stage) (why string, hint tfhosts.Hint) {
	var causes []string
	var waiting []proposal.Change
	blockers := stages[0].Blockers
	for _, name := range blockers {
		causes = append(causes, name+": "+p.Decisions[name].Blocks)
	}
	for _, st := range stages {
		waiting = append(waiting, st.Changes...)
	}
	why = fmt.Sprintf("not deploying %s, because of an earlier wave (%s)", proposal.List(proposal.HostsOf(waiting)), proposal.List(causes))
	if slices.ContainsFunc(blockers, func(name string) bool { return !p.Decisions[name].Answered }) {
		hint = tfhosts.Advise("to leave out the hosts that do not answer", tfhosts.Cmd("apply", "--skip-unreachable"))
	} else {
		hint = tfhosts.Advise("fix or revert the release, and apply; to try the same one again", tfhosts.Cmd("apply", "--redeploy", strings.Join(blockers, ",")))
	}
	hint = hint.Advise("to give the release to the other hosts anyway", tfhosts.Cmd("apply", "--no-waves"))
	return tfhosts.Printable(why), hint
}

// ErrBlocked returns Blocked as an error with the exit code 6.
func ErrBlocked(p *proposal.Proposal, stages []Stage) error {
	why, hint := Blocked(p, stages)
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, hint, errors.New(why))
}
