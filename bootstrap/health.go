package bootstrap

import (
	"cmp"
	"context"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// healthCheck returns the arguments of a wait_for step for --health-check, or nil.
func (req *Request) healthCheck() steps.Values {
	if req.HealthCheck == "" {
		return nil
	}
	kind := "command"
	if strings.HasPrefix(req.HealthCheck, "http://") || strings.HasPrefix(req.HealthCheck, "https://") {
		kind = "url"
	}
	return steps.Values{kind: req.HealthCheck, "timeout": cmp.Or(req.HealthTimeout, 5*time.Minute).String()}
}

// findFailed marks the hosts of steps that go first, so that no healthy host is restarted while they are down.
func (r *run) findFailed(ctx context.Context, p *proposal.Proposal) error {
	if !r.tofu.ServesSteps() {
		return nil
	}
	histories := r.loaded.Steps.History.All()
	changing := map[string]bool{}
	hasDueStep := map[proposal.Part]bool{}
	for _, c := range p.Pending() {
		changing[c.Component] = true
		hasDueStep[c.Part()] = hasDueStep[c.Part()] || !c.Role.RunsHandler
	}
	hasFailed := func(h *fleet.Host) bool {
		return history.ReadSteps(histories[h.Address], r.req.Origin.State).Failure != nil
	}
	for _, h := range p.Hosts.WithSteps() {
		h.FailedBefore = hasFailed(h)
		h.Unhealthy = h.Silent
	}
	checked := map[string]bool{}
	for _, c := range p.Changes {
		h := p.Hosts[c.Host]
		switch {
		case h == nil:
		case c.Kind != proposal.Step:
		case c.Role.RunsHandler && !hasDueStep[c.Part()]: // its steps are done, but a handler is not
			h.FailedBefore = true
		case c.Before == nil || c.After == nil:
		case fleet.IsWait(c.Change) && c.Before["satisfied"] == false, startsService(c) && hasFailed(h):
			h.Unhealthy = true
			if hasFailed(h) || showsReadiness(c) {
				h.Down = append(h.Down, c.Component)
			}
		case fleet.IsOfType(c.Change, "service") && c.Before["state"] != c.After["state"]:
			h.FailedBefore = true
		case changing[c.Component] && !h.Silent && len(c.Awaits) == 0:
			checked[h.Endpoint] = true
		}
	}
	if r.req.HealthCheck == "" || len(checked) == 0 {
		return nil
	}
	r.env.Events.Step("health", "checking the health of the hosts")
	failures := r.loaded.Steps.Verifier.CheckOnce(ctx, checked, r.req.healthCheck())
	for _, h := range p.Hosts.WithSteps() {
		if failures[h.Endpoint].Message != "" {
			h.Unhealthy = true
			if hasFailed(h) { // otherwise, the check may only be one that the old version lacks
				h.Down = tfhosts.SortedNames(p.Circuits)
			}
		}
	}
	return tfhosts.Interrupted(ctx, "while checking the hosts; nothing was changed")
}

// showsReadiness reports whether a wait is the check of its circuit. One that comes earlier, or that the release replaces, may be about something else.
func showsReadiness(c proposal.Change) bool {
	wanted := fleet.NewStep(c.Change)
	stored := provider.NewStep{Type: wanted.Type, Attributes: c.Before}
	return c.Role.EndsCircuit && provider.ConditionOf(stored) == provider.ConditionOf(wanted)
}

// startsService reports whether a change starts a service that does not run.
func startsService(c proposal.Change) bool {
	return fleet.IsOfType(c.Change, "service") && c.After["state"] == "started" && c.Before["state"] != "started"
}
