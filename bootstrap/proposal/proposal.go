// Package proposal has the one value that says everything that a run will do. It is shown, approved once, and applied in the stages of
// package schedule. Check compares each later plan with it. The package does no I/O.
package proposal

import (
	"maps"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Kind is what a change is about.
type Kind string

// The first three kinds are resources in the graph. OpenTofu does not know the others.
const (
	Resource Kind = "resource" // of the user
	System   Kind = "system"   // the resource of a node
	Step     Kind = "step"     // a step or a handler
	Machine  Kind = "machine"  // an entry in the file of the machines
	Contact  Kind = "contact"  // the first login to a machine
	Install  Kind = "install"  // the permission to erase the disks of a node
	Key      Kind = "key"
	Reboot   Kind = "reboot"
)

// NodesComponent is the component of all nodes.
const NodesComponent = "terraform_data.nixos"

// Change is one thing that a run does, or has found unchanged.
type Change struct {
	Kind Kind
	// Host is "" for the user's resources. Component is the address of its circuit or resource, without the keys of instances.
	Host, Component string
	// Change has only Address and Action outside the graph. If Action is "", nothing changes.
	tofu.Change
	// Digest stands for the content of a change outside the graph.
	Digest string
	// Content is equal for the keys of two nodes if they have the same content and units. It is never stored or shown.
	Content string
	// Lines describe the keys of a node in a plan. Its first key has them.
	Lines []string
	Role  Role
	// Awaits are the machines whose new values may still alter it.
	Awaits []string
	// GoesFirst is set for a resource of the stage of machines: a machine, or another resource that needs no host.
	GoesFirst bool
	// WithSystem is set for a key or a reboot that is a part of the deploy of its node.
	WithSystem bool
}

// Role is the role of a step in its circuit.
type Role struct {
	// Position counts the steps from 1. It is 0 for a handler and a removed step.
	Position int
	// AwaitsAll is the last position that must be done on all hosts before the step runs.
	AwaitsAll int
	// NotifiedFrom is the first position that notifies a handler.
	NotifiedFrom int
	// RunsHandler is set for a handler that is going to run. EndsCircuit is set for a wait_for that only other waits follow.
	RunsHandler, RunsOnce, EndsCircuit bool
}

// IsPending reports whether there is something to apply.
func (c Change) IsPending() bool { return c.Action != "" || c.Imported }

// InGraph reports whether OpenTofu applies the change.
func (c Change) InGraph() bool { return c.Kind == Resource || c.Kind == System || c.Kind == Step }

// IsJob reports whether the change is a key or a reboot of a node that is not deployed.
func (c Change) IsJob() bool { return (c.Kind == Key || c.Kind == Reboot) && !c.WithSystem }

// Leaves reports whether the change removes a node from the state.
func (c Change) Leaves() bool { return c.Kind == System && c.Action == "delete" }

// Deploys reports whether the change is the deploy of a system.
func (c Change) Deploys() bool {
	return c.Kind == System && (c.Action == "create" || c.Action == "replace")
}

// RunsHandler reports whether the change is a handler that is going to run.
func (c Change) RunsHandler() bool { return c.Role.RunsHandler }

// Part names the changes that succeed or fail together: those of a circuit on one host, of a node, or of a resource.
type Part struct{ Component, Host string }

// Part returns the part of the change.
func (c Change) Part() Part { return Part{c.Component, c.Host} }

// HasSteps reports whether the part belongs to a host of a circuit.
func (p Part) HasSteps() bool { return p.Host != "" && p.Component != NodesComponent }

// Circuit is a component of steps. Steps that are in no circuit have one without a name.
type Circuit struct {
	Name    string
	Rollout tfhosts.Rollout
	// Awaited is language.Circuit.Awaited.
	Awaited []string
	// Hosts has those that do not only lose their steps.
	Hosts map[string]bool
}

// Proposal is everything that a run will do.
type Proposal struct {
	Scope fleet.Scope
	Plan  *tofu.Planned
	Hosts fleet.Hosts
	// Changes include the resources that stay as they are.
	Changes  []Change
	Circuits map[string]Circuit // by component
	Machines machines.Changes
	// Updates has the addresses of the machines that are updated in place, by the names of the hosts that the run then waits for.
	Updates map[string][]string
	// Decisions has the judgement of each node in the scope, and of those that the scope leaves out although the user has not.
	Decisions map[string]decide.Decision
	// Rows describe the change of each node, as the plan shows it. They are nil until the run has built what it is going to build.
	Rows []tfhosts.PlannedNode
	// Needs are the changes that need consent.
	Needs []consent.Need
	// State is the lineage and serial of the state of the plan.
	State string
	// Sources is set if the run can change resources of the user.
	Sources Sources
	// Dependencies has the components that each component depends on. It is nil until UseGraph.
	Dependencies map[string]map[string]bool

	machinesFile string
}

// New returns the changes of a plan. circuitOf returns a circuit of a module without keys, or nil. Steps that are on none of the hosts
// count as resources of the user.
func New(scope fleet.Scope, plan *tofu.Planned, hosts fleet.Hosts, circuitOf func(module, name string) *language.Circuit) *Proposal {
	p := &Proposal{Scope: scope, Plan: plan, Hosts: hosts, Circuits: map[string]Circuit{}}
	for _, c := range plan.NodeResources {
		p.Changes = append(p.Changes, Change{Kind: System, Host: c.Key, Component: NodesComponent, Change: c})
	}
	hostOf := map[string]string{}
	for _, h := range hosts {
		for _, c := range h.Steps {
			hostOf[c.Address] = h.Name
		}
	}
	roles := map[string]map[string]Role{} // by component and resource
	for _, c := range plan.Others {
		change := Change{Kind: Resource, Component: tofu.WithoutKeys(c.ResourceAddress()), Change: c}
		if fleet.IsStep(c) {
			change.Kind = Step
		}
		if host, ok := hostOf[c.Address]; ok {
			module := tofu.WithoutKeys(c.Module)
			name, _ := fleet.CircuitOf(c)
			change.Host = host
			change.Component = strings.TrimPrefix(module+".circuit."+name, ".")
			if roles[change.Component] == nil {
				p.Circuits[change.Component], roles[change.Component] = describe(circuitOf(module, name))
			}
			if c.After != nil {
				change.Role = roles[change.Component][c.Resource]
				change.Role.RunsHandler = change.Role.RunsHandler && (c.Action == "create" || c.Action == "replace")
				p.Circuits[change.Component].Hosts[host] = true
			}
		}
		p.Changes = append(p.Changes, change)
	}
	return p
}

// describe returns a circuit, which may be nil, and the roles of its resources.
func describe(c *language.Circuit) (Circuit, map[string]Role) {
	roles := map[string]Role{}
	if c == nil {
		return Circuit{Hosts: map[string]bool{}}, roles
	}
	endsCircuit := true
	for i, step := range slices.Backward(c.Steps) {
		endsCircuit = endsCircuit && step.Module.Name == "wait_for"
		roles[c.Address(step)] = Role{Position: i + 1, AwaitsAll: c.AwaitsEverywhere(i), RunsOnce: step.RunOnce, EndsCircuit: endsCircuit}
	}
	for _, h := range c.Handlers {
		notifiers := c.Notifiers(h.Name)
		first := slices.IndexFunc(c.Steps, func(s *language.Step) bool { return slices.Contains(notifiers, s) })
		roles[c.HandlerAddress(h)] = Role{RunsHandler: true, NotifiedFrom: first + 1}
	}
	return Circuit{Name: c.Name, Rollout: c.Rollout, Awaited: c.Awaited(), Hosts: map[string]bool{}}, roles
}

// Outside returns a change of a host that is not in the graph. name distinguishes it from others of its kind on the host, and may be "".
func Outside(kind Kind, host, name, action, digest string) Change {
	address := strings.TrimSuffix(string(kind)+" "+host+"/"+name, "/")
	return Change{Kind: kind, Host: host, Component: NodesComponent, Change: tofu.Change{Address: address, Action: action}, Digest: digest}
}

// Where returns the changes for which is returns true.
func Where(changes []Change, is func(Change) bool) (found []Change) {
	for _, c := range changes {
		if is(c) {
			found = append(found, c)
		}
	}
	return found
}

// HostsOf returns the sorted hosts of some changes.
func HostsOf(changes []Change) []string {
	hosts := map[string]bool{}
	for _, c := range changes {
		hosts[c.Host] = true
	}
	delete(hosts, "")
	return tfhosts.SortedNames(hosts)
}

// Pending returns the changes that have something to apply.
func (p *Proposal) Pending() []Change { return Where(p.Changes, Change.IsPending) }

// Of returns the pending changes of a kind.
func (p *Proposal) Of(kind Kind) []Change {
	return Where(p.Changes, func(c Change) bool { return c.Kind == kind && c.IsPending() })
}

// IsEmpty reports whether there is nothing to apply, not even an output.
func (p *Proposal) IsEmpty() bool {
	return !p.Plan.HasChanges && !slices.ContainsFunc(p.Changes, Change.IsPending)
}

// Deployed returns the sorted nodes that get a system.
func (p *Proposal) Deployed() (names []string) {
	for _, c := range p.Plan.Nodes {
		if c.Deploys {
			names = append(names, c.Name)
		}
	}
	return names
}

// HasMoves reports whether a moved block renames a resource. Until that is stored, OpenTofu refuses to plan only some hosts.
func (p *Proposal) HasMoves() bool {
	return slices.ContainsFunc(p.Changes, func(c Change) bool { return c.Was != "" })
}

// ScopeAfter returns the scope for a later plan, once these addresses were applied. It also replaces what replace_triggered_by
// replaces now: when the trigger has been applied, OpenTofu no longer does that by itself.
func (p *Proposal) ScopeAfter(applied map[string]bool) fleet.Scope {
	scope := p.Scope
	for _, c := range p.Changes {
		if c.Triggered {
			scope = scope.Replacing(c.Address)
		}
	}
	return scope.After(applied)
}

// UseGraph sets Dependencies.
func (p *Proposal) UseGraph(graph tofu.Graph) {
	resources := map[string]map[string]bool{NodesComponent: {NodesComponent: true}} // by component
	for _, c := range p.Changes {
		if c.Kind == Step || c.Kind == Resource && c.IsPending() {
			if resources[c.Component] == nil {
				resources[c.Component] = map[string]bool{}
			}
			resources[c.Component][tofu.WithoutKeys(c.ResourceAddress())] = true
		}
	}
	p.Dependencies = map[string]map[string]bool{}
	for component, own := range resources {
		needed := graph.Needs(tfhosts.SortedNames(own)...)
		p.Dependencies[component] = map[string]bool{}
		for other, theirs := range resources {
			isNeeded := slices.ContainsFunc(slices.Collect(maps.Keys(theirs)), func(resource string) bool { return needed[resource] })
			p.Dependencies[component][other] = isNeeded && other != component
		}
	}
}

// MustGetReady returns the circuits that others wait for, and that are ready only when their last wait_for is met after a handler. That check
// is not in OpenTofu's graph, so they need a stage of their own.
func (p *Proposal) MustGetReady() map[string]bool {
	awaited := map[string]bool{}
	for component, c := range p.Circuits {
		for _, name := range c.Awaited {
			awaited[strings.TrimSuffix(component, c.Name)+name] = true
		}
	}
	hasHandler := map[string]bool{}
	for _, c := range Where(p.Changes, Change.RunsHandler) {
		hasHandler[c.Component] = true
	}
	components := map[string]bool{}
	for _, c := range p.Changes {
		_, step, _ := strings.Cut(c.Resource, "__")
		isAwaited := awaited[c.Component] || c.Action == "update" && awaited[language.ResourceName(c.Component, step)]
		if c.Role.EndsCircuit && hasHandler[c.Component] && isAwaited {
			components[c.Component] = true
		}
	}
	return components
}

// SameHosts reports whether two components are circuits with the same hosts.
func (p *Proposal) SameHosts(a, b string) bool {
	return len(p.Circuits[a].Hosts) > 0 && maps.Equal(p.Circuits[a].Hosts, p.Circuits[b].Hosts)
}

// BesidesSystems describes the changes that a rollback cannot undo, as in "the keys of web1; the steps on db1, db2", or returns "".
func BesidesSystems(changes []Change) string {
	p := Proposal{Changes: changes}
	var parts []string
	if hosts := HostsOf(p.Of(Key)); len(hosts) > 0 {
		parts = append(parts, "the keys of "+tfhosts.SomeOf(hosts))
	}
	if hosts := HostsOf(p.Of(Step)); len(hosts) > 0 {
		parts = append(parts, "the steps on "+tfhosts.SomeOf(hosts))
	}
	var resources []string
	for _, c := range p.Of(Resource) {
		resources = append(resources, c.Component) // every login on a host can read this, so it has no keys of instances
	}
	if len(resources) > 0 {
		parts = append(parts, "the resources "+tfhosts.SomeOf(tfhosts.Sorted(resources)))
	}
	return strings.Join(parts, "; ")
}
