package tofu

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	tfjson "github.com/hashicorp/terraform-json"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// NodeChange is what a plan does to the resource of a node.
type NodeChange struct {
	Name string
	// Deploys is set if the resource is created or replaced: then its provisioner runs.
	Deploys bool
	// Leaves is set if the resource is destroyed and not created again.
	Leaves bool
	// Before and After have the fields that are triggers of the resource.
	Before, After tfhosts.Node
	// Unknown is set if a trigger of After is known only during the apply.
	Unknown bool
	// Reason is why OpenTofu replaces it: "tainted", "requested", or empty.
	Reason string
}

// Change is a planned change of a resource.
type Change struct {
	// Address is the address of the resource, and Was the one before a move.
	Address, Was string
	// Imported is set if an import block adds the resource to the state.
	Imported bool
	// Module is the address of the module, with the keys of instances. It is empty for the root module.
	Module string
	// Resource is TYPE.NAME, and Key the key of its instance.
	Resource, Key string
	// Action is "create", "update", "replace", "delete" or "forget", or empty if nothing changes. Reason is
	// "tainted" or "requested" if the resource is replaced because of that.
	Action, Reason string
	// Before and After are the attributes. Unknown has those whose new value, or a part of it, is
	// known only after the apply, and Secret those that must not be shown.
	Before, After, Unknown, Secret map[string]any
	// UnknownParts has the shape of After, with true for each part that is known only after the apply.
	UnknownParts any
	// Triggered is set if replace_triggered_by replaces it, and CreatesFirst if the old object is destroyed last.
	Triggered, CreatesFirst bool
	// Deposed is the key of an old object that an earlier replacement has left behind, or "".
	Deposed string
	// OnHost is what a new step would overwrite. It is not in OpenTofu's plan; callers add it before they show the plan.
	OnHost tfhosts.Preview
}

// ResourceAddress returns the address of the resource of an instance, with the keys of its modules.
func (c Change) ResourceAddress() string { return strings.TrimPrefix(c.Module+"."+c.Resource, ".") }

// keys are the keys of the instances in the address of a module.
var keys = regexp.MustCompile(`\[(\d+|"(\\.|[^"\\])*")\]`)

// WithoutKeys returns the address of a module without the keys of its instances.
func WithoutKeys(module string) string { return keys.ReplaceAllString(module, "") }

// Planned is what a plan does.
type Planned struct {
	// File is the plan, or "" if it was not saved. HasChanges is set if it has anything to apply, even only an output. Callers set both.
	File       string
	HasChanges bool
	// IsComplete is set if the file was read. Otherwise, the callers have filled in Nodes and Covers.
	IsComplete bool

	Nodes []NodeChange
	// Covers are the names of the nodes that the plan has looked at and keeps, also those that do not change.
	Covers []string
	// Systems has the config identities of these nodes.
	Systems map[string]string
	// Others are in the order of OpenTofu, and include resources that do not change.
	Others []Change
	// NodeResources are the resources of the nodes, also those that do not change.
	NodeResources []Change
	// DataSources are the addresses of those that are read during the apply.
	DataSources []string
	// Drift is what the refresh found changed since the last apply.
	Drift []Change
	// Inputs has the values of the user's variables as "var.NAME". Callers add a hash for each file of the configuration.
	Inputs map[string]any
	// Files has a hash for each other file that the configuration may read, by its path. Callers set it.
	Files map[string]string
	// Texts has NAME=VALUE for each variable of the user that is not sensitive. Callers add the files of the configuration.
	Texts []string
	// Commands has the source text of the provisioners "local-exec", by Change.Resource. Callers set it.
	Commands map[string]string

	// Machines is the output "machines" after the plan.
	Machines Output
	// ChangesOutputs is set if an output of the user changes.
	ChangesOutputs bool
	// OldOutputs has the values that the plan replaces, by the names of these outputs. They may be sensitive.
	OldOutputs map[string]any
}

// Output is the value of an output after a plan.
type Output struct {
	// Planned is false if the configuration has no such output, or if the plan leaves it out.
	Planned bool
	// Unknown has the shape of Value, with true for each part that is known only after the apply.
	Value, Unknown any
	// Before is the value in the state.
	Before    any
	Sensitive bool
}

