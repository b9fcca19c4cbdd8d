package proposal

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// NeedsOfGraph returns the needs of the machines and of the user's resources. Nodes, steps and handlers have none: replacing them is
// how they are deployed (spec 004).
func (p *Proposal) NeedsOfGraph(known machines.Known) (needs []consent.Need) {
	changes := machines.Changes{}
	if !p.Scope.Destroy {
		// The state knows its machines, even if the checkout is older than the setting "machines".
		for name, addresses := range machines.Lost(known.Setup, p.Plan) {
			changes[name] = machines.Change{Action: machines.Removed, Loses: addresses}
		}
	}
	maps.Copy(changes, p.Machines)

	var ofMachines []string
	for _, name := range tfhosts.SortedNames(changes) {
		c := changes[name]
		ofMachines = append(ofMachines, c.Loses...)
		switch {
		case !known.NeedsConsent(name, c, p.Scope.Replace):
		case c.Loses != nil:
			why := fmt.Sprintf("the plan destroys the machine of %s (%s)", name, List(c.Loses))
			needs = append(needs, consent.Need{Kind: consent.DestroyMachine, Host: name, Why: why, Objects: p.objectsAt(c.Loses)})
		default:
			needs = append(needs, consent.Need{Kind: consent.ChangeMachine, Host: name, Why: fmt.Sprintf("the machine of %s %s", name, c)})
		}
	}
	var lost []string
	for _, c := range p.Of(Resource) {
		finishesMachine := len(p.Machines) > 0 && known.IsHalfCreated(c.Change)
		if machines.Destroys(c.Change) && !slices.Contains(ofMachines, c.Address) && !finishesMachine {
			lost = append(lost, c.Address)
		}
	}
	if len(lost) > 0 {
		needs = append(needs, consent.Need{Kind: consent.Destroy, Why: "the plan destroys or replaces " + List(lost), Objects: p.objectsAt(lost)})
	}
	return needs
}

// objectsAt returns Need.Objects for the resources at some addresses.
func (p *Proposal) objectsAt(addresses []string) (objects []string) {
	for _, c := range p.Of(Resource) {
		if machines.Destroys(c.Change) && slices.Contains(addresses, c.Address) {
			objects = append(objects, c.Address+" "+c.Managed())
		}
	}
	return objects
}

// List returns the first few addresses for a message, with nodes by their names.
func List(addresses []string) string {
	const most = 8
	var names []string
	for _, address := range addresses[:min(most, len(addresses))] {
		names = append(names, tfhosts.NodeOf(address))
	}
	if len(addresses) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names, ", "), len(addresses)-most)
	}
	return strings.Join(names, ", ")
}
