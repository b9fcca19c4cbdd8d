package bootstrap

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// hostSet has the hosts of the circuits in a plan. Selections, waves and batches all turn a part of it into the targets of
// another plan: see limitTo.
type hostSet struct {
	planned *tofu.Planned
	hosts   map[string]*circuitHost // by name
	parts   []*part                 // those of all hosts, in the order of the plan
}

// circuitHost is a host of one or more circuits.
type circuitHost struct {
	// name is its key in hosts, or the name of its node. If a key stands for several machines, it is KEY@ADDRESS.
	name string
	// words select it, too: its keys and its address, and as tags the names of its circuits and the tags of its node.
	words []string
	// address and machine are "" if they are known only after the apply. See provider.Machine.
	address, machine string
	// node is "" unless the host is a node of the setup.
	node  string
	parts []*part
}

// part has the instances of one circuit on one host. In a rollout, each node and each other resource is a part, too.
type part struct {
	// unit is the address of the circuit or resource, without the keys of instances. host is "" for other resources.
	unit, host string
	// circuit is nil for steps that are no longer in a circuit, or that were written as resources.
	circuit   *circuit.Circuit
	instances []tofu.Change
}

// listHosts returns the hosts of all circuits. Only OpenTofu can evaluate them, so it makes a plan that reads no step. flags
// are further flags of that plan.
func (s *session) listHosts(ctx context.Context, flags []string) (*hostSet, error) {
	s.Steps.OnlyList(true)
	defer s.Steps.OnlyList(false)
	o := s.planOptions(append(flags, "-refresh=false"))
	o.Out, o.Shown, o.JSONInto, o.Destroy, o.RefreshOnly = s.tofu.NewPlan(), true, nil, false, false
	if _, err := s.tofu.Plan(ctx, o, nil); err != nil {
		return nil, s.explain(ctx, err)
	}
	planned, err := s.readPlan(ctx, o.Out)
	if err != nil {
		return nil, err
	}
	return s.hostsOf(planned), nil
}

// circuitOf returns the name of the circuit of a step, and the key of its host. Both are "" for a step that was written as a
// resource.
func circuitOf(c tofu.Change) (name, key string) {
	_, resource, _ := strings.Cut(c.Resource, ".")
	name, _, inCircuit := strings.Cut(resource, "__")
	if key, _, _ = strings.Cut(c.Key, "/"); !inCircuit || key == "" {
		return "", ""
	}
	return name, key
}

// resourceOf returns the address of the resource of an instance, with the keys of its modules.
func resourceOf(c tofu.Change) string { return strings.TrimPrefix(c.Module+"."+c.Resource, ".") }

// hostsOf returns the hosts of the steps in a plan.
func (s *session) hostsOf(planned *tofu.Planned) *hostSet {
	type entry struct{ module, circuit, key, resource string } // of a circuit's hosts
	entryOf := func(c tofu.Change) entry {
		if name, key := circuitOf(c); name != "" {
			return entry{module: c.Module, circuit: name, key: key}
		}
		return entry{module: c.Module, resource: c.Address}
	}
	all := slices.DeleteFunc(slices.Clone(planned.Others), func(c tofu.Change) bool { return !isStep(c) || s.Steps == nil })
	logins := map[entry]any{}
	for _, c := range all { // a host that moves has its new address
		if e := entryOf(c); c.After != nil {
			logins[e] = c.After["ssh"]
		} else if _, known := logins[e]; !known {
			logins[e] = c.Before["ssh"]
		}
	}
	places := map[string]map[string]bool{} // by key
	found := map[entry]circuitHost{}
	for e, ssh := range logins {
		var h circuitHost
		if h.machine = provider.Machine(ssh); h.machine != "" {
			h.address, h.node = provider.Address(ssh), s.Steps.NodeOf(ssh)
		}
		if found[e] = h; places[e.key] == nil {
			places[e.key] = map[string]bool{}
		}
		places[e.key][cmp.Or(h.address, e.module)] = true
	}

	set := &hostSet{planned: planned, hosts: map[string]*circuitHost{}}
	for _, c := range all {
		e := entryOf(c)
		h := found[e]
		if h.name = cmp.Or(h.node, e.key, h.address, e.resource); h.name == e.key && h.node == "" && len(places[e.key]) > 1 {
			h.name += "@" + cmp.Or(h.address, e.module, "root")
		}
		if set.hosts[h.name] == nil {
			h.words = append(tfhosts.NodeChoices(map[string]tfhosts.SetupNode{"": s.Setup.Nodes[h.node]})[""], cmp.Or(h.address, h.name))
			set.hosts[h.name] = &h
		}
		host, module := set.hosts[h.name], tofu.WithoutKeys(c.Module)
		unit := strings.TrimPrefix(module+".circuit."+e.circuit, ".")
		i := slices.IndexFunc(host.parts, func(p *part) bool { return p.unit == unit })
		if i < 0 {
			i, host.parts = len(host.parts), append(host.parts, &part{unit: unit, host: h.name, circuit: s.tofu.Circuit(module, e.circuit)})
			set.parts = append(set.parts, host.parts[i])
		}
		host.parts[i].instances = append(host.parts[i].instances, c)
		for _, word := range []string{e.key, "@" + e.circuit} {
			if e.key != "" && !slices.Contains(host.words, word) {
				host.words = append(host.words, word)
			}
		}
	}
	return set
}

// choices returns the hosts for selectors.
func (set *hostSet) choices() tfhosts.Choices {
	all := tfhosts.Choices{}
	for name, h := range set.hosts {
		all[name] = h.words
	}
	return all
}

