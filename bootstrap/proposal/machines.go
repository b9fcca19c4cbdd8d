package proposal

import (
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// AddMachines adds the changes of machines and the hosts that have to be met, and marks the changes that await them.
func (p *Proposal) AddMachines(s *tfhosts.Setup, changes machines.Changes, unmet []string) {
	p.Machines = changes
	p.machinesFile = s.MachinesFile
	names := tfhosts.Sorted(slices.Concat(tfhosts.SortedNames(changes), unmet))
	if len(names) == 0 {
		return
	}
	_, readsFile := p.Plan.Files[s.MachinesFile]
	for i := range p.Changes {
		c := &p.Changes[i]
		values := fmt.Sprint(c.Before, c.After)
		for _, name := range names {
			isOn := c.IsOn(s, name)
			if c.Kind == System || readsFile || isOn || mentions(values, s, name) { // any system may import the file
				c.Awaits = append(c.Awaits, name)
			}
			if isOn && changes[name].Action == machines.Replaced && c.Action == "" && c.After != nil {
				c.Action = "replace" // the new machine has nothing, although it may have the same address
			}
			c.GoesFirst = c.GoesFirst || slices.Contains(changes[name].Loses, c.Address)
		}
	}
	for _, name := range tfhosts.SortedNames(changes) {
		p.Changes = append(p.Changes, Outside(Machine, name, "", "update", changes[name].String()))
	}
	for _, name := range unmet {
		p.Changes = append(p.Changes, Outside(Contact, name, "", "create", ""))
	}
}

// AddUpdates moves the machines that are updated in place to the stage of machines, if the proposal also changes a host: that host may be on one
// of them, or behind one. The run then waits for their hosts, except for those that were silent before and have nothing to do.
func (p *Proposal) AddUpdates(s *tfhosts.Setup, isSilent func(machine string) bool) {
	work := Where(p.Pending(), func(c Change) bool { return c.changesHost() || !c.InGraph() })
	if len(work) == 0 {
		return
	}
	p.Updates = map[string][]string{}
	for name, addresses := range machines.Updated(s, p.Plan) {
		if p.Machines[name].EndsOld() {
			continue
		}
		for i, c := range p.Changes {
			if slices.Contains(addresses, c.Address) {
				p.Changes[i].GoesFirst = true
			}
		}
		isOnIt := func(c Change) bool { return c.Host == name || c.IsOn(s, name) }
		isInRun := slices.ContainsFunc(p.Changes, isOnIt)
		if slices.ContainsFunc(work, isOnIt) || isInRun && !isSilent(name) {
			p.Updates[name] = addresses
		}
	}
}

// RepeatedSteps returns the steps that run again because their machine is replaced, whatever OpenTofu has planned for them.
func (p *Proposal) RepeatedSteps(s *tfhosts.Setup) []Change {
	return Where(p.Of(Step), func(step Change) bool {
		return step.After != nil && slices.ContainsFunc(step.Awaits, func(name string) bool {
			return p.Machines[name].Action == machines.Replaced && step.IsOn(s, name)
		})
	})
}

// IsOn reports whether a change is a system or a step on a machine.
func (c Change) IsOn(s *tfhosts.Setup, machine string) bool {
	if c.Kind != Step {
		return c.Kind == System && c.Host == machine
	}
	_, key := fleet.CircuitOf(c.Change)
	return machines.IsOn(s, machine, key, c.Before["ssh"]) || machines.IsOn(s, machine, key, c.After["ssh"])
}

// mentions reports whether a text has a value that a machine has now: its address, its ID, or the placeholder for them.
func mentions(text string, s *tfhosts.Setup, machine string) bool {
	m := s.Machines[machine]
	return slices.ContainsFunc([]string{m.Host, m.ID, nodes.Placeholder(machine)}, func(value string) bool {
		return value != "" && strings.Contains(text, value)
	})
}

// Placeholder returns one of some nodes whose placeholder the change would store, or "".
func (c Change) Placeholder(awaiting []string) string {
	for _, name := range awaiting {
		if c.Kind != System && strings.Contains(fmt.Sprint(c.After), nodes.Placeholder(name)) {
			return name
		}
	}
	return ""
}

// ScopeOfMachines returns the scope of the stage of machines. It has no node, no step, and nothing with the placeholder of a node that
// awaits its machine. Targeting the machines instead would miss their routes and firewalls.
func (p *Proposal) ScopeOfMachines(awaiting []string) fleet.Scope {
	if len(p.Machines) == 0 && p.Scope.IsLimited() {
		return p.scopeOf(Where(p.Changes, func(c Change) bool { return c.GoesFirst }))
	}
	except := map[string]bool{NodesComponent: true}
	for _, c := range p.Changes {
		if c.Kind == Step {
			except[c.ResourceAddress()] = true
		} else if c.Placeholder(awaiting) != "" || len(p.Machines) == 0 && c.comesLater() {
			except[c.Address] = true
		}
	}
	if p.Scope.Only != nil {
		for _, resource := range p.Scope.Only.Skipped {
			except[resource] = true
		}
	}
	for _, address := range p.Plan.DataSources {
		if strings.Contains("."+address, ".data."+steps.ResourcePrefix) {
			except[address] = true
		}
	}
	return p.Scope.Without(tfhosts.SortedNames(except))
}
