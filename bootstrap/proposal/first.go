package proposal

import (
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// The user's resources that need no host go first, in the stage of machines. They may open a firewall for the deploy, or write a
// file that a system, a key or a step reads. OpenTofu knows none of these dependencies.

// onHost matches the addresses in a tofu.Graph that need a host: the nodes, steps, handlers, and data sources that read from hosts.
var onHost = regexp.MustCompile(`^(` + regexp.QuoteMeta(NodesComponent) + `|(module\.[^.]+\.)*(data\.)?` + steps.ResourcePrefix + `\w+\.[^. ]+)$`)

// WithoutHosts returns an unlimited scope without everything in a graph that needs a host, as if the user had excluded that.
func WithoutHosts(scope fleet.Scope, graph tofu.Graph) fleet.Scope {
	scope = scope.Without(nil)
	scope.Excludes = slices.DeleteFunc(tfhosts.SortedNames(graph), func(address string) bool { return !onHost.MatchString(address) })
	return scope
}

// MixesResourcesAndHosts reports whether a proposal changes resources of the user, and also covers hosts. Those count even if they have no
// changes yet.
func (p *Proposal) MixesResourcesAndHosts() bool {
	return len(p.Of(Resource)) > 0 && slices.ContainsFunc(p.Changes, func(c Change) bool { return c.Kind != Resource })
}

// PutResourcesFirst sets GoesFirst for the changed resources that need no host.
//
// A resource that is destroyed keeps its place if a later change may still need it, as the removal of a step needs its machine. So does
// what depends on it, unless it writes a file.
func (p *Proposal) PutResourcesFirst(graph tofu.Graph) {
	needs := func(c Change, is func(address string) bool) bool {
		return is(c.Component) || slices.ContainsFunc(tfhosts.SortedNames(graph.Needs(c.Component)), is)
	}
	isLater := func(c Change) bool { return c.Kind == Step || c.Kind == Resource && needs(c, onHost.MatchString) }
	later := Where(p.Pending(), isLater)
	removesLater := slices.ContainsFunc(later, Change.removesSomething)
	isStillNeeded := map[string]bool{}
	for _, c := range p.Of(Resource) {
		outlivesItsUsers := c.CreatesFirst && len(later) > 0 // create_before_destroy
		if machines.Destroys(c.Change) && (removesLater || outlivesItsUsers) {
			isStillNeeded[c.Component] = true
		}
	}
	isMachine := p.machinesOfSteps(graph)
	p.putFirst(graph, func(c Change) bool {
		mustWait := needs(c, func(address string) bool { return isStillNeeded[address] || isMachine[address] })
		if isLater(c) || isMachine[c.Component] {
			return false
		}
		return p.MayWrite(c) || !mustWait
	})
}

// machinesOfSteps returns the changed resources that may be new machines of steps, without an entry in the file of the machines. They stay in
// the apply of their steps, which waits until they have booted. A plan in between would not.
func (p *Proposal) machinesOfSteps(graph tofu.Graph) map[string]bool {
	var all, withUnknownLogin []string
	for _, c := range Where(p.Changes, func(c Change) bool { return c.Kind == Step }) {
		resource := tofu.WithoutKeys(c.ResourceAddress())
		all = append(all, resource)
		if c.Unknown["ssh"] == true {
			withUnknownLogin = append(withUnknownLogin, resource)
		}
	}
	for _, address := range p.Plan.DataSources {
		if source := tofu.WithoutKeys(address); onHost.MatchString(source) {
			withUnknownLogin = append(withUnknownLogin, source)
		}
	}
	isNeeded, mayGiveLogin := graph.Needs(all...), graph.Needs(withUnknownLogin...)
	found := map[string]bool{}
	for _, c := range p.Of(Resource) {
		mayKeepAddress := isNeeded[c.Component] && c.Action == "replace" && !p.MayWrite(c)
		if mayKeepAddress || mayGiveLogin[c.Component] && c.After["filename"] == nil {
			found[c.Component] = true
		}
	}
	return found
}

// KeepNewHosts marks the logins of steps as unknown if they were in an earlier proposal, so that their apply still waits for a machine that had
// to go first.
func (p *Proposal) KeepNewHosts(earlier *Proposal) {
	shown := byKey(earlier.Changes)
	for _, c := range p.Of(Step) {
		if c.Unknown != nil && shown[c.key()].Unknown["ssh"] == true {
			c.Unknown["ssh"] = true
		}
	}
}

// putFirst sets GoesFirst for some of the changed resources, and for those that they depend on.
func (p *Proposal) putFirst(graph tofu.Graph, is func(Change) bool) {
	var chosen []string
	for _, c := range Where(p.Of(Resource), is) {
		chosen = append(chosen, c.Component)
	}
	needed := graph.Needs(slices.Clone(chosen)...)
	for i, c := range p.Changes {
		isChosen := needed[c.Component] || slices.Contains(chosen, c.Component)
		if isChosen && c.Kind == Resource && c.IsPending() {
			p.Changes[i].GoesFirst = true
		}
	}
}

// comesLater reports whether a change is of a resource, and is not in the stage of machines.
func (c Change) comesLater() bool { return c.Kind == Resource && c.IsPending() && !c.GoesFirst }

// ScopeOfWriters narrows a proposal of WithoutHosts to the resources that may write files, and what they depend on. awaiting are the nodes
// without an address. ok is false if there are no such resources.
func (p *Proposal) ScopeOfWriters(graph tofu.Graph, awaiting []string) (scope fleet.Scope, ok bool) {
	p.putFirst(graph, func(c Change) bool { return (p.MayWrite(c) || c.Triggered) && c.Placeholder(awaiting) == "" }) // a later plan has no trigger
	scope = p.Scope
	for _, c := range Where(p.Changes, Change.comesLater) {
		scope.Excludes = append(slices.Clip(scope.Excludes), c.Address)
	}
	scope.HeldOutputs = p.LaterOutputs(graph)
	return scope, p.WritesFirst()
}

// LaterOutputs returns the outputs that read something that comes after the stage of machines. The apply of that stage would evaluate them if
// they also read one of its resources, and fail for an instance that does not exist yet.
func (p *Proposal) LaterOutputs(graph tofu.Graph) (outputs []string) {
	isLater := map[string]bool{}
	for _, c := range Where(p.Changes, Change.comesLater) {
		isLater[c.Component] = len(p.Machines) == 0
	}
	for _, object := range tfhosts.SortedNames(graph) {
		output, isOutput := strings.CutPrefix(object, "output.")
		if !isOutput || output == "nodes" || output == "machines" {
			continue
		}
		if slices.ContainsFunc(tfhosts.SortedNames(graph.Needs(object)), func(read string) bool { return isLater[read] || onHost.MatchString(read) }) {
			outputs = append(outputs, output)
		}
	}
	return outputs
}

// removesSomething reports whether a change destroys a resource of the user, or removes what a step has put on its host.
func (c Change) removesSomething() bool {
	if c.Kind != Step {
		return machines.Destroys(c.Change)
	}
	c.After = nil
	return (c.Action == "delete" || c.Action == "replace") && c.changesHost()
}

// WritesFirst reports whether the stage of machines may write files, so that the hosts may get more than the proposal shows.
func (p *Proposal) WritesFirst() bool {
	return slices.ContainsFunc(p.Of(Resource), func(c Change) bool { return (c.GoesFirst || len(p.Machines) > 0) && p.MayWrite(c) })
}

// AfterFailedResources returns the components that cannot be planned without trying a resource of the first stage again. applied has the
// addresses that have succeeded.
func (p *Proposal) AfterFailedResources(applied map[string]bool, graph tofu.Graph) map[string]bool {
	var failed []string
	for _, c := range Where(p.Changes, func(c Change) bool { return c.GoesFirst && !applied[c.Address] }) {
		failed = append(failed, c.Component)
	}
	waits := map[string]bool{}
	for _, c := range p.Changes {
		needed := graph.Needs(tofu.WithoutKeys(c.ResourceAddress()))
		if slices.ContainsFunc(failed, func(resource string) bool { return needed[resource] || resource == c.Component }) {
			waits[c.Component] = true
		}
	}
	return waits
}

// Repeats returns the resources of the user that the proposal would change again, although a run has begun them. A trigger such as
// timestamp() does that.
func (p *Proposal) Repeats(begun []Change) []Change {
	isBegun := byKey(begun)
	return Where(p.Of(Resource), func(c Change) bool { return isBegun[c.key()].IsPending() })
}

// ScopeWithout returns the scope of the proposal without some resources of the user. What depends on them stays in it.
func (p *Proposal) ScopeWithout(resources []Change, graph tofu.Graph) fleet.Scope {
	s := Selecting{Changes: Where(p.Changes, Change.InGraph), Applied: map[string]bool{}, Graph: graph}
	for _, c := range resources {
		s.Applied[c.Address] = true
	}
	only := p.Select(s)
	only.HasResources = p.Scope.HasResources()
	for _, c := range resources { // OpenTofu updates only outputs whose resources are targets
		only.Frozen = append(only.Frozen, c.Component)
	}
	return p.Scope.With(only)
}

// scopeOf returns the scope with only some resources of the user, and what they depend on.
func (p *Proposal) scopeOf(resources []Change) fleet.Scope {
	scope := fleet.Scope{SkipRefresh: p.Scope.SkipRefresh}
	for _, c := range resources {
		scope.Targets = append(scope.Targets, c.Address)
		if c.Reason == "requested" {
			scope = scope.Replacing(c.Address)
		}
	}
	if p.Scope.Only != nil {
		for _, resource := range slices.Concat(p.Scope.Only.Machines, p.Scope.Only.Frozen) {
			if !onHost.MatchString(resource) {
				scope.Targets = append(scope.Targets, fleet.NoInstance(resource))
			}
		}
	}
	return scope
}
