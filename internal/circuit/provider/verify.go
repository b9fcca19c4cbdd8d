package provider

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Verifier checks the steps that this process has seen as configured on their hosts, in a plan or in an apply.
type Verifier struct {
	conns      *Connections
	configured *configured
	stage      *stage

	unrecorded sync.Map // by target and key: an instance without a receipt; see Adopt
	refreshed  sync.Map // by settledKey: the refresh has read the step
	steps      sync.Map // by settledKey: an instance
	waits      sync.Map // by machine and condition: the instance of a wait_for step
	changed    sync.Map // by machine: a login of the configuration, if a step has changed it
	applied    sync.Map // by settledKey: the instance of a step that has changed its host, until Verify
	ran        sync.Map // by condition: whether the apply of a conditional command has run it
	disturbed  sync.Map // by the address of a host: a step may have changed the targets of later ones
}

func (r *resource) settledKey(o object, p private) string {
	return r.kind.Name + " " + o.text(attrID) + " " + p.receipt
}

// settle records a step for Verify, unless it will change, or leaves nothing that must last.
func (r *resource) settle(config, o object, p private) {
	if o.isUnknown(attrRevision) || !o.is(attrSkipped, false) || !config.value(r.wire).IsWhollyKnown() {
		return
	}
	at, err := r.configuredInstance(config, o, nil, p.receipt)
	if err != nil || r.kind.Acts && !at.step.IsConditional() { // the plan or the apply has reported the error
		return
	}
	// A plan does not compare passwords with the host, and new package lists undo nothing.
	maps.DeleteFunc(at.step.Args, func(name string, value any) bool {
		a, _ := r.kind.Attribute(name)
		isPassword := a.WriteOnly && name != attrSecret && !r.kind.Acts
		return isPassword || name == "state" && value == "latest"
	})
	r.hosts.Verifier.steps.Store(r.settledKey(o, p), at)
}

// noteWait records a wait_for step whose condition has been met before, and so must be met after a change of its host. before is
// the stored instance.
func (r *resource) noteWait(config, o, before object) {
	if r.kind.Name != "wait_for" || before == nil || !o.is(attrSkipped, false) {
		return
	}
	at, err := r.configuredInstance(config, o, before, "")
	if err == nil && !at.login.unknown && at.step.Prior != nil && at.step.Condition() == r.kind.New(at.step.Prior).Condition() {
		r.hosts.Verifier.waits.Store(at.condition(), at)
	}
}

// HasNotRun reports whether a command was applied without a run, because its conditions were met. condition is from ConditionOf.
func (vf *Verifier) HasNotRun(condition string) bool {
	ran, _ := vf.ran.Load(condition)
	return ran == false
}

// condition is ConditionOf for an instance.
func (i instance) condition() string { return i.login.endpoint() + " " + i.step.Condition() }

// notePlanned records a step that a plan leaves as it is. Without a refresh, it may have drifted long before.
func (r *resource) notePlanned(config, planned, state object, p private) {
	if state != nil && sameHost(planned, state) {
		r.noteWait(config, planned, state)
	}
	if _, ok := r.hosts.Verifier.refreshed.LoadAndDelete(r.settledKey(planned, p)); ok {
		r.settle(config, planned, p)
	}
}

// noteApplied records the result of a change or removal for Verify.
func (r *resource) noteApplied(config, planned, prior, result object, p private) {
	if planned != nil && !planned.isUnknown(attrRevision) {
		return
	}
	r.hosts.Verifier.steps.Delete(r.settledKey(prior, p))
	if planned != nil {
		r.settle(config, result, p)
		r.noteWait(config, result, result)
		if at, err := r.configuredInstance(config, result, nil, p.receipt); err == nil && result.is(attrSkipped, false) {
			r.hosts.Verifier.applied.Store(r.settledKey(result, p), at)
		}
	} else if result = prior; prior.isNull("on_remove") || prior.text("on_remove") == steps.ForgetTarget {
		return
	}
	l, err := readLogin(result)
	if err != nil {
		return
	}
	for _, named := range r.hosts.configured.loginsOf(l) { // the login of a removed step comes from the state
		if named.endpoint() == l.endpoint() {
			r.hosts.Verifier.changed.Store(l.endpoint(), named)
		}
	}
	if planned != nil {
		r.hosts.Verifier.changed.Store(l.endpoint(), l)
	}
}

