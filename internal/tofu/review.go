package tofu

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	tfjson "github.com/hashicorp/terraform-json"
)

// byAddress returns all managed resources of a plan, also nodes and those that do not change.
func byAddress(plan *tfjson.Plan) map[string]*tfjson.ResourceChange {
	all := map[string]*tfjson.ResourceChange{}
	for _, rc := range plan.ResourceChanges {
		if rc.Mode == tfjson.ManagedResourceMode && rc.Change != nil {
			all[rc.Address+" "+rc.DeposedKey] = rc
		}
	}
	return all
}

// addresses returns the sorted addresses of the resources for which is returns true.
func (p *Planned) addresses(is func(key string, rc *tfjson.ResourceChange) bool) []string {
	var found []string
	for key, rc := range p.all {
		if is(key, rc) {
			found = append(found, rc.Address)
		}
	}
	slices.Sort(found)
	return slices.Compact(found)
}

// Beyond returns the addresses of the resources that p changes in a way that reviewed did not show: with another action,
// from other values, or to other values.
//
// If the plans change more than nodes, the names of the Inputs that differ follow. They can change what a plan does not show, such
// as the command of a provisioner or the account of a provider.
func (p *Planned) Beyond(reviewed *Planned) []string {
	revisions := map[string]any{} // the import of a step draws a new one in each plan
	for key, rc := range p.all {
		if revision, ok := object(rc.Change.Before)["revision"].(string); ok && rc.Change.Importing != nil && reviewed.all[key] != nil && strings.HasPrefix(rc.Type, "conn3x_") {
			revisions[revision] = object(reviewed.all[key].Change.Before)["revision"]
		}
	}
	more := p.addresses(func(key string, rc *tfjson.ResourceChange) bool {
		now, shown := rc.Change, reviewed.all[key]
		switch {
		case now.Actions.NoOp() && now.Importing == nil && rc.PreviousAddress == "":
			return false
		case shown == nil, rc.PreviousAddress != "" && rc.PreviousAddress != shown.PreviousAddress:
			return true
		}
		then := shown.Change
		// Once a value is known, it can turn out that less is needed.
		less := now.Actions.NoOp() || now.Actions.Update() && then.Actions.Replace()
		secondHalf := now.Actions.Create() && then.Actions.Replace() // an apply has failed after the removal
		return !secondHalf && (!less && !slices.Equal(now.Actions, then.Actions) || !reflect.DeepEqual(replaced(now.Before, revisions), then.Before)) ||
			!fits(replaced(now.After, revisions), then.After, now.AfterUnknown, then.AfterUnknown)
	})
	for _, name := range slices.Sorted(maps.Keys(p.Inputs)) {
		if !reflect.DeepEqual(p.Inputs[name], reviewed.Inputs[name]) && (p.ChangesOthers() || p.ChangesOutputs || reviewed.ChangesOutputs) {
			more = append(more, name)
		}
	}
	return more
}

// replaced returns a value in which some strings are replaced.
func replaced(value any, with map[string]any) any {
	switch v := value.(type) {
	case string:
		if other, ok := with[v]; ok {
			return other
		}
	case []any:
		list := slices.Clone(v)
		for i := range v {
			list[i] = replaced(v[i], with)
		}
		return list
	case map[string]any:
		all := maps.Clone(v)
		for name := range v {
			all[name] = replaced(v[name], with)
		}
		return all
	}
	return value
}

// Omits returns the addresses of the resources that reviewed changes and p does not, although nobody has made these
// changes since. p must include the whole graph.
func (p *Planned) Omits(reviewed *Planned) []string {
	return reviewed.addresses(func(key string, shown *tfjson.ResourceChange) bool {
		then, rc := shown.Change, p.all[key]
		switch {
		case then.Actions.NoOp():
			return false
		case rc == nil:
			return then.After != nil
		}
		now := rc.Change
		return now.Actions.NoOp() && (reflect.DeepEqual(now.Before, then.Before) || !fits(now.After, then.After, nil, then.AfterUnknown))
	})
}

// Triggered returns the addresses of the resources that are replaced because of replace_triggered_by. Once the trigger has
// been applied, a new plan no longer replaces them.
func (p *Planned) Triggered() []string {
	return p.addresses(func(_ string, rc *tfjson.ResourceChange) bool {
		return rc.ActionReason == tfjson.ActionReasonReplaceByTriggers
	})
}

// Moved returns the addresses that resources get from moved blocks.
func (p *Planned) Moved() []string {
	return p.addresses(func(_ string, rc *tfjson.ResourceChange) bool { return rc.PreviousAddress != "" })
}

// fits reports whether a value equals an earlier one, except for the parts that were unknown then. The last two arguments
// have the shape of the values, with true for each unknown part.
func fits(now, then, unknownNow, unknownThen any) bool {
	if unknownThen == true || unknownNow == true {
		return unknownThen == true
	}
	if !marked(unknownThen) {
		return !marked(unknownNow) && reflect.DeepEqual(now, then)
	}
	if then, ok := then.([]any); ok {
		// It may be a set, whose elements change places or merge when they become known.
		now, ok := now.([]any)
		for j := range then {
			found := false
			for i := range now {
				found = found || fits(now[i], then[j], element(unknownNow, i), element(unknownThen, j))
			}
			ok = ok && found
		}
		return ok && len(now) <= len(then)
	}
	names := map[string]any{}
	for _, v := range []any{now, then, unknownNow} {
		maps.Copy(names, object(v))
	}
	for name := range names {
		if !fits(object(now)[name], object(then)[name], object(unknownNow)[name], object(unknownThen)[name]) {
			return false
		}
	}
	return true
}

func element(list any, i int) any {
	if list, _ := list.([]any); i < len(list) {
		return list[i]
	}
	return nil
}
