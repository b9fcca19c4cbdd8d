package schedule

import (
	"cmp"
	"slices"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Progress follows the stages of one proposal: what was applied, what has failed, and what can still run.
type Progress struct {
	// Applied has the addresses of the changes that were made.
	Applied map[string]bool

	proposal *proposal.Proposal
	policy   Policy
	parts    map[proposal.Part][]proposal.Change // those of the proposal that are pending
	// failed has the parts that cannot finish, and reasons why hosts of circuits have failed.
	failed  map[proposal.Part]bool
	reasons map[string]tfhosts.Verdict
	turns   map[string]turn // by host
}

// turn is when the first stage of a host began, and its last one ended. verified is set if that stage has come to its end.
type turn struct {
	started, ended time.Time
	verified       bool
}

// NewProgress returns the progress of a proposal before its first stage.
func NewProgress(p *proposal.Proposal, policy Policy) *Progress {
	g := &Progress{
		Applied: map[string]bool{}, proposal: p, policy: policy, parts: map[proposal.Part][]proposal.Change{},
		failed: map[proposal.Part]bool{}, reasons: map[string]tfhosts.Verdict{}, turns: map[string]turn{},
	}
	for _, c := range p.Pending() {
		g.parts[c.Part()] = append(g.parts[c.Part()], c)
	}
	return g
}

// Open returns those of some changes that were not applied.
func (g *Progress) Open(changes []proposal.Change) []proposal.Change {
	return proposal.Where(changes, func(c proposal.Change) bool { return !g.Applied[c.Address] })
}

// Fail records that a part cannot finish.
func (g *Progress) Fail(part proposal.Part) { g.failed[part] = true }

// HasFailed reports whether a part cannot finish.
func (g *Progress) HasFailed(part proposal.Part) bool { return g.failed[part] }

// FailedParts returns the number of parts that have failed.
func (g *Progress) FailedParts() int { return len(g.failed) }

// Blame records why a host of a circuit has failed, unless it has a reason already.
func (g *Progress) Blame(host string, v tfhosts.Verdict) {
	if _, known := g.reasons[host]; !known {
		g.reasons[host] = v
	}
}

// FailHost records that the login or the health check of a host has failed after a stage. A lockout explains a failed step, so it
// replaces that reason.
func (g *Progress) FailHost(st Stage, host string, v tfhosts.Verdict) {
	if v.Status != tfhosts.Degraded {
		delete(g.reasons, host)
	}
	g.Blame(host, v)
	for _, c := range st.Changes {
		if c.Host == host && hasSteps(c) {
			g.Fail(c.Part())
		}
	}
}

// Blamed returns the sorted hosts of circuits that have failed.
func (g *Progress) Blamed() []string { return tfhosts.SortedNames(g.reasons) }

// HasBegun reports whether a stage of a host has ended.
func (g *Progress) HasBegun(host string) bool { return !g.turns[host].started.IsZero() }

// EndTurn records the times of a stage. verified is set if its hosts were checked.
func (g *Progress) EndTurn(st Stage, started, ended time.Time, verified bool) {
	for _, host := range st.Hosts {
		g.turns[host] = turn{started: cmp.Or(g.turns[host].started, started), ended: ended, verified: verified}
	}
}

// IsIndependent reports whether a host of a circuit finishes although others fail.
func (g *Progress) IsIndependent(part proposal.Part) bool {
	return part.HasSteps() && g.policy.settingsOf(g.proposal, part.Component).Strategy == tfhosts.PerHost
}

// Ready returns those of some changes that were not applied, and do not wait for a part that cannot finish. After a failure, it needs
// the Dependencies of the proposal.
func (g *Progress) Ready(changes []proposal.Change) []proposal.Change {
	stuck := map[proposal.Part]bool{}
	open := map[proposal.Part][]proposal.Change{}
	var queue []proposal.Part
	for part := range g.failed {
		stuck[part] = true
		queue = append(queue, part)
	}
	for part, all := range g.parts {
		if left := g.Open(all); len(queue) > 0 && len(left) > 0 {
			open[part] = left
		}
	}
	for ; len(queue) > 0; queue = queue[1:] {
		for part := range open {
			if !stuck[part] && g.waitsFor(part, queue[0], open) {
				stuck[part] = true
				queue = append(queue, part)
			}
		}
	}
	return proposal.Where(g.Open(changes), func(c proposal.Change) bool { return !stuck[c.Part()] })
}

// waitsFor reports whether p must not run while q cannot finish. As in Conn3x, a dependency that the user wrote covers all hosts, and
// so does a step with run_once. With flags, dependencies among the same hosts count host by host: modules use them to order their steps.
func (g *Progress) waitsFor(p, q proposal.Part, open map[proposal.Part][]proposal.Change) bool {
	byFlags := g.policy.Rollout.Strategy == tfhosts.PerHost || g.policy.Rollout.BatchSize != ""
	runsOnce := slices.ContainsFunc(open[q], func(c proposal.Change) bool { return c.Role.RunsOnce })
	if p.Component != q.Component {
		isHostByHost := byFlags && g.proposal.SameHosts(p.Component, q.Component) && !runsOnce
		return g.proposal.Dependencies[p.Component][q.Component] && (p.Host == q.Host || !isHostByHost)
	}
	if !p.HasSteps() {
		return false
	}
	if !g.IsIndependent(p) || runsOnce {
		return true
	}
	awaited := 0
	for _, c := range open[p] {
		if c.Role.RunsOnce {
			awaited = max(awaited, c.Role.Position-1)
		} else if !byFlags {
			awaited = max(awaited, c.Role.AwaitsAll)
		}
	}
	return slices.ContainsFunc(open[q], func(c proposal.Change) bool { return c.Role.Position > 0 && c.Role.Position <= awaited })
}

// FailedHosts returns how many hosts have failed so far.
func (g *Progress) FailedHosts() int {
	hosts := map[string]bool{}
	for name := range g.reasons {
		hosts[name] = true
	}
	for part := range g.failed {
		if part.Component == proposal.NodesComponent {
			hosts[part.Host] = true
		}
	}
	return len(hosts)
}

// ResourceFailed reports whether a resource has failed that belongs to no host.
func (g *Progress) ResourceFailed() bool {
	for part := range g.failed {
		if part.Host == "" {
			return true
		}
	}
	return false
}

// NoteVerdicts records the nodes of a stage that have not succeeded.
func (g *Progress) NoteVerdicts(st Stage, verdicts map[string]tfhosts.Verdict) {
	for _, c := range st.Changes {
		if v, hasVerdict := verdicts[c.Host]; c.Component == proposal.NodesComponent && hasVerdict && v.IsError() {
			g.Fail(c.Part())
		}
	}
}

// StoppingNodes returns the sorted nodes because of which the later stages must not begin: those that have failed, if they are more than the user
// accepts, or else those without their change if another wave follows. failed are the nodes that have failed in this run.
func (g *Progress) StoppingNodes(st Stage, later []Stage, failed []string) (names []string) {
	if len(failed) > g.policy.Tolerated(g.proposal) {
		return failed
	}
	if len(later) == 0 || later[0].Wave <= st.Wave {
		return nil
	}
	for part := range g.failed {
		if part.Component == proposal.NodesComponent && !slices.Contains(failed, part.Host) && !g.proposal.Decisions[part.Host].Off {
			names = append(names, part.Host)
		}
	}
	return tfhosts.Sorted(names)
}

// StopsAfter reports whether the later stages must not begin. A new series needs all hosts of the earlier ones.
func (g *Progress) StopsAfter(st Stage, later []Stage, failed []string) bool {
	hasTooManyHosts := len(g.reasons) > 0 && len(tfhosts.Sorted(append(g.Blamed(), failed...))) > st.MaxFailures
	lacksSeries := len(later) > 0 && later[0].Series != st.Series && g.FailedHosts() > 0
	return g.ResourceFailed() || hasTooManyHosts || lacksSeries || len(g.StoppingNodes(st, later, failed)) > 0
}

// InLockstep reports whether the first step that fails has ended the whole apply, as under plain OpenTofu.
func (g *Progress) InLockstep(stages []Stage) bool {
	for part := range g.failed {
		if g.IsIndependent(part) {
			return false
		}
	}
	return !slices.ContainsFunc(stages, func(st Stage) bool { return st.ChecksHealth })
}

// Judge returns the verdict of each host of a circuit that was to change. settled are the other hosts that answer.
func (g *Progress) Judge() (verdicts map[string]tfhosts.Verdict, settled []string) {
	counts := map[string]*tfhosts.StepCount{}
	stays := map[string]bool{}
	for _, c := range proposal.Where(g.proposal.Changes, hasSteps) {
		if counts[c.Host] == nil {
			counts[c.Host] = &tfhosts.StepCount{}
		}
		stays[c.Host] = stays[c.Host] || c.After != nil
		if c.Action != "" && c.After["skipped"] != true {
			counts[c.Host].Add(c.Role.RunsHandler, g.Applied[c.Address])
		}
	}
	verdicts = map[string]tfhosts.Verdict{}
	for host, v := range g.reasons {
		verdicts[host] = v
	}
	for _, host := range tfhosts.SortedNames(counts) {
		count := counts[host]
		planned := count.Steps + count.Handlers
		done := count.StepsDone + count.HandlersDone
		v, failed := verdicts[host]
		switch hasLeft := done == planned && !stays[host]; {
		case failed:
		case planned == 0, hasLeft:
			if !g.proposal.Hosts[host].Silent {
				settled = append(settled, host)
			}
			continue
		case done == planned && g.turns[host].verified:
			v.Status = tfhosts.Deployed
		case done > 0:
			v.Status = tfhosts.Incomplete
		default:
			v.Status = tfhosts.NotStarted
		}
		v.Steps = count
		v.Started = g.turns[host].started
		v.Ended = g.turns[host].ended
		verdicts[host] = v
	}
	return verdicts, settled
}
