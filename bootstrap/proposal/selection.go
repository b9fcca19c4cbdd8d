package proposal

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// stepResource matches the address of a step or handler in a tofu.Graph.
var stepResource = regexp.MustCompile(`^(module\.[^.]+\.)*` + steps.ResourcePrefix + `\w+\.[^. ]+$`)

// Selecting describes a plan of only some changes of a proposal. Selections, waves and batches are all such plans.
type Selecting struct {
	// Changes may include some that are not pending, so that the plan reads them.
	Changes []Change
	// Applied has the addresses that must not be planned again: a trigger such as timestamp() would repeat them.
	Applied map[string]bool
	// Graph is needed if NeedsGraph returns true.
	Graph tofu.Graph
	// MayLackHosts is set if the proposal itself may have left out hosts that are not in the state yet.
	MayLackHosts bool
	// KeepsMachines leaves the resources as they are that the output "machines" depends on.
	KeepsMachines bool
}

// NeedsGraph reports whether Select needs Selecting.Graph for some changes.
func NeedsGraph(changes []Change) bool {
	return slices.ContainsFunc(changes, func(c Change) bool { return c.Kind == Step || c.Kind == Resource })
}

// Select returns the selection for some changes. It stays within the selection of the proposal.
func (p *Proposal) Select(s Selecting) fleet.Selection {
	only := fleet.Selection{LeftOut: map[string]bool{}}
	if outer := p.Scope.Only; outer != nil {
		only.Machines = outer.Machines
		only.HeldOutputs = slices.Clone(outer.HeldOutputs)
		maps.Copy(only.LeftOut, outer.LeftOut)
	}
	for _, h := range p.Hosts.WithSteps() {
		only.LeftOut[h.Endpoint] = true
	}
	only.Nodes = HostsOf(Where(s.Changes, func(c Change) bool { return c.Component == NodesComponent }))
	instances := map[string]bool{}
	resources := map[string]bool{}
	for _, c := range s.Changes {
		if c.Part().HasSteps() {
			delete(only.LeftOut, p.Hosts[c.Host].Endpoint)
		}
		if c.Component != NodesComponent && !s.Applied[c.Address] {
			instances[c.Address] = true
			resources[tofu.WithoutKeys(c.ResourceAddress())] = true
		}
	}
	if len(instances) == 0 {
		return only
	}
	only.Instances = tfhosts.SortedNames(instances)
	needed := s.Graph.Needs(tfhosts.SortedNames(resources)...)
	only.Frozen = p.frozen(s, needed)
	if s.KeepsMachines {
		only.Machines = slices.DeleteFunc(p.MachineResources(s.Graph), func(resource string) bool { return !needed[resource] })
	}
	for _, output := range p.outputsThatLack(s, instances, only.Machines) {
		if !slices.Contains(only.HeldOutputs, output) {
			only.HeldOutputs = append(only.HeldOutputs, output)
		}
	}
	return only
}

// frozen returns the needed resources that must stay as they are: all steps, and each other resource that was applied, unless steps
// can change it again.
func (p *Proposal) frozen(s Selecting, needed map[string]bool) []string {
	isApplied := map[string]bool{} // by resource that changes
	for _, c := range Where(p.Pending(), func(c Change) bool { return c.Kind == Resource }) {
		soFar, seen := isApplied[c.Component]
		isApplied[c.Component] = s.Applied[c.Address] && (soFar || !seen)
	}
	return slices.DeleteFunc(tfhosts.SortedNames(needed), func(resource string) bool {
		isFrozenAlready := p.Scope.Only != nil && slices.Contains(p.Scope.Only.Frozen, resource)
		if isFrozenAlready || stepResource.MatchString(resource) {
			return false
		}
		return !isApplied[resource] || slices.ContainsFunc(tfhosts.SortedNames(s.Graph.Needs(resource)), stepResource.MatchString)
	})
}

// outputsThatLack returns the outputs that may read a step or a machine that exists neither in the state nor among the instances.
func (p *Proposal) outputsThatLack(s Selecting, instances map[string]bool, machines []string) (outputs []string) {
	lacking := map[string]bool{}
	for _, resource := range machines {
		lacking[resource] = true
	}
	for _, c := range p.Changes {
		isNew := c.Action == "create" || c.Action == "replace"
		isMissing := isNew && !instances[c.Address] && !s.Applied[c.Address]
		if c.Kind == Step && (isMissing || s.MayLackHosts) {
			lacking[tofu.WithoutKeys(c.ResourceAddress())] = true
		}
	}
	for _, object := range tfhosts.SortedNames(s.Graph) {
		output, isOutput := strings.CutPrefix(object, "output.")
		if isOutput && slices.ContainsFunc(tfhosts.SortedNames(s.Graph.Needs(object)), func(needed string) bool { return lacking[needed] }) {
			outputs = append(outputs, output)
		}
	}
	return outputs
}

// WithUnchanged returns some changes, and the unchanged instances of their parts that have drifted: the refresh may have found a new
// revision, which runs a handler. With all, it returns all instances of these parts.
func (p *Proposal) WithUnchanged(changes []Change, all bool) []Change {
	parts := map[Part]bool{}
	drifted := map[string]bool{}
	for _, c := range changes {
		parts[c.Part()] = true
	}
	for _, c := range p.Plan.Drift {
		drifted[c.Address] = true
	}
	return append(Where(p.Changes, func(c Change) bool {
		return c.Part().HasSteps() && parts[c.Part()] && !c.IsPending() && (all || drifted[c.Address])
	}), changes...)
}

// MachineResources returns the resources of the user that the output "machines" depends on.
func (p *Proposal) MachineResources(graph tofu.Graph) []string {
	needed := graph.Needs("output.machines")
	found := map[string]bool{}
	for _, c := range p.Changes {
		if c.Kind == Resource && needed[c.Component] {
			found[c.Component] = true
		}
	}
	return tfhosts.SortedNames(found)
}
