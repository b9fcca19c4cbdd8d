package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// hasSteps reports whether a part belongs to a host of a circuit.
func (p *part) hasSteps() bool { return p.host != "" && p.unit != nodesUnit }

// stepOf returns the position of an instance in its circuit, or -1 for a handler and a removed step.
func (p *part) stepOf(c tofu.Change) int {
	if p.circuit == nil || c.After == nil {
		return -1
	}
	return slices.IndexFunc(p.circuit.Steps, func(s *circuit.Step) bool { return p.circuit.Address(s) == c.Resource })
}

// isHandler reports whether an instance is a handler that runs, if it changes.
func (p *part) isHandler(c tofu.Change) bool {
	return p.circuit != nil && (c.Action == "create" || c.Action == "replace") &&
		slices.ContainsFunc(p.circuit.Handlers, func(h *circuit.Handler) bool { return p.circuit.HandlerAddress(h) == c.Resource })
}

// pending returns the changes of a part that were not applied yet.
func (r *rollout) pending(p *part) []tofu.Change {
	return slices.DeleteFunc(slices.Clone(p.instances), func(c tofu.Change) bool { return c.Action == "" && !c.Imported || r.s.applied[c.Address] })
}

// runsOnce reports whether a part still has to run a step with run_once.
func (r *rollout) runsOnce(p *part) bool {
	return slices.ContainsFunc(r.pending(p), func(c tofu.Change) bool { return p.stepOf(c) >= 0 && p.circuit.Steps[p.stepOf(c)].RunOnce })
}

func (r *rollout) isIndependent(p *part) bool {
	return p.hasSteps() && r.settingsOf(p).Strategy == tfhosts.PerHost
}