// UnknownKeys returns the keys of a map or an object whose values are not completely known.
func (o Output) UnknownKeys() map[string]any {
	keys := maps.Clone(object(o.Unknown))
	maps.DeleteFunc(keys, func(_ string, v any) bool { return !marked(v) })
	return keys
}

// Resources returns Others and the nodes, also those that do not change.
func (p *Planned) Resources() []Change { return slices.Concat(p.Others, p.NodeResources) }

// ChangesOthers reports whether the plan changes resources that are not nodes.
func (p *Planned) ChangesOthers() bool {
	return slices.ContainsFunc(p.Others, func(c Change) bool { return c.Action != "" })
}

// Managed returns the type and the ID of what the resource has managed so far, or "" if it has no ID.
func (c Change) Managed() string { return c.managed(c.Before) }

func (c Change) managed(attributes map[string]any) string {
	id, _ := attributes["id"].(string)
	if id == "" {
		return ""
	}
	kind, _, _ := strings.Cut(c.Resource, ".")
	return kind + " " + id
}

// TakenOver returns what one resource stops managing while another one begins to, in the form of Change.Managed. For
// example, a step was renamed. A new step that is skipped takes over nothing.
func (p *Planned) TakenOver() map[string]bool {
	begins := map[string]string{} // the address by what it manages
	for _, c := range p.Others {
		skipped := c.After["skipped"] == true || c.Unknown["skipped"] == true
		if (c.Action == "create" || c.Action == "replace" || c.Action == "update" && c.managed(c.After) != c.Managed()) && !skipped {
			begins[c.managed(c.After)] = c.Address
		}
	}
	delete(begins, "")
	taken := map[string]bool{}
	for _, c := range p.Others {
		if by := begins[c.Managed()]; (c.Action == "delete" || c.Action == "replace") && by != "" && by != c.Address {
			taken[c.Managed()] = true
		}
	}
	return taken
}

func newPlanned(plan *tfjson.Plan) (*Planned, error) {
	nodes, err := nodeChanges(plan)
	if err != nil {
		return nil, err
	}
	p := &Planned{
		Nodes: nodes, Others: changesOf(plan.ResourceChanges, false), NodeResources: changesOf(plan.ResourceChanges, true),
		Drift: changesOf(plan.ResourceDrift, false), Inputs: map[string]any{}, OldOutputs: map[string]any{}, Systems: map[string]string{}, IsComplete: true,
	}
	for _, rc := range plan.ResourceChanges {
		if rc.Mode == tfjson.DataResourceMode {
			p.DataSources = append(p.DataSources, rc.Address)
		}
		if name, ok := rc.Index.(string); ok && isNode(rc.ModuleAddress, rc.Type, rc.Name) && rc.Change != nil && rc.Change.After != nil {
			after, _ := tfhosts.FromTriggers(object(rc.Change.After)["triggers_replace"])
			p.Covers, p.Systems[name] = append(p.Covers, name), after.ConfigIdentity
		}
	}
	if plan.Config != nil && plan.Config.RootModule != nil {
		for name, v := range plan.Config.RootModule.Variables {
			if set := plan.Variables[name]; name != "nodes" && set != nil && !v.Sensitive {
				p.Texts = append(p.Texts, fmt.Sprint(name, "=", set.Value))
			}
		}
	}
	for name, v := range plan.Variables {
		if name != "nodes" && v != nil {
			p.Inputs["var."+name] = v.Value
		}
	}
	if c := plan.OutputChanges["machines"]; c != nil {
		p.Machines = Output{Planned: !c.Actions.Delete(), Before: c.Before, Value: c.After, Unknown: c.AfterUnknown, Sensitive: marked(c.AfterSensitive)}
	} else if prior := plan.PriorState; prior != nil && prior.Values != nil && prior.Values.Outputs["machines"] != nil {
		p.Machines.Before = prior.Values.Outputs["machines"].Value // -target has left it out
	}
	for name, c := range plan.OutputChanges {
		if name != "nodes" && !c.Actions.NoOp() {
			p.ChangesOutputs, p.OldOutputs[name] = true, c.Before
		}
	}
	return p, nil
}

