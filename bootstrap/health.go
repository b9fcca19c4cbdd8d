package bootstrap

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// healthCheck returns the arguments of a wait_for step for --health-check, or nil.
func (c *Config) healthCheck() steps.Values {
	if c.HealthCheck == "" {
		return nil
	}
	kind := "command"
	if strings.HasPrefix(c.HealthCheck, "http://") || strings.HasPrefix(c.HealthCheck, "https://") {
		kind = "url"
	}
	return steps.Values{kind: c.HealthCheck, "timeout": cmp.Or(c.HealthTimeout, 5*time.Minute).String()}
}

// isOfType reports whether an instance is a step of a type, such as "file".
func isOfType(c tofu.Change, name string) bool {
	return strings.HasPrefix(c.Resource, steps.ResourcePrefix+name+".")
}

func isWait(c tofu.Change) bool { return isOfType(c, "wait_for") && c.After != nil }

func runsHandler(c proposal.Change) bool { return c.Role.RunsHandler }

// findFailed marks the hosts that go first, so that no healthy host is restarted while they are down. The plan and the hosts show
// most of them, also on a machine that has never seen a verdict.
func (s *survey) findFailed(ctx context.Context, p *proposal.Proposal) error {
	record, err := workdir.ReadRecord(s.dir.Path)
	if err != nil { // finish warns about a damaged one
		record = &workdir.Record{}
	}
	changing, hasDueStep := map[string]bool{}, map[proposal.Part]bool{}
	for _, c := range p.Pending() {
		changing[c.Unit], hasDueStep[c.Part()] = true, hasDueStep[c.Part()] || !c.Role.RunsHandler
	}
	for name, h := range p.Hosts {
		last, hasSteps := record.Hosts[name]
		stepsFailed := hasSteps && last.Failed() && last.Status != tfhosts.Incomplete // another host has stopped it
		_, isRecorded := record.Nodes[name]
		h.FailedBefore, h.Unhealthy = stepsFailed || isRecorded && record.Nodes[name].Failed(), h.Silent
	}
	checked := map[string]bool{}
	for _, c := range p.Changes {
		h := p.Hosts[c.Host]
		switch {
		case h == nil:
		case c.Kind == proposal.System:
			h.FailedBefore = h.FailedBefore || c.Reason == "tainted"
		case c.Kind != proposal.Step:
		case c.Role.RunsHandler && !hasDueStep[c.Part()]: // its steps are done, but a handler is not
			h.FailedBefore = true
		case c.Before == nil || c.After == nil:
		case isWait(c.Change) && c.Before["satisfied"] == false:
			h.Unhealthy = true
		case isOfType(c.Change, "service") && c.Before["state"] != c.After["state"]:
			h.FailedBefore = true
		case changing[c.Unit] && !h.Silent && len(c.Awaits) == 0:
			checked[h.Machine] = true
		}
	}
	if s.HealthCheck == "" || len(checked) == 0 {
		return nil
	}
	s.Events.Step("health", "checking the health of the hosts")
	failures := s.Steps.Verifier.CheckOnce(ctx, checked, s.healthCheck())
	for _, h := range p.Hosts.WithSteps() {
		h.Unhealthy = h.Unhealthy || failures[h.Machine].Sentence != ""
	}
	return tfhosts.Interrupted(ctx, "while checking the hosts; nothing was changed")
}

// stageOfSteps returns what is different for the provider in a stage:
//
//   - The waits at the end of a circuit move behind its handlers: in batches, and if they were met before but are not now.
//     Otherwise, a version that never gets ready would also keep its successor from being started.
//   - Independent hosts do not wait for one that has not answered, unless the plan may start it.
//   - A stage that changes all its hosts at once does not wait for a service that a later stage is going to repair.
func (o *rollout) stageOfSteps(st schedule.Stage) provider.Stage {
	config, open := provider.Stage{GiveUp: map[string]bool{}}, o.progress.Open(st.Changes)
	changesOthers := slices.ContainsFunc(o.approved.Pending(), func(c proposal.Change) bool { return !c.Part().HasSteps() })
	inStage, hasHandler := map[proposal.Part]bool{}, map[proposal.Part]bool{}
	for _, c := range st.Changes {
		inStage[c.Part()] = true
		if o.progress.IsIndependent(c.Part()) && o.approved.Hosts[c.Host].Silent && !changesOthers {
			config.GiveUp[o.approved.Hosts[c.Host].Machine] = true
		}
	}
	for _, c := range proposal.Where(open, runsHandler) {
		hasHandler[c.Part()] = true
	}
	for _, c := range open {
		if c.Role.EndsCircuit && hasHandler[c.Part()] && (st.ChecksHealth || c.Before["satisfied"] == false) {
			config.Postponed = append(config.Postponed, c.After)
		}
	}
	isOnly := !slices.ContainsFunc(o.stages, func(other schedule.Stage) bool { return other.Series == st.Series && other.Title != st.Title })
	for _, c := range o.progress.Open(o.approved.Pending()) {
		if isOnly && isWait(c.Change) && !inStage[c.Part()] {
			config.Later = append(config.Later, c.After)
		}
	}
	return config
}

