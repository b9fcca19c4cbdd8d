package rollout

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// stageOfSteps returns what is different for the provider in a stage:
//
//   - The waits at the end of a circuit move behind its handlers: in batches, and if they existed before. Otherwise, they would wait
//     for the old version. A new wait stays in its place, because the first run of a handler may need it.
//   - Independent hosts do not wait for one that has not answered, unless the plan may start it.
//   - A stage that changes all its hosts at once does not check a circuit that a later stage is going to repair.
func (o *Rollout) stageOfSteps(st schedule.Stage) provider.Stage {
	config := provider.Stage{GiveUp: map[string]bool{}, Postponed: map[string]bool{}, Later: map[string]bool{}}
	open := o.Progress.Open(st.Changes)
	changesOthers := slices.ContainsFunc(o.approved.Pending(), func(c proposal.Change) bool { return !c.Part().HasSteps() })
	inStage := map[proposal.Part]bool{}
	hasHandler := map[proposal.Part]bool{}
	for _, c := range st.Changes {
		inStage[c.Part()] = true
		if o.Progress.IsIndependent(c.Part()) && o.approved.Hosts[c.Host].Silent && !changesOthers {
			config.GiveUp[o.approved.Hosts[c.Host].Endpoint] = true
		}
	}
	for _, c := range proposal.Where(open, proposal.Change.RunsHandler) {
		hasHandler[c.Part()] = true
	}
	existed := map[[2]string]bool{} // by step and host, because the items of a for_each can change with a release
	for _, c := range o.approved.Changes {
		if c.Before != nil && (c.Action != "replace" || c.Before["satisfied"] == false) { // a new machine replaces it
			existed[[2]string{c.ResourceAddress(), c.Host}] = true
		}
	}
	for _, c := range open {
		mayMove := st.ChecksHealth || existed[[2]string{c.ResourceAddress(), c.Host}]
		if c.Role.EndsCircuit && hasHandler[c.Part()] && mayMove {
			config.Postponed[conditionOf(c)] = true
		}
	}
	isOnly := !slices.ContainsFunc(o.stages, func(other schedule.Stage) bool {
		return other.Series == st.Series && other.Title != st.Title && !other.IsAhead
	})
	changesLater := map[proposal.Part]bool{}
	for _, c := range o.Progress.Open(o.approved.Pending()) {
		changesLater[c.Part()] = isOnly && !inStage[c.Part()]
	}
	for _, c := range o.approved.Changes {
		if changesLater[c.Part()] {
			config.Later[conditionOf(c)] = true
		}
	}
	return config
}

func conditionOf(c proposal.Change) string { return provider.ConditionOf(fleet.NewStep(c.Change)) }

// nameOf returns the name of a step or a handler in messages.
func (o *Rollout) nameOf(c proposal.Change) string {
	_, name, _ := strings.Cut(c.Resource, "__")
	switch circuit := o.approved.Circuits[c.Component].Name; {
	case c.Role.RunsHandler:
		return fmt.Sprintf("handler %q of circuit %s", name, circuit)
	case c.Role.Position > 0:
		return fmt.Sprintf("step %q of circuit %s", name, circuit)
	}
	return c.Address
}

// commandOfHandler returns the command with which a person does what a handler would do.
func commandOfHandler(h proposal.Change) tfhosts.Command {
	action, _ := h.After["action"].(string)
	unit, _ := h.After["name"].(string)
	if unit == "" || h.Secret["name"] == true {
		unit = "UNIT"
	}
	words := []string{cmp.Or(action, "restart"), unit}
	switch action {
	case "daemon-reload":
		words = words[:1]
	case "reload", "try-reload":
		words[0] += "-or-restart"
	}
	return tfhosts.Cmd("exec", append([]string{"--sudo", "--on", h.Host, "--", "systemctl"}, words...)...)
}