var reasons = map[tfjson.ActionReason]string{
	tfjson.ActionReasonReplaceBecauseTainted: "tainted",
	tfjson.ActionReasonReplaceByRequest:      "requested",
}

// changesOf returns the managed resources that are nodes, or all others.
func changesOf(all []*tfjson.ResourceChange, ofNodes bool) []Change {
	var changes []Change
	for _, rc := range all {
		if rc.Mode != tfjson.ManagedResourceMode || rc.Change == nil || isNode(rc.ModuleAddress, rc.Type, rc.Name) != ofNodes {
			continue
		}
		c := Change{
			Address: rc.Address, Module: rc.ModuleAddress, Resource: rc.Type + "." + rc.Name,
			Action: actionOf(rc.Change.Actions), Reason: reasons[rc.ActionReason],
			Before: object(rc.Change.Before), After: object(rc.Change.After),
			Unknown: map[string]any{}, Secret: map[string]any{}, Imported: rc.Change.Importing != nil,
			UnknownParts: rc.Change.AfterUnknown, Deposed: rc.DeposedKey,
			Triggered: rc.ActionReason == tfjson.ActionReasonReplaceByTriggers, CreatesFirst: rc.Change.Actions.CreateBeforeDestroy(),
		}
		c.Key, _ = rc.Index.(string)
		if rc.PreviousAddress != rc.Address {
			c.Was = rc.PreviousAddress
		}
		mark := func(in map[string]any, from any) {
			for name, is := range object(from) {
				if marked(is) {
					in[name] = true
				}
			}
		}
		mark(c.Unknown, rc.Change.AfterUnknown)
		mark(c.Secret, rc.Change.BeforeSensitive)
		mark(c.Secret, rc.Change.AfterSensitive)
		changes = append(changes, c)
	}
	return changes
}

func actionOf(a tfjson.Actions) string {
	switch {
	case a.Replace():
		return "replace"
	case slices.Contains(a, tfjson.ActionCreate): // the old object may be forgotten first
		return "create"
	case a.Update():
		return "update"
	case a.Delete():
		return "delete"
	case a.Forget():
		return "forget"
	}
	return ""
}

// marked reports whether a value, or a part of it, is true.
func marked(v any) bool {
	switch v := v.(type) {
	case bool:
		return v
	case []any:
		return slices.ContainsFunc(v, marked)
	case map[string]any:
		for _, part := range v {
			if marked(part) {
				return true
			}
		}
	}
	return false
}

func object(v any) map[string]any {
	o, _ := v.(map[string]any)
	return o
}

// isNode reports whether a resource is that of a node.
func isNode(module, resourceType, name string) bool {
	return module == "" && resourceType == "terraform_data" && name == "nixos"
}

func nodeChanges(plan *tfjson.Plan) ([]NodeChange, error) {
	byName := make(map[string]NodeChange)
	for _, rc := range plan.ResourceChanges {
		if rc.Change == nil || !isNode(rc.ModuleAddress, rc.Type, rc.Name) {
			continue
		}
		name, ok := rc.Index.(string)
		if !ok {
			return nil, fmt.Errorf("reading the plan: %s has no string key", rc.Address)
		}
		a := rc.Change.Actions
		if a.NoOp() || a.Read() {
			continue
		}
		before, _ := tfhosts.FromTriggers(object(rc.Change.Before)["triggers_replace"])
		after, known := tfhosts.FromTriggers(object(rc.Change.After)["triggers_replace"])
		byName[name] = NodeChange{
			Name: name, Deploys: a.Create() || a.Replace(), Leaves: a.Delete(),
			Before: before, After: after, Unknown: !known && rc.Change.After != nil, Reason: reasons[rc.ActionReason],
		}
	}
	return inOrder(byName), nil
}

// inOrder returns changes sorted by node.
func inOrder(byName map[string]NodeChange) []NodeChange {
	changes := make([]NodeChange, 0, len(byName))
	for _, name := range tfhosts.SortedNames(byName) {
		changes = append(changes, byName[name])
	}
	return changes
}