// Checks describe what Verify does besides reading the changed hosts. The keys are endpoints.
type Checks struct {
	// Except are hosts that are not checked, because they are not complete.
	Except map[string]bool
	// Waits are hosts whose wait_for steps are repeated first, even if they have not changed. "" stands for those whose
	// addresses were not known in the plan.
	Waits map[string]bool
	// Extra has the arguments of one more wait_for step for all hosts, or is nil.
	Extra steps.Values
	// Names has the names of commands in errors, by ConditionOf.
	Names map[string]string
}

// Verify reads the steps of all changed hosts once more, in one round trip for each login, because a later step can undo
// an earlier one. It returns a verdict for each machine that fails. Call it after an apply.
func (vf *Verifier) Verify(ctx context.Context, c Checks) map[string]tfhosts.Verdict {
	logins := vf.loginsOn(c.Waits)
	for machine, l := range vf.changed.Range {
		if _, has := logins[machine.(string)]; !has {
			logins[machine.(string)] = l.(login)
		}
	}
	vf.changed.Clear()
	maps.DeleteFunc(logins, func(machine string, _ login) bool { return c.Except[machine] })
	waits, others, applied := byMachine(&vf.waits), byMachine(&vf.steps), byMachine(&vf.applied)
	vf.applied.Clear()
	maps.DeleteFunc(waits, func(machine string, _ []instance) bool { return !c.Waits[machine] && !c.Waits[""] })
	failed := eachMachine(logins, func(machine string, l login) tfhosts.Verdict {
		all := slices.DeleteFunc(waits[machine], vf.stage.comesLater)
		if c.Extra != nil {
			all = append(slices.Clip(all), instance{l, waitFor().New(c.Extra)})
		}
		for _, at := range all {
			if err := vf.conns.host(at.login).WaitFor(ctx, at.step); err != nil {
				return tfhosts.Verdict{Message: "the health check failed: " + err.Error()}
			}
		}
		return vf.verify(ctx, slices.DeleteFunc(others[machine], vf.stage.comesLater), applied[machine], c.Names)
	})
	hosts := slices.DeleteFunc(vf.conns.all(), func(one *host) bool { return failed[one.login.endpoint()].Status == "" })
	endEntries(ctx, hosts, nil, slices.Collect(maps.Values(failed)))
	vf.addChecks(ctx, logins, failed)
	return failed
}

// addChecks writes the results of the health checks to the hosts that the run has only checked. The keys are endpoints.
func (vf *Verifier) addChecks(ctx context.Context, checked map[string]login, failed map[string]tfhosts.Verdict) {
	unchanged := maps.Clone(checked)
	for _, one := range vf.conns.all() {
		if one.HasEntry() {
			delete(unchanged, one.login.endpoint())
		}
	}
	endpoints := tfhosts.SortedNames(unchanged)
	tfhosts.All(len(endpoints), func(i int) {
		vf.conns.host(unchanged[endpoints[i]]).AddCheck(ctx, failed[endpoints[i]].Status != "")
	})
}

// CheckOnce returns a verdict for each of the machines on which the condition of a wait_for step is not met now.
func (vf *Verifier) CheckOnce(ctx context.Context, machines map[string]bool, args steps.Values) map[string]tfhosts.Verdict {
	return eachMachine(vf.loginsOn(machines), func(_ string, l login) (v tfhosts.Verdict) {
		if _, err := vf.conns.host(l).Verify(ctx, waitFor().New(args)); err != nil {
			v.Message = err.Error()
		}
		return v
	})
}

func waitFor() *steps.Type {
	t, _ := steps.Lookup("wait_for") // it exists
	return t
}

// loginsOn returns a login of the configuration for each of the machines that has one.
func (vf *Verifier) loginsOn(machines map[string]bool) map[string]login {
	vf.configured.mu.Lock()
	defer vf.configured.mu.Unlock()
	logins := map[string]login{}
	for _, named := range vf.configured.logins {
		for _, l := range named {
			if old, has := logins[l.endpoint()]; machines[l.endpoint()] && (!has || old.actsAs() != "") { // root can run any check
				logins[l.endpoint()] = l
			}
		}
	}
	return logins
}

