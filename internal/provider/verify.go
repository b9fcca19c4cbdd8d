package provider

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"

	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// settled has the steps that this process has seen as configured on their hosts, in a plan or in an apply.
type settled struct {
	refreshed sync.Map // by settledKey: the refresh has read the step
	steps     sync.Map // by settledKey: an instance
	changed   sync.Map // by the address of a host
	disturbed sync.Map // by the address of a host: a step may have changed the targets of later ones
}

func (r *resource) settledKey(o object, p private) string {
	return r.kind.Name + " " + o.text(attrID) + " " + p.receipt
}

// settle records a step for Verify, unless it will change, or leaves nothing that must last.
func (r *resource) settle(config, o object, p private) {
	if r.kind.Acts || o.isUnknown(attrRevision) || !o.is(attrSkipped, false) || !config.value(r.wire).IsFullyKnown() {
		return
	}
	at, err := r.configuredInstance(config, o, nil, p.receipt)
	if err != nil {
		return // the plan or the apply has reported it
	}
	// A plan does not compare passwords with the host, and new package lists undo nothing.
	maps.DeleteFunc(at.step.Args, func(name string, value any) bool {
		a, _ := r.kind.Attribute(name)
		return a.WriteOnly && name != attrSecret || name == "state" && value == "latest"
	})
	r.hosts.settled.steps.Store(r.settledKey(o, p), at)
}

// notePlanned records a step that a plan leaves as it is. Without a refresh, it may have drifted long before.
func (r *resource) notePlanned(config, planned object, p private) {
	if _, ok := r.hosts.settled.refreshed.LoadAndDelete(r.settledKey(planned, p)); ok {
		r.settle(config, planned, p)
	}
}

// noteApplied records the result of a change or removal for Verify.
func (r *resource) noteApplied(config, planned, prior, result object, p private) {
	if planned != nil && !planned.isUnknown(attrRevision) {
		return
	}
	r.hosts.settled.steps.Delete(r.settledKey(prior, p))
	if planned != nil {
		r.settle(config, result, p)
	} else if result = prior; prior.isNull("on_remove") || prior.text("on_remove") == steps.ForgetTarget {
		return
	}
	if l, err := readLogin(result); err == nil {
		r.hosts.settled.changed.Store(l.address(), true)
	}
}

// Verify reads the steps of all changed hosts once more, in one round trip for each login, because a later step can undo
// an earlier one. Call it after an apply has succeeded.
func (h *Hosts) Verify(ctx context.Context) error {
	byLogin, logins := map[string][]*steps.Step{}, map[string]login{}
	for _, v := range h.settled.steps.Range {
		at := v.(instance)
		if _, changed := h.settled.changed.Load(at.login.address()); changed {
			key := at.login.key()
			byLogin[key], logins[key] = append(byLogin[key], at.step), at.login
		}
	}
	for _, l := range logins {
		h.settled.changed.Delete(l.address())
	}
	keys := tfhosts.SortedNames(logins)
	errs := make([]error, len(keys))
	tfhosts.Each(len(keys), hostsAtOnce, func(i int) {
		one, all := h.host(logins[keys[i]]), byLogin[keys[i]]
		if errs[i] = one.Prefetch(ctx, all); errs[i] != nil {
			return
		}
		for _, s := range all {
			if _, err := one.Verify(ctx, s); err != nil {
				errs[i] = errors.Join(errs[i], fmt.Errorf("checking %s at the end of the apply: %w", instance{one.login, s}.title(), err))
			}
		}
	})
	if err := errors.Join(errs...); err != nil {
		return tfhosts.WithExit(tfhosts.ExitFailed, "if a later step undoes an earlier one, change their order or let only one of them manage it; then apply again", err)
	}
	return nil
}
