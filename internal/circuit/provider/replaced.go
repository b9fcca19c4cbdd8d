package provider

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/zclconf/go-cty/cty"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A machine can be replaced or reinstalled at the same address, and then needs all of its steps again. A step counts as new if
// its host has another host key or machine ID than in the last apply, and also lacks the receipt of the step. One sign is not
// enough, because people rotate keys and delete receipts.
//
// Usually the refresh finds that out. But if host_key changes, the apply itself may replace the machine. Unless the host already
// answers with that key, the plan then shows the step as changed, and the apply decides.

// replacements is what this process has learned about replaced machines.
type replacements struct {
	found   sync.Map // by login.machine: a step has counted as new there
	inDoubt sync.Map // by settledKey, until the step is applied: whether the plan has left the decision to the apply
}

// differ reports whether two values are known and not equal.
func differ(a, b string) bool { return a != "" && b != "" && a != b }

// isOtherThan reports whether the host looks like another machine than in the last apply of a step.
func (one *host) isOtherThan(p private) bool {
	return differ(p.hostKey, one.HostKey()) || differ(p.machineID, one.MachineID())
}

// isNewOn reports whether a stored step counts as new on a host.
func (r *resource) isNewOn(ctx context.Context, one *host, state object, p private) (bool, error) {
	at, err := r.storedInstance(state, p)
	if err != nil {
		return false, err
	}
	isNew, err := one.LacksReceipt(ctx, at.step)
	if err != nil {
		return false, err
	}
	if p.hostKey != "" && !one.isOtherThan(p) { // an imported step has seen no key
		return false, nil
	}
	_, found := r.hosts.replaced.found.Load(at.login.endpoint())
	switch {
	case r.kind.OnlyNew: // it never has a receipt
		isNew = found || differ(p.machineID, one.MachineID())
	case at.step.Target() != "": // another step with this target may have written the receipt just now
		isNew = isNew || found
	}
	if !isNew || p.hostKey == "" {
		return isNew, nil
	}
	if _, again := r.hosts.replaced.found.LoadOrStore(at.login.endpoint(), true); !again {
		tfhosts.Events(r.hosts.Conns.cfg.Events).Notice(at.login.address() + " was replaced or reinstalled, so its steps count as new")
	}
	return true, nil
}

// wentWithMachine reports whether a refresh has to drop a step whose receipt it has not seen.
func (r *resource) wentWithMachine(ctx context.Context, stored login, state object, p private) (gone bool, err error) {
	if _, found := r.hosts.replaced.found.Load(stored.endpoint()); r.kind.OnlyNew && !found {
		return false, nil // a refresh does not connect for a handler
	}
	err = r.hosts.Conns.withLogin(ctx, stored, func(one *host) error {
		err := one.Connect(ctx)
		if err == nil && one.isOtherThan(p) {
			gone, err = r.isNewOn(ctx, one, state, p)
		}
		return err
	})
	return gone, err
}

// pinsOtherKey reports whether a login pins none of the keys that a stored step has pinned or seen.
func pinsOtherKey(planned, stored login, p private) bool {
	pinned := remote.Fingerprints(planned.values.Text("host_key"))
	old := slices.Concat(remote.Fingerprints(stored.values.Text("host_key")), remote.Fingerprints(p.hostKey))
	return len(pinned) > 0 && len(old) > 0 && !shareAny(pinned, old)
}

// mayBeNew reports whether a stored step may count as new in the apply. OpenTofu plans again in the apply, and gets the
// same answer.
func (r *resource) mayBeNew(ctx context.Context, planned, state object, p private) bool {
	now, errNow := readLogin(planned)
	stored, errStored := readLogin(state)
	if errNow != nil || errStored != nil || r.hosts.stage.isLeftOut(now) {
		return false
	}
	key := r.settledKey(state, p)
	inDoubt, wasPlanned := r.hosts.replaced.inDoubt.Load(key)
	switch {
	case now.values.IsUnknown("host_key"):
		inDoubt = true
	case wasPlanned:
	case !pinsOtherKey(now, stored, p):
		return false
	case now.unknown:
		inDoubt = true
	default:
		isNew, err := r.isNewOn(ctx, r.hosts.Conns.host(now), state, p)
		inDoubt = isNew || err != nil                         // the apply asks again, and reports the error
		r.hosts.handlers.skippedOn.Store(now.address(), true) // a saved plan may have counted on a change
	}
	r.hosts.replaced.inDoubt.Store(key, inDoubt)
	return inDoubt == true
}

// planForEitherMachine makes the values unknown that depend on whether a step counts as new.
func (r *resource) planForEitherMachine(ctx context.Context, config, planned, state object, p private) diagnostics {
	if state == nil || config.is(attrOnlyIf, false) || !r.mayBeNew(ctx, planned, state, p) {
		return nil
	}
	asNew, _, diags := r.plan(config, maps.Clone(planned), nil)
	for name, value := range asNew {
		if name != attrID && !value.RawEquals(planned[name]) {
			planned[name] = cty.UnknownVal(value.Type())
		}
	}
	r.planOnlyIf(config, state, planned)
	return diags
}

// planForActualMachine returns the plan that an update has to apply, and whether the step counts as new.
func (r *resource) planForActualMachine(ctx context.Context, config, planned, state object, p private) (_ object, isNew bool, diags diagnostics) {
	key := r.settledKey(state, p)
	if inDoubt, _ := r.hosts.replaced.inDoubt.LoadAndDelete(key); inDoubt != true || !planned.isUnknown(attrRevision) {
		return planned, false, nil
	}
	l, err := readLogin(planned)
	if err == nil {
		r.hosts.Conns.expectNew(l)
		isNew, err = r.isNewOn(ctx, r.hosts.Conns.host(l), state, p)
	}
	if err != nil {
		diags.fail("checking whether host "+l.address()+" was replaced", err.Error())
		return nil, false, diags
	}
	if isNew {
		state = nil
	}
	actual, _, diags := r.plan(config, maps.Clone(planned), state)
	if diags.failed() {
		return nil, false, diags
	}
	actual[attrID] = planned[attrID]
	if !isNew {
		r.hosts.handlers.skippedOn.Store(l.address(), true)
		diags = r.planUnread(ctx, config, actual, state, p)
	}
	return actual, isNew, diags
}

// createAgain applies a stored step that counts as new. After a failure the stored step stays, so that it counts as new again.
func (r *resource) createAgain(ctx context.Context, config, planned, state object, p *private) (object, diagnostics) {
	var fresh private
	result, diags := r.create(ctx, config, planned, &fresh)
	if diags.failed() {
		return state, diags
	}
	*p = fresh
	return result, diags
}