func byMachine(instances *sync.Map) map[string][]instance {
	all := map[string][]instance{}
	for _, v := range instances.Range {
		at := v.(instance)
		all[at.login.endpoint()] = append(all[at.login.endpoint()], at)
	}
	return all
}

// eachMachine checks all machines at once, because they may have to wait. It returns the verdicts that have a sentence.
func eachMachine(logins map[string]login, check func(machine string, l login) tfhosts.Verdict) map[string]tfhosts.Verdict {
	machines := tfhosts.SortedNames(logins)
	verdicts := make([]tfhosts.Verdict, len(machines))
	tfhosts.Each(len(machines), len(machines), func(i int) { verdicts[i] = check(machines[i], logins[machines[i]]) })
	failed := map[string]tfhosts.Verdict{}
	for i, v := range verdicts {
		if v.Node, v.Status = logins[machines[i]].address(), tfhosts.Degraded; v.Message != "" {
			failed[machines[i]] = v
		}
	}
	return failed
}

// blame returns a clause that names the applied steps that may have undone a step, or "". Those that manage its files come first,
// because any program can change anything.
func blame(undone *steps.Step, applied []instance) string {
	var overlapping, programs []string
	for _, at := range applied {
		switch title := at.step.Title(); {
		case title == undone.Title():
		case at.step.Overlaps(undone) && at.step.Type.Name != "directory":
			overlapping = append(overlapping, title)
		case at.step.Type.ChangesOtherTargets():
			programs = append(programs, title)
		}
	}
	if len(overlapping) > 0 {
		return "; it conflicts with " + english.WordSeries(slices.Sorted(slices.Values(overlapping)), "and")
	}
	if len(programs) > 0 {
		return "; it may have been undone by " + english.WordSeries(slices.Sorted(slices.Values(programs)), "or")
	}
	return ""
}

// verify reads steps of one machine. Its verdict has a line for each that is not as wanted. applied are the steps that have changed the machine.
func (vf *Verifier) verify(ctx context.Context, instances, applied []instance, names map[string]string) (v tfhosts.Verdict) {
	byLogin := map[*host][]*steps.Step{}
	for _, at := range instances {
		one := vf.conns.host(at.login)
		byLogin[one] = append(byLogin[one], at.step)
	}
	var unmet, undone []string
	for one, all := range byLogin {
		if err := one.Prefetch(ctx, all); err != nil {
			return tfhosts.Verdict{Message: err.Error()}
		}
		for _, s := range all {
			at := instance{one.login, s}
			if _, err := one.Verify(ctx, s); errors.Is(err, steps.ErrUnverified) && s.IsConditional() {
				unmet = append(unmet, "the condition of "+cmp.Or(names[at.condition()], "a command")+" is no longer met at the end of the apply")
			} else if err != nil {
				undone = append(undone, fmt.Sprintf("checking %s at the end of the apply: %v%s", at.title(), err, blame(s, applied)))
			}
		}
	}
	v.Message = strings.Join(tfhosts.Sorted(slices.Concat(unmet, undone)), "\n")
	v.Hint = tfhosts.Say("check the services that it needs, and that no later step undoes it").
		Say("if an earlier step has made the command due, apply again, and put the revision of that step into its triggers")
	if len(undone) > 0 {
		v.Hint = tfhosts.Say("if a later step undoes an earlier one, let only one of them manage it, as a git step does without force; or change their order; then apply again")
	}
	return v
}

// Adopt writes the missing receipts of configured steps that a plan has found as wanted: after an import, or if the host
// has lost them. Call it after an apply, because a plan changes nothing on a host.
func (vf *Verifier) Adopt(ctx context.Context) error {
	var all []instance
	for key, at := range vf.unrecorded.Range {
		all = append(all, at.(instance))
		vf.unrecorded.Delete(key)
	}
	errs := make([]error, len(all))
	tfhosts.All(len(all), func(i int) {
		at := all[i]
		at.step.Shared = vf.configured.sharing(at.login, at.step)
		errs[i] = vf.conns.host(at.login).Adopt(ctx, at.step)
	})
	return cmp.Or(errs...)
}
