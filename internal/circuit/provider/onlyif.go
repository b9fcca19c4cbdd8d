package provider

import (
	"maps"
	"slices"
	"sync"

	"github.com/zclconf/go-cty/cty"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// A step with only_if = false does nothing. Its instance is stored with skipped = true, so that the next plan is empty.
const (
	attrOnlyIf  = "only_if"
	attrSkipped = "skipped"
	docOnlyIf   = "If it is false, the step does nothing, and no handler runs for it. It can depend on a value that is only known during the apply, such as the result of a probe. When it becomes true, a skipped command or service_action runs. A command or service_action that has already run does not run again just because only_if changes."
	docSkipped  = "Whether the last change was skipped because only_if was false."
)

// is reports whether an attribute is known and has this value.
func (o object) is(name string, value bool) bool {
	return o[name].RawEquals(cty.BoolVal(value))
}

// planOnlyIf sets only_if and skipped in a plan. OpenTofu plans again in the apply, when all values are known, and
// accepts other values only for those that were unknown. So the plan decides only if it knows the whole configuration.
func (r *resource) planOnlyIf(config, state, planned object) {
	planned[attrOnlyIf] = wireValue(nil, steps.Bool)
	switch {
	case !planned.isUnknown(attrRevision), config.isNull(attrOnlyIf), config.is(attrOnlyIf, true):
		planned[attrSkipped] = wireValue(false, steps.Bool)
	case !config.value(r.wire).IsWhollyKnown():
		planned[attrSkipped] = wireValue(steps.Unknown{}, steps.Bool)
		for _, a := range r.kind.Attributes {
			if a.Computed {
				planned[a.Name] = wireValue(steps.Unknown{}, a.Type)
			}
		}
	default:
		r.skip(planned, state)
	}
}

// skip plans a step that does nothing. Its computed attributes stay those of what is on the host.
func (r *resource) skip(planned, state object) {
	planned[attrSkipped] = wireValue(true, steps.Bool)
	keep := func(name string, t steps.AttributeType) {
		planned[name] = wireValue(nil, t)
		if old, ok := state[name]; ok {
			planned[name] = old
		}
	}
	keep(attrRevision, steps.String)
	for _, a := range r.kind.Attributes {
		if a.Computed {
			keep(a.Name, a.Type)
		}
	}
	if l, err := readLogin(planned); err == nil {
		r.hosts.handlers.skippedOn.Store(l.address(), true)
	}
}

// neverRan reports whether all applies of a stored step skipped it.
func (o object) neverRan() bool { return o.is(attrSkipped, true) && o.isNull(attrRevision) }

// A plan runs a handler if a step that notifies it may change something. If the apply then skips that step, the
// triggers of the handler have not changed, and the handler must not run. OpenTofu deletes the old instance of a
// handler before it creates the new one.

// handlers are the handlers that OpenTofu has deleted in this walk.
type handlers struct {
	skippedOn sync.Map // addresses of hosts where a planned change was not needed, for example because of only_if
	mu        sync.Mutex
	deleted   []object
}

func (h *handlers) beginWalk() {
	h.skippedOn.Clear()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.deleted = nil
}

func (h *handlers) noteDeleted(state object) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.deleted = append(h.deleted, state)
}

// unchanged returns the old instance of a handler that does not have to run, or nil.
func (h *handlers) unchanged(planned object, kind *steps.Type) object {
	l, err := readLogin(planned)
	if _, skipped := h.skippedOn.Load(l.address()); err != nil || !skipped {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	i := slices.IndexFunc(h.deleted, func(old object) bool { // several handlers can have the same unit
		return old.text(attrID) == planned.text(attrID) && !slices.ContainsFunc(kind.Attributes, func(a steps.Attribute) bool { return !old[a.Name].RawEquals(planned[a.Name]) })
	})
	if i < 0 {
		return nil
	}
	result := maps.Clone(planned)
	for name, v := range result {
		if !v.IsWhollyKnown() {
			result[name] = h.deleted[i][name]
		}
	}
	return result
}