// ready returns those of some parts that still have changes, have not failed, and do not wait for a part that cannot finish.
func (r *rollout) ready(ctx context.Context, parts []*part) ([]*part, error) {
	stuck, queue := map[*part]bool{}, []*part{}
	for p := range r.failed {
		stuck[p], queue = true, append(queue, p)
	}
	isDone := func(p *part) bool { return p.unit != nodesUnit && len(r.pending(p)) == 0 }
	if len(queue) > 0 {
		if err := r.readGraph(ctx); err != nil {
			return nil, err
		}
	}
	for open := slices.DeleteFunc(slices.Clone(r.parts), isDone); len(queue) > 0; queue = queue[1:] {
		for _, p := range open {
			if !stuck[p] && r.waitsFor(p, queue[0]) {
				stuck[p], queue = true, append(queue, p)
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(parts), func(p *part) bool { return stuck[p] || isDone(p) }), nil
}

// waitsFor reports whether p must not run while q cannot finish. As in Conn3x, a dependency that the user wrote covers all hosts, and
// so does a step with run_once. With flags, dependencies among the same hosts count host by host: modules use them to order their steps.
func (r *rollout) waitsFor(p, q *part) bool {
	byFlags := r.s.Rollout.Strategy == tfhosts.PerHost || r.s.Rollout.BatchSize != ""
	switch {
	case p.unit != q.unit:
		return r.needs[p.unit][q.unit] && (p.host == q.host || !byFlags || !r.sameHosts(p.unit, q.unit) || r.runsOnce(q))
	case !p.hasSteps():
		return false
	case !r.isIndependent(p) || r.runsOnce(q):
		return true
	}
	return slices.ContainsFunc(r.pending(p), func(c tofu.Change) bool {
		awaited := 0
		if i := p.stepOf(c); i >= 0 && p.circuit.Steps[i].RunOnce {
			awaited = i
		} else if i >= 0 && !byFlags {
			awaited = p.circuit.AwaitsEverywhere(i)
		}
		return awaited > 0 && slices.ContainsFunc(r.pending(q), func(d tofu.Change) bool { return q.stepOf(d) >= 0 && q.stepOf(d) < awaited })
	})
}

// apply applies a plan for some parts. If OpenTofu fails only because of parts, it records them and returns nil.
func (r *rollout) apply(ctx context.Context, plan string, parts []*part, planned *tofu.Planned) error {
	s := r.s
	progress, err := s.applyFile(ctx, plan, s.orderSerialSteps(planned))
	if err == nil {
		r.noteDone(parts, planned)
		return nil
	}
	for _, c := range planned.Others {
		if action, ok := progress.Done[c.Address]; ok && !progress.Failed[c.Address] && (action != "delete" || c.Action == "delete") {
			s.applied[c.Address] = true
		}
	}
	exit, ofTofu := errors.AsType[*tofu.ExitError](err)
	known, dead := len(r.failed), s.unreachable()
	for _, p := range r.parts {
		if p.unit == nodesUnit && progress.Failed[tfhosts.NodeAddress(p.host)] {
			r.failed[p] = true
		}
		i := slices.IndexFunc(p.instances, func(c tofu.Change) bool { return progress.Failed[c.Address] })
		if i < 0 {
			continue
		}
		if r.failed[p] = true; p.hasSteps() && ctx.Err() != nil {
			r.noteFailure(p.host, tfhosts.Verdict{Status: tfhosts.Incomplete})
		} else if p.hasSteps() {
			r.noteFailure(p.host, stepFailure(p, p.instances[i], dead[r.set.hosts[p.host].address]))
		}
	}
	if !ofTofu || err.Error() != exit.Error() || len(r.failed) == known {
		return err
	}
	r.failure = cmp.Or(r.failure, err)
	return nil
}

// unreachable returns the addresses of the hosts of circuits that have not answered in the last plan or apply.
func (s *session) unreachable() map[string]bool {
	all := map[string]bool{}
	if s.tofu.ServesSteps() {
		for _, address := range s.Steps.Unreachable() {
			all[address] = true
		}
	}
	return all
}

// noteDone records that a plan for some parts was applied. It can contain resources that these depend on.
func (r *rollout) noteDone(parts []*part, planned *tofu.Planned) {
	all := slices.Clone(planned.Others)
	for _, p := range parts {
		all = append(all, p.instances...)
	}
	for _, c := range all {
		if c.Action != "" || c.Imported {
			r.s.applied[c.Address] = true
		}
	}
}

func noAnswer() tfhosts.Verdict {
	return tfhosts.Verdict{Status: tfhosts.Unreachable, Sentence: "the host does not answer"}
}

// stepFailure returns the verdict of a host on which an instance has failed. OpenTofu has printed the error.
func stepFailure(p *part, c tofu.Change, isDead bool) tfhosts.Verdict {
	if isDead {
		return noAnswer()
	}
	what := c.Address
	if _, name, _ := strings.Cut(c.Resource, "__"); p.isHandler(c) {
		what = fmt.Sprintf("handler %q of circuit %s", name, p.circuit.Name)
	} else if p.stepOf(c) >= 0 {
		what = fmt.Sprintf("step %q of circuit %s", name, p.circuit.Name)
	}
	return tfhosts.Verdict{Status: tfhosts.StepFailed, Sentence: what + "; its error is above"}
}

// noteFailure records why a host has failed, unless it has a reason already.
func (r *rollout) noteFailure(host string, v tfhosts.Verdict) {
	if _, known := r.reasons[host]; !known {
		r.reasons[host] = v
	}
}

// trailingWaits returns the wait_for steps at the end of a circuit, if a handler is going to run after them.
func (r *rollout) trailingWaits(p *part) (waits []tofu.Change) {
	if !slices.ContainsFunc(r.pending(p), p.isHandler) {
		return nil
	}
	for _, c := range r.pending(p) {
		if i := p.stepOf(c); i >= 0 && !slices.ContainsFunc(p.circuit.Steps[i:], func(s *circuit.Step) bool { return s.Module.Name != "wait_for" }) {
			waits = append(waits, c)
		}
	}
	return waits
}

// has reports whether the host has an instance for which is returns true.
func (h *circuitHost) has(is func(*part, tofu.Change) bool) bool {
	return slices.ContainsFunc(h.parts, func(p *part) bool {
		return slices.ContainsFunc(p.instances, func(c tofu.Change) bool { return is(p, c) })
	})
}

func (h *circuitHost) runsHandler() bool { return h.has((*part).isHandler) }

func (h *circuitHost) hasWait() bool {
	return h.has(func(_ *part, c tofu.Change) bool { return isOfType(c, "wait_for") && c.After != nil })
}

// prepareSteps passes to the provider what is different in a stage:
//
//   - The waits at the end of a circuit move behind its handlers: in batches, and if they were met before but are not now.
//     Otherwise, a version that never gets ready would also keep its successor from being started.
//   - Independent hosts do not wait for one that has not answered, unless the plan may start it.
//   - A stage that changes all its hosts at once does not wait for a service that a later stage is going to repair.
func (r *rollout) prepareSteps(st stage, continues bool) {
	if len(r.set.hosts) == 0 {
		return
	}
	changesOthers := slices.ContainsFunc(r.parts, func(p *part) bool { return !p.hasSteps() })
	config := provider.Stage{GiveUp: map[string]bool{}, Continues: continues}
	for _, p := range st.parts {
		if r.isIndependent(p) && r.silent[r.set.hosts[p.host].address] && !changesOthers {
			config.GiveUp[r.set.hosts[p.host].machine] = true
		}
		for _, c := range r.trailingWaits(p) {
			if r.checksHealth || c.Before["satisfied"] == false {
				config.Postponed = append(config.Postponed, c.After)
			}
		}
	}
	isOnly := !slices.ContainsFunc(r.stages, func(other stage) bool { return other.series == st.series && other.title != st.title })
	for _, p := range r.parts {
		for _, c := range r.pending(p) {
			if isOnly && isOfType(c, "wait_for") && c.After != nil && !slices.Contains(st.parts, p) {
				config.Later = append(config.Later, c.After)
			}
		}
	}
	r.s.Steps.SetStage(config)
}

// checkHosts ends a stage whose applies have returned failure. It confirms the logins, and checks the hosts that are complete.
func (r *rollout) checkHosts(ctx context.Context, st stage, started time.Time, failure error) error {
	s := r.s
	unfinished := map[string]bool{} // by machine
	for _, p := range st.parts {
		if p.hasSteps() && (r.failed[p] || len(r.pending(p)) > 0) {
			unfinished[r.set.hosts[p.host].machine] = true
		}
	}
	for _, name := range st.hosts {
		changes := slices.ContainsFunc(st.parts, func(p *part) bool { return p.host == name })
		if h := r.set.hosts[name]; h != nil && r.silent[h.address] && !changes && r.times[name][0].IsZero() {
			r.noteFailure(name, noAnswer())
		}
		r.times[name], r.verified[name] = [2]time.Time{cmp.Or(r.times[name][0], started), time.Now()}, false
	}
	if len(r.set.hosts) == 0 {
		return errors.Join(failure, s.confirmSteps(ctx, failure == nil && r.failure == nil))
	}
	isComplete := func(machine string) bool { return failure == nil && !unfinished[machine] && !unfinished[""] }
	for _, v := range s.Steps.Confirm(ctx, isComplete) {
		r.failHost(st, func(h *circuitHost) bool { return h.address == v.Node }, v)
	}
	if failure != nil {
		return failure
	}
	checks := provider.Checks{Except: unfinished, Waits: map[string]bool{}, Extra: s.healthCheck()}
	for _, name := range st.hosts {
		h := r.set.hosts[name]
		if h == nil { // a node without steps
			continue
		}
		if r.checksHealth || h.runsHandler() && h.hasWait() {
			checks.Waits[h.machine] = true
		}
		if _, failed := r.reasons[name]; failed {
			checks.Except[h.machine] = true
		}
	}
	if len(checks.Waits) > 0 {
		if err := s.Fault.At("hosts.health"); err != nil {
			return err
		}
		s.Events.Step("health", "checking the health of the hosts")
	}
	failures := s.Steps.Verify(ctx, checks)
	if err := tfhosts.Interrupted(ctx, "while checking the hosts"); err != nil && len(failures) > 0 {
		return err
	}
	for machine, v := range failures {
		r.failHost(st, func(h *circuitHost) bool { return h.machine == machine }, v)
	}
	for _, name := range st.hosts {
		r.times[name], r.verified[name] = [2]time.Time{r.times[name][0], time.Now()}, true
	}
	return nil
}

// failHost gives a verdict to the hosts of a stage for which is returns true. A host whose address was not known keeps the name in v.
func (r *rollout) failHost(st stage, is func(*circuitHost) bool, v tfhosts.Verdict) {
	found := false
	for _, name := range st.hosts {
		if h := r.set.hosts[name]; h != nil && is(h) {
			found = true
			if _, known := r.reasons[name]; !known || v.Status != tfhosts.Degraded { // a lockout explains a failed step
				r.reasons[name] = v
			}
			for _, p := range h.parts {
				if slices.Contains(st.parts, p) {
					r.failed[p] = true
				}
			}
		}
	}
	if !found {
		r.noteFailure(v.Node, v)
	}
}

// findOutdated counts the steps as due whose arguments have changed since their stage, because they read a host of a later one.
func (r *rollout) findOutdated(ctx context.Context) error {
	s := r.s
	readsResult := func(p *part, c tofu.Change) bool { // the triggers of a handler are on its own host
		return !p.isHandler(c) && hasArgument(c, func(name string) bool { return c.Unknown[name] != nil })
	}
	if !slices.ContainsFunc(slices.Collect(maps.Values(r.set.hosts)), func(h *circuitHost) bool { return h.has(readsResult) }) {
		return nil
	}
	now, err := s.listHosts(ctx, r.flagsWith(nil, nil))
	if err != nil {
		return err
	}
	for _, p := range now.parts {
		for _, c := range p.instances {
			differs := func(name string) bool { // an unknown value can change in every plan
				return c.Unknown[name] == nil && !reflect.DeepEqual(c.Before[name], c.After[name])
			}
			if s.applied[c.Address] && c.Before != nil && hasArgument(c, differs) {
				delete(s.applied, c.Address)
				r.noteFailure(p.host, tfhosts.Verdict{Status: tfhosts.Incomplete, Sentence: c.Address + " uses a result that a later batch or wave has changed"})
			}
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

// noteFailedNodes records the nodes whose keys or reboots have failed. OpenTofu reports only their deploys.
func (r *rollout) noteFailedNodes() {
	for _, p := range r.parts {
		if p.unit == nodesUnit && r.s.fleet.failed(p.host) {
			r.failed[p] = true
		}
	}
}

// countFailed returns how many hosts have failed so far.
func (r *rollout) countFailed() int {
	hosts := map[string]bool{}
	for name := range r.reasons {
		hosts[name] = true
	}
	for p := range r.failed {
		if p.unit == nodesUnit {
			hosts[p.host] = true
		}
	}
	return len(hosts)
}

// othersFailed reports whether a resource has failed that is neither a node nor a step.
func (r *rollout) othersFailed() bool {
	return slices.ContainsFunc(r.parts, func(p *part) bool { return p.host == "" && r.failed[p] })
}

// judge gives each host of a circuit that was to change its verdict. It returns the error of OpenTofu, unless the verdicts replace it.
func (r *rollout) judge() error {
	s := r.s
	verdicts := map[string]tfhosts.Verdict{}
	for name, h := range r.set.hosts {
		count, stays := &tfhosts.StepCount{}, false
		for _, p := range h.parts {
			for _, c := range p.instances {
				stays = stays || c.After != nil
				if c.Action != "" && c.After["skipped"] != true {
					count.Add(p.isHandler(c), s.applied[c.Address])
				}
			}
		}
		v, failed := r.reasons[name]
		switch planned, done := count.Steps+count.Handlers, count.StepsDone+count.HandlersDone; {
		case failed:
		case planned == 0 || done == planned && !stays:
			if !r.silent[h.address] && !s.skipped[name] {
				s.settledHosts = append(s.settledHosts, name)
			}
			continue
		case done == planned && r.verified[name]:
			v.Status = tfhosts.Deployed
		case done > 0:
			v.Status = tfhosts.Incomplete
		default:
			v.Status = tfhosts.NotStarted
		}
		v.Steps, v.Started, v.Ended = count, r.times[name][0], r.times[name][1]
		verdicts[name] = v
	}
	for name, v := range r.reasons {
		if r.set.hosts[name] == nil {
			verdicts[name] = v
		}
	}
	for _, name := range tfhosts.SortedNames(verdicts) {
		if v := verdicts[name]; !s.skipped[name] {
			s.addHostVerdict(name, v)
		}
	}
	inLockstep := !r.checksHealth && !slices.ContainsFunc(r.parts, func(p *part) bool { return r.failed[p] && r.isIndependent(p) })
	s.hostsError = hostsError(verdicts, inLockstep)
	if len(r.reasons) > 0 && !inLockstep && !r.othersFailed() {
		return nil
	}
	return r.failure
}

// addHostVerdict records the verdict of a host of a circuit, and sends it as an event.
func (s *session) addHostVerdict(name string, v tfhosts.Verdict) {
	v.Node, v.Code, v.Steps = name, v.ExitCode(), cmp.Or(v.Steps, &tfhosts.StepCount{})
	if _, isNode := s.Setup.Nodes[name]; isNode { // "deployed" must not look like a new system
		v.Node += " (steps)"
	}
	s.hostVerdicts[name] = v
	s.Events.Send(tfhosts.Event{Kind: tfhosts.EventVerdict, Node: name, Verdict: &v, Message: v.Sentence})
}

// hostsError returns an error with the hosts that are not done, or nil. In lockstep, a step that fails ends the whole apply.
func hostsError(verdicts map[string]tfhosts.Verdict, inLockstep bool) error {
	var failed, incomplete, notStarted []string
	code, hint := tfhosts.ExitNodesFailed, "fix the errors above, then run the same command again: it does only the rest"
	for _, name := range slices.SortedFunc(slices.Values(tfhosts.SortedNames(verdicts)), tfhosts.CompareNatural) {
		switch status := verdicts[name].Status; status {
		case tfhosts.Deployed:
		case tfhosts.Incomplete:
			incomplete = append(incomplete, name)
		case tfhosts.NotStarted:
			notStarted = append(notStarted, name)
		default:
			if failed = append(failed, name); inLockstep && status == tfhosts.Degraded {
				code = tfhosts.ExitFailed
			}
		}
	}
	var parts []string
	if len(failed) > 0 {
		parts = append(parts, fmt.Sprintf("%d of %s failed: %s", len(failed), english.Plural(len(verdicts), "host", ""), listResources(failed)))
	}
	if len(incomplete) > 0 {
		parts = append(parts, "stopped before all steps, handlers and checks were done: "+listResources(incomplete))
	}
	if len(notStarted) > 0 {
		parts = append(parts, "not started: "+listResources(notStarted))
	}
	if len(parts) == 0 {
		return nil
	}
	switch {
	case len(failed) == 0:
		hint = "run the same command again"
	case len(parts) == 1:
	case slices.ContainsFunc(failed, func(name string) bool { return verdicts[name].Status == tfhosts.Unreachable }):
		hint += "; to continue without the hosts that do not answer, add --skip-unreachable"
	case inLockstep:
		hint += "; to let the other hosts finish now, add --strategy per_host"
	}
	return tfhosts.WithExit(code, hint, errors.New(strings.Join(parts, "; ")))
}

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

// checkRollout refuses invalid flags for batches and health checks.
func (c *Config) checkRollout() error {
	r := c.Rollout
	var err error
	switch {
	case r.Strategy != "" && r.Strategy != tfhosts.Lockstep && r.Strategy != tfhosts.PerHost:
		err = fmt.Errorf("invalid --strategy %q: must be %s or %s", r.Strategy, tfhosts.Lockstep, tfhosts.PerHost)
	case r.BatchSize != "" && r.BatchSize.Check(1) != nil:
		err = fmt.Errorf("invalid --batch-size %q: %w", r.BatchSize, r.BatchSize.Check(1))
	case r.MaxFailures != "" && r.MaxFailures.Check(0) != nil:
		err = fmt.Errorf("invalid --max-failures %q: %w", r.MaxFailures, r.MaxFailures.Check(0))
	case r.Strategy == tfhosts.Lockstep && len(c.Setup.Circuits) == 0:
		err = errors.New("--strategy lockstep needs circuits: nodes are always independent")
	case c.HealthTimeout != 0 && c.HealthCheck == "":
		err = errors.New("--health-timeout needs --health-check: a wait_for step has its own timeout")
	case c.HealthCheck != "":
		waitFor, _ := steps.Lookup("wait_for") // it exists
		if errs := waitFor.Check(c.healthCheck()); errs != nil {
			err = fmt.Errorf("invalid --health-check or --health-timeout: %w", errs)
		}
	}
	return tfhosts.WithExit(tfhosts.ExitUsage, "", err)
}