// verify ends the graph of a stage, whose applies have returned failure. It confirms the logins, and checks the hosts that are complete.
func (o *Rollout) verify(ctx context.Context, st schedule.Stage, started time.Time, failure error) error {
	p := o.approved
	if len(p.Circuits) == 0 {
		o.ConfirmSteps(ctx, failure == nil && o.failure == nil)
		return failure
	}
	unfinished := map[string]bool{} // by endpoint
	for _, c := range st.Changes {
		if c.Part().HasSteps() && (o.Progress.HasFailed(c.Part()) || !o.Progress.Applied[c.Address]) {
			unfinished[p.Hosts[c.Host].Endpoint] = true
		}
	}
	changing := proposal.HostsOf(st.Changes)
	for _, name := range st.Hosts {
		isOnlyChecked := !slices.Contains(changing, name) && !o.Progress.HasBegun(name)
		if h := p.Hosts[name]; h != nil && h.Silent && isOnlyChecked {
			o.Progress.Blame(name, noAnswer())
		}
	}
	o.Progress.EndTurn(st, started, time.Now(), false)
	isComplete := func(endpoint string) bool { return failure == nil && !unfinished[endpoint] && !unfinished[""] }
	for _, v := range o.cfg.Steps.Conns.Confirm(ctx, isComplete) {
		o.failHost(st, func(h *fleet.Host) bool { return h.Address == v.Node }, v)
	}
	if failure != nil {
		return failure
	}

	checks := provider.Checks{Except: unfinished, Waits: map[string]bool{}, Extra: o.cfg.HealthCheck, Names: map[string]string{}}
	for _, c := range p.Changes {
		if fleet.IsOfType(c.Change, "command") && slices.Contains(st.Hosts, c.Host) {
			checks.Names[conditionOf(c)] = o.nameOf(c)
		}
	}
	restarted := proposal.HostsOf(proposal.Where(p.Changes, proposal.Change.RunsHandler))
	blamed := o.Progress.Blamed()
	for _, name := range st.Hosts {
		h := p.Hosts[name]
		if h == nil || len(h.Steps) == 0 {
			continue
		}
		if st.ChecksHealth || slices.Contains(restarted, name) && slices.ContainsFunc(h.Steps, fleet.IsWait) {
			checks.Waits[h.Endpoint] = true
		}
		if slices.Contains(blamed, name) {
			checks.Except[h.Endpoint] = true
		}
	}
	if len(checks.Waits) > 0 {
		if err := o.cfg.Fault.At("hosts.health"); err != nil {
			return err
		}
		o.cfg.Events.Step("health", "checking the health of the hosts")
	}
	failures := o.cfg.Steps.Verifier.Verify(ctx, checks)
	if err := tfhosts.Interrupted(ctx, "while checking the hosts"); err != nil && len(failures) > 0 {
		return err
	}
	for endpoint, v := range failures {
		o.failHost(st, func(h *fleet.Host) bool { return h.Endpoint == endpoint }, v)
	}
	o.Progress.EndTurn(st, started, time.Now(), true)
	return nil
}

// failHost gives a verdict to the hosts of a stage for which is returns true. A host whose address was not known keeps the name in v.
func (o *Rollout) failHost(st schedule.Stage, is func(*fleet.Host) bool, v tfhosts.Verdict) {
	found := false
	for _, h := range o.approved.Hosts.WithSteps() {
		if !is(h) || !slices.Contains(st.Hosts, h.Name) {
			continue
		}
		found = true
		o.Progress.FailHost(st, h.Name, v)
	}
	if !found {
		o.Progress.Blame(v.Node, v)
	}
}

// findOutdated counts the steps as due whose arguments have changed since their stage, because they read a host of a later one.
func (o *Rollout) findOutdated(ctx context.Context) error {
	readsResult := func(c proposal.Change) bool { // the triggers of a handler are on its own host
		return c.Part().HasSteps() && !c.Role.RunsHandler && hasArgument(c.Change, func(name string) bool { return c.Unknown[name] != nil })
	}
	if len(o.approved.Hosts.WithSteps()) < 2 || !slices.ContainsFunc(o.approved.Changes, readsResult) {
		return nil
	}
	now, err := o.session.List(ctx, o.approved.ScopeAfter(o.Progress.Applied))
	if err != nil {
		return err
	}
	for _, c := range now.Changes {
		differs := func(name string) bool { // an unknown value can change in every plan
			return c.Unknown[name] == nil && !reflect.DeepEqual(c.Before[name], c.After[name])
		}
		if c.Part().HasSteps() && o.Progress.Applied[c.Address] && c.Before != nil && hasArgument(c.Change, differs) {
			delete(o.Progress.Applied, c.Address)
			o.Progress.Blame(c.Host, tfhosts.Verdict{Status: tfhosts.Incomplete, Message: c.Address + " uses a result that a later batch or wave has changed"})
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

// ConfirmSteps logs in again on the hosts that steps have changed, which confirms their trials. complete is set if the
// apply has succeeded.
func (o *Rollout) ConfirmSteps(ctx context.Context, complete bool) {
	if o.cfg.Steps == nil {
		return
	}
	for _, v := range o.cfg.Steps.Conns.Confirm(ctx, func(string) bool { return complete }) {
		o.addHostVerdict(v.Node, v)
	}
}