// verify ends the graph of a stage, whose applies have returned failure. It confirms the logins, and checks the hosts that are complete.
func (o *rollout) verify(ctx context.Context, st schedule.Stage, started time.Time, failure error) error {
	p := o.approved
	if len(p.Circuits) == 0 {
		o.confirmSteps(ctx, failure == nil && o.failure == nil)
		return failure
	}
	unfinished := map[string]bool{} // by machine
	for _, c := range st.Changes {
		if c.Part().HasSteps() && (o.progress.HasFailed(c.Part()) || !o.progress.Applied[c.Address]) {
			unfinished[p.Hosts[c.Host].Machine] = true
		}
	}
	changing := proposal.HostsOf(st.Changes)
	for _, name := range st.Hosts {
		if h := p.Hosts[name]; h != nil && h.Silent && !slices.Contains(changing, name) && !o.progress.HasBegun(name) {
			o.progress.Blame(name, noAnswer())
		}
	}
	o.progress.EndTurn(st, started, time.Now(), false)
	isComplete := func(machine string) bool { return failure == nil && !unfinished[machine] && !unfinished[""] }
	for _, v := range o.Steps.Conns.Confirm(ctx, isComplete) {
		o.failHost(st, func(h *fleet.Host) bool { return h.Address == v.Node }, v)
	}
	if failure != nil {
		return failure
	}

	checks := provider.Checks{Except: unfinished, Waits: map[string]bool{}, Extra: o.healthCheck()}
	restarted, blamed := proposal.HostsOf(proposal.Where(p.Changes, runsHandler)), o.progress.Blamed()
	for _, name := range st.Hosts {
		h := p.Hosts[name]
		if h == nil || len(h.Steps) == 0 {
			continue
		}
		if st.ChecksHealth || slices.Contains(restarted, name) && slices.ContainsFunc(h.Steps, isWait) {
			checks.Waits[h.Machine] = true
		}
		if slices.Contains(blamed, name) {
			checks.Except[h.Machine] = true
		}
	}
	if len(checks.Waits) > 0 {
		if err := o.Fault.At("hosts.health"); err != nil {
			return err
		}
		o.Events.Step("health", "checking the health of the hosts")
	}
	failures := o.Steps.Verifier.Verify(ctx, checks)
	if err := tfhosts.Interrupted(ctx, "while checking the hosts"); err != nil && len(failures) > 0 {
		return err
	}
	for machine, v := range failures {
		o.failHost(st, func(h *fleet.Host) bool { return h.Machine == machine }, v)
	}
	o.progress.EndTurn(st, started, time.Now(), true)
	return nil
}

// failHost gives a verdict to the hosts of a stage for which is returns true. A host whose address was not known keeps the name in v.
func (o *rollout) failHost(st schedule.Stage, is func(*fleet.Host) bool, v tfhosts.Verdict) {
	found := false
	for _, h := range o.approved.Hosts.WithSteps() {
		if !is(h) || !slices.Contains(st.Hosts, h.Name) {
			continue
		}
		found = true
		o.progress.FailHost(st, h.Name, v)
	}
	if !found {
		o.progress.Blame(v.Node, v)
	}
}

// findOutdated counts the steps as due whose arguments have changed since their stage, because they read a host of a later one.
func (o *rollout) findOutdated(ctx context.Context) error {
	readsResult := func(c proposal.Change) bool { // the triggers of a handler are on its own host
		return c.Part().HasSteps() && !c.Role.RunsHandler && hasArgument(c.Change, func(name string) bool { return c.Unknown[name] != nil })
	}
	if len(o.approved.Hosts.WithSteps()) < 2 || !slices.ContainsFunc(o.approved.Changes, readsResult) {
		return nil
	}
	now, err := o.list(ctx, o.approved.ScopeAfter(o.progress.Applied))
	if err != nil {
		return err
	}
	for _, c := range now.Changes {
		differs := func(name string) bool { // an unknown value can change in every plan
			return c.Unknown[name] == nil && !reflect.DeepEqual(c.Before[name], c.After[name])
		}
		if c.Part().HasSteps() && o.progress.Applied[c.Address] && c.Before != nil && hasArgument(c.Change, differs) {
			delete(o.progress.Applied, c.Address)
			o.progress.Blame(c.Host, tfhosts.Verdict{Status: tfhosts.Incomplete, Sentence: c.Address + " uses a result that a later batch or wave has changed"})
		}
	}
	return nil
}

// hasArgument reports whether a step that stays has an argument for which is returns true.
func hasArgument(c tofu.Change, is func(name string) bool) bool {
	name, _, _ := strings.Cut(strings.TrimPrefix(c.Resource, steps.ResourcePrefix), ".")
	kind, err := steps.Lookup(name)
	return err == nil && c.After != nil && slices.ContainsFunc(kind.Attributes, func(a steps.Attribute) bool { return !a.Computed && is(a.Name) })
}