// withNodes returns the hosts and the nodes of the setup for selectors, and the word for them in errors.
func (set *hostSet) withNodes(setup *tfhosts.Setup) (all tfhosts.Choices, noun string) {
	all, noun = tfhosts.NodeChoices(setup.Nodes), "node"
	for name, h := range set.hosts {
		all[name], noun = slices.Concat(all[name], h.words), "host"
	}
	return all, noun
}

// selectFrom returns the names of the selected hosts. Each selector must match one of them, or a node of the setup.
func (set *hostSet) selectFrom(setup *tfhosts.Setup, patterns []string) ([]string, error) {
	all, noun := set.withNodes(setup)
	if _, err := all.Select(noun, patterns); err != nil {
		return nil, err
	}
	return set.choices().Matching(patterns), nil
}

// limit keeps plans to some parts. The zero value does not limit them.
type limit struct {
	// flags cover no node, unless you add targets for nodes.
	flags []string
	// within has the addresses of the instances, and leftOut the machines without one.
	within, leftOut map[string]bool
	// held are the outputs that must not be evaluated, because they may read an instance that does not exist yet.
	held []string
}

// noNode is a target that keeps out the nodes that have none of their own.
const noNode = `-target=terraform_data.nixos[""]`

// stepResource matches the address of a step or handler in a tofu.Graph.
var stepResource = regexp.MustCompile(`^(module\.[^.]+\.)*` + steps.ResourcePrefix + `\w+\.[^. ]+$`)

// limitTo returns the limit for some parts. name is for the file with the targets.
//
// OpenTofu adds all instances of a resource that a target depends on, unless that resource is a target itself. So each step that the
// parts depend on gets a target with a key that no host can have. So does each other resource that was applied, unless steps can change it again.
func (s *session) limitTo(ctx context.Context, set *hostSet, parts []*part, name string) (limit, error) {
	l := limit{flags: []string{noNode}, within: map[string]bool{}, leftOut: map[string]bool{}, held: s.selection.held}
	for _, h := range set.hosts {
		l.leftOut[h.machine] = true
	}
	maps.Copy(l.leftOut, s.selection.leftOut)
	resources := map[string]bool{}
	for _, p := range parts {
		for _, c := range p.instances {
			if !s.applied[c.Address] { // a trigger such as timestamp() would run it again
				l.within[c.Address], resources[tofu.WithoutKeys(resourceOf(c))] = true, true
			}
		}
		if p.hasSteps() {
			delete(l.leftOut, set.hosts[p.host].machine)
		}
	}
	if len(l.within) == 0 {
		return l, nil
	}
	graph, err := s.tofu.Graph(ctx)
	if err != nil {
		return l, s.explain(ctx, err)
	}
	lines := tfhosts.SortedNames(l.within)
	isDone := map[string]bool{} // by resource that changes
	for _, c := range set.planned.Others {
		resource := tofu.WithoutKeys(resourceOf(c))
		if soFar, seen := isDone[resource]; c.Action != "" || c.Imported {
			isDone[resource] = s.applied[c.Address] && (soFar || !seen)
		}
	}
	for _, needed := range tfhosts.SortedNames(graph.Needs(tfhosts.SortedNames(resources)...)) {
		if stepResource.MatchString(needed) || isDone[needed] && !slices.ContainsFunc(tfhosts.SortedNames(graph.Needs(needed)), stepResource.MatchString) {
			lines = append(lines, needed+`[""]`)
		}
	}
	lacking := map[string]bool{}
	for _, c := range set.planned.Others { // a saved plan may have left out new hosts itself
		if isNew := c.Action == "create" || c.Action == "replace"; isStep(c) && (isNew && !l.within[c.Address] && !s.applied[c.Address] || s.args.savedPlan != "") {
			lacking[tofu.WithoutKeys(resourceOf(c))] = true
		}
	}
	for _, object := range tfhosts.SortedNames(graph) {
		output, isOutput := strings.CutPrefix(object, "output.")
		if isOutput && !slices.Contains(l.held, output) && slices.ContainsFunc(tfhosts.SortedNames(graph.Needs(object)), func(needed string) bool { return lacking[needed] }) {
			l.held = append(slices.Clip(l.held), output)
		}
	}
	if err := os.WriteFile(s.tofu.File(name), []byte(strings.Join(lines, "\n")+"\n"), 0o600); err != nil {
		return l, fmt.Errorf("writing the list of targets: %w", err)
	}
	l.flags = append(l.flags, "-target-file="+s.tofu.File(name))
	return l, nil
}

// use prepares the provider and the workspace for plans with the flags of a limit.
func (s *session) use(l limit) error {
	if s.within = l.within; s.Steps != nil {
		s.Steps.LeaveOut(l.leftOut)
	}
	return s.tofu.HoldOutputs(l.held)
}

// checkWithin refuses a plan that changes a host outside its limit. OpenTofu adds removed steps of a module to the plan
// of anything that depends on that module.
func (s *session) checkWithin(planned *tofu.Planned) error {
	var outside []string
	for _, c := range planned.Others {
		if login, _ := loginOf(c); s.within != nil && login != "" && c.Action != "" && !s.within[c.Address] {
			outside = append(outside, c.Address)
		}
	}
	if len(outside) == 0 {
		return nil
	}
	target, _, _ := strings.Cut(outside[0], `["`)
	return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("apply that first, on all hosts", tfhosts.Cmd("apply", "-target="+target)),
		fmt.Errorf("OpenTofu cannot plan these hosts without changing others: %s", listResources(outside)))
}
