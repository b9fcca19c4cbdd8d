package schedule

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A run may have nothing to do on a node that has failed, or on a node of an earlier wave that is not known to be well. It must still not pass the
// release on.

// Unrecovered returns the sorted nodes that have failed, and that a proposal does not try again.
func Unrecovered(p *proposal.Proposal) []string {
	return slices.DeleteFunc(tfhosts.SortedNames(p.Decisions), func(name string) bool { return !p.Decisions[name].BlocksAll })
}

// blockersOf returns the nodes that keep a stage from beginning. A stage that only brings back what its hosts had is never blocked.
func (policy Policy) blockersOf(p *proposal.Proposal, st Stage) []string {
	var unproven []string
	hasBlockers := false
	for name, d := range p.Decisions {
		hasBlockers = hasBlockers || d.Blocks != ""
		if d.Blocks != "" && !d.BlocksAll {
			unproven = append(unproven, name)
		}
	}
	if !hasBlockers {
		return nil
	}
	atRisk := proposal.HostsOf(proposal.Where(st.Changes, func(c proposal.Change) bool {
		startsServer := policy.MovesState && c.Host == policy.Server
		isRisk := p.Decisions[c.Host].IsRelease || c.Kind == proposal.Reboot
		return c.Component == proposal.NodesComponent && isRisk && !startsServer
	}))
	if failed := Unrecovered(p); len(atRisk) > 0 && len(failed) > policy.Tolerated(p) {
		return failed
	}
	return policy.Before(p, atRisk, tfhosts.Sorted(unproven))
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

// IsBlocked reports whether the stage must not begin.
func (st Stage) IsBlocked() bool { return len(st.Blockers) > 0 }

// Blocked returns why some stages do not begin, and the ways on. The first of them is blocked.
func (policy Policy) Blocked(p *proposal.Proposal, stages []Stage) (why string, hint tfhosts.Hint) {
	var causes []string
	var waiting []proposal.Change
	blockers := stages[0].Blockers
	for _, name := range blockers {
		causes = append(causes, name+": "+p.Decisions[name].Blocks)
	}
	for _, st := range stages {
		waiting = append(waiting, st.Changes...)
	}
	cause := "an earlier wave"
	if p.Decisions[blockers[0]].BlocksAll {
		cause = "an earlier failure"
	}
	why = fmt.Sprintf("not changing %s, because of %s (%s)", tfhosts.ListHosts(proposal.HostsOf(waiting)), cause, tfhosts.SomeOf(causes))
	if answering := slices.DeleteFunc(slices.Clone(blockers), func(name string) bool { return !p.Decisions[name].Answered }); len(answering) > 0 {
		hint = tfhosts.Say("fix or revert the release").Or(RedeployHint(answering...))
	}
	return tfhosts.Printable(why), hint.Or(policy.WayPast(blockers))
}

// WayPast returns the narrowest way on after some nodes have stopped a rollout.
func (policy Policy) WayPast(nodes []string) tfhosts.Hint {
	return tfhosts.LeaveOut("to give the same release to all nodes except "+tfhosts.ListHosts(nodes), nodes, policy.On, policy.IsSavedPlan)
}

// FailedAgain describes those of some nodes that had failed before this run too, and returns the settings with which a job that cannot add a flag
// goes on. Both results may be empty.
func FailedAgain(p *proposal.Proposal, nodes []string, verdicts map[string]tfhosts.Verdict) (since string, settings tfhosts.Hint) {
	var clauses, withUnits, others []string
	for _, name := range nodes {
		failure := p.Decisions[name].Failure
		if failure == nil {
			continue
		}
		when := "an earlier run"
		if !failure.Since.IsZero() {
			when = failure.Since.UTC().Format("2006-01-02 15:04 UTC")
		}
		clauses = append(clauses, name+" has been failing since "+when)
		v := verdicts[name]
		if isUnhealthy := slices.ContainsFunc(v.Health, func(r tfhosts.HealthResult) bool { return !r.OK }); len(v.FailedUnits) > 0 && !isUnhealthy {
			withUnits = append(withUnits, name)
		} else {
			others = append(others, name)
		}
	}
	if len(withUnits) > 0 {
		settings = tfhosts.Say(`if the release is not the cause, let each apply go on: set "on_degraded": "warn" in the runner of ` + tfhosts.ListHosts(withUnits))
	}
	if len(others) > 0 && len(others) <= tfhosts.SmallFleet {
		settings = settings.Or(tfhosts.Advise("to let a CI job go on meanwhile, give it the variable", tfhosts.Command{}.With("TF_HOSTS_ON", "!"+strings.Join(others, ",!"))))
	}
	return tfhosts.SomeOf(clauses), settings
}

// ErrBlocked returns why some stages do not begin, as an error with the exit code 6.
func (policy Policy) ErrBlocked(p *proposal.Proposal, stages []Stage) error {
	why, hint := policy.Blocked(p, stages)
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, hint, errors.New(why))
}
