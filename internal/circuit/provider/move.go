package provider

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"github.com/zclconf/go-cty/cty"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A new address replaces the steps of a host, and they get new revisions (specs 000 and 001). If it is the same machine,
// the old instance removes nothing, and the new one starts from the old one, as an update would. OpenTofu deletes the old
// instance first, and passes nothing from it to the new one.

// moves are the steps of hosts that have a new address.
type moves struct {
	announced sync.Map // by old address
	proven    sync.Map // by new address: the host has the receipt of an old instance
	revisions sync.Map // by old revision: the new one of a step that has changed nothing

	mu      sync.Mutex
	deleted []*movedStep
}

type movedStep struct {
	kind    *steps.Type
	state   object
	private private
}

// planHost decides what happens to the old instance of a step that is replaced, and sets p.movedTo.
func (r *resource) planHost(ctx context.Context, planned, state object, p *private, replace []*tftypes.AttributePath) diagnostics {
	h := r.hosts
	now, errNow := readLogin(planned)
	stored, errStored := readLogin(state)
	switch {
	case state == nil, errNow != nil, errStored != nil:
		return nil
	case len(replace) == 0:
		return h.warnings.ofUnread(stored)
	}
	h.Removals.noteHostKey(stored, *p)
	keepsTarget := r.kind.Acts || !slices.ContainsFunc(replace, func(path *tftypes.AttributePath) bool { return len(path.Steps()) == 1 })
	if now.unknown || sameSSH(planned, state, "host") || !keepsTarget || !h.Removals.isSameMachine(ctx, now, stored) {
		return h.Removals.planRemoval(ctx, state, *p)
	}
	p.movedTo = now.address()
	if _, again := h.moves.announced.LoadOrStore(stored.address(), true); !again {
		tfhosts.Events(h.Conns.cfg.Events).Notice(fmt.Sprintf("%s has the host key of %s, so it is the same machine: its steps are replaced in the state, "+
			"but nothing is removed, and commands and handlers run only if something else has changed", now.address(), stored.address()))
	}
	return h.Removals.require(ctx, now, func(ctx context.Context) error { // otherwise the apply would only drop the old instances
		if err := h.Conns.host(now).CheckLogin(ctx); err != nil {
			return tfhosts.WithExit(tfhosts.ExitFailed, "correct the address, or try again when the host answers there",
				fmt.Errorf("host %s does not work at its new address %s: %w", stored.address(), now.address(), err))
		}
		return nil
	})
}

func (m *moves) noteDeleted(s *movedStep) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.deleted = append(m.deleted, s)
}

// createMoved applies a new step that replaces one at another address of its machine. ok is false if it replaces none, or
// if the host has no receipt of the old one: a machine that was installed again can have the old host key.
func (r *resource) createMoved(ctx context.Context, config, planned object, p *private) (result object, diags diagnostics, ok bool) {
	old, asUpdate := r.takeMoved(config, planned)
	if old == nil {
		return nil, nil, false
	}
	m, revision := &r.hosts.moves, old.state.text(attrRevision)
	at, err := r.configuredInstance(config, planned, old.state, old.private.receipt)
	if err != nil {
		return nil, nil, false // create reports it
	}
	isCurrent := true
	if !r.kind.OnlyNew { // a handler has no receipt
		r.hosts.Conns.host(at.login).changing.Store(true)
		reading, err := r.hosts.Conns.host(at.login).Read(ctx, at.step)
		if err != nil {
			diags.fail(at.title(), err.Error())
			return nil, diags, true
		}
		if reading.Revision == "" {
			return nil, nil, false
		}
		m.proven.Store(at.login.address(), true)
		isCurrent = reading.Revision == revision || reading.ByAnother // otherwise a killed run has changed it
	} else if _, proven := m.proven.Load(at.login.address()); !proven {
		return nil, nil, false
	}
	p.receipt = old.private.receipt
	result, changed, diags := r.converge(ctx, config, asUpdate, old.state, private{receipt: p.receipt, unread: true})
	if diags.failed() {
		return nil, diags, true
	}
	if !changed && isCurrent {
		m.revisions.Store(revision, result.text(attrRevision))
		for _, a := range r.kind.Attributes {
			if planned.isUnknown(a.Name) && result.isNull(a.Name) { // such as the output of a command
				result[a.Name] = old.state[a.Name]
			}
		}
	}
	return result, diags, true
}

// takeMoved returns the deleted instance that a new one replaces, with the new address and the new revisions in its
// triggers, or nil. asUpdate is the planned instance with the HMACs that have not changed.
func (r *resource) takeMoved(config, planned object) (_ *movedStep, asUpdate object) {
	m := &r.hosts.moves
	l, err := readLogin(planned)
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, old := range m.deleted {
		was, _ := readLogin(old.state) // the plan has read it
		id := l.address() + strings.TrimPrefix(old.state.text(attrID), was.address())
		if err != nil || old.kind.Name != r.kind.Name || old.private.movedTo != l.address() || id != planned.text(attrID) {
			continue
		}
		state := maps.Clone(old.state)
		state[attrSSH], state[attrID] = planned[attrSSH], planned[attrID]
		for _, a := range r.kind.Attributes {
			if a.Type == steps.Any {
				state[a.Name] = m.renewed(state[a.Name])
			}
		}
		update, replace, diags := r.plan(config, maps.Clone(planned), state)
		if diags.failed() || len(replace) > 0 || r.kind.Acts && r.isOtherAction(update, state) {
			continue
		}
		asUpdate = maps.Clone(planned)
		for _, a := range r.kind.Attributes {
			if a.HMACOf != "" {
				asUpdate[a.Name] = update[a.Name]
			}
		}
		m.deleted = slices.Delete(m.deleted, i, i+1)
		return &movedStep{r.kind, state, old.private}, asUpdate
	}
	return nil, nil
}

// isOtherAction reports whether two steps without a target differ in what they do. Their ids can be equal.
func (r *resource) isOtherAction(planned, state object) bool {
	return slices.ContainsFunc(r.kind.Attributes, func(a steps.Attribute) bool {
		return !a.Computed && (!a.Inert || r.kind.OnlyNew && a.Name == "action") && !sameValue(a, planned[a.Name], state[a.Name])
	})
}

var revisionText = regexp.MustCompile(`[0-9a-f]{16}`)

// renewed returns stored triggers with the new revisions of the steps that have only moved.
func (m *moves) renewed(triggers cty.Value) cty.Value {
	result, _ := cty.Transform(triggers, func(_ cty.Path, v cty.Value) (cty.Value, error) { // it returns only our errors
		if v.IsNull() || !v.IsKnown() || v.Type() != cty.String {
			return v, nil
		}
		return text(revisionText.ReplaceAllStringFunc(v.AsString(), func(old string) string {
			if now, ok := m.revisions.Load(old); ok {
				return now.(string)
			}
			return old
		})), nil
	})
	return result
}
