package proposal

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Consent is a kind of change that needs the consent of the user. It is a value of --allow.
type Consent string

// The kinds of consent. None covers another.
const (
	Destroy        Consent = "destroy"         // destroy or replace a resource of the user that is not a machine
	DestroyMachine Consent = "destroy-machine" // destroy or replace a machine
	ChangeMachine  Consent = "change-machine"  // copy a new machine or a new value from the output to the file
	Undo           Consent = "undo"            // change a host whose last deploy the checkout does not contain
	Rename         Consent = "rename"          // deploy a system with another host name
	ReplaceUnknown Consent = "replace-unknown" // replace a system that somebody else has made, although replace_unknown is false
	Empty          Consent = "empty"           // let DEPLOYMENT turn off all nodes
)

// Consents returns the kinds of consent.
func Consents() []string {
	return []string{string(Destroy), string(DestroyMachine), string(ChangeMachine), string(Undo), string(Rename), string(ReplaceUnknown), string(Empty)}
}

// Need is a change that needs consent.
type Need struct {
	Consent Consent
	// Host is "" for Destroy.
	Host string
	// Why is a sentence without a full stop. It may have text from a host.
	Why string
	// Alone is set if only the host vouches for the reason. A host must not be able to stop the others, so without consent only its
	// own deploy fails.
	Alone bool
	// Objects are the addresses and IDs of the resources that are destroyed. Why has only the first few, and no IDs.
	Objects []string
}

// isWithin reports whether a need asks for nothing that another one has not shown.
func (n Need) isWithin(shown Need) bool {
	if n.Consent != shown.Consent || n.Host != shown.Host {
		return false
	}
	if len(n.Objects) == 0 {
		return n.Why == shown.Why
	}
	return !slices.ContainsFunc(n.Objects, func(object string) bool { return !slices.Contains(shown.Objects, object) })
}

// Agreed are the needs to which the user has answered "yes". Unlike --allow, an answer covers only what was shown: not another resource,
// another commit or another name.
type Agreed []Need

// Missing returns the needs that no answer covers.
func (a Agreed) Missing(needs []Need) []Need {
	return slices.DeleteFunc(slices.Clone(needs), func(n Need) bool { return slices.ContainsFunc(a, n.isWithin) })
}

// Concerns reports whether an answer was about what a host runs. That can change while the question waits.
func (a Agreed) Concerns(host string) bool {
	return slices.ContainsFunc(a, func(n Need) bool {
		return n.Host == host && slices.Contains([]Consent{Undo, Rename, ReplaceUnknown}, n.Consent)
	})
}

// Allowed is the value of --allow: KIND for all hosts, or KIND:HOST. The zero value allows nothing.
type Allowed []string

// ParseAllowed parses comma-separated values of --allow. Its error has the exit code 64.
func ParseAllowed(text string) (a Allowed, err error) {
	for _, word := range tfhosts.Selectors([]string{text}) {
		kind, host, hasHost := strings.Cut(word, ":")
		switch {
		case word == "":
			continue
		case !slices.Contains(Consents(), kind):
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.SuggestOrList(kind, "kind", Consents()), fmt.Errorf("--allow: unknown kind %q", kind))
		case hasHost && (Consent(kind) == Destroy || Consent(kind) == Empty):
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, "write only "+kind, fmt.Errorf("--allow: %s is not about a host", kind))
		case hasHost && host == "":
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, "to allow it on all hosts, write only "+kind, fmt.Errorf("--allow: %q names no host", word))
		}
		a = append(a, word)
	}
	return a, nil
}

// Has reports whether a kind is allowed on a host.
func (a Allowed) Has(kind Consent, host string) bool {
	return slices.Contains(a, string(kind)) || slices.Contains(a, string(kind)+":"+host)
}

// With returns the value that also allows some needs.
func (a Allowed) With(needs []Need) Allowed {
	for _, n := range needs {
		if !a.Has(n.Consent, n.Host) {
			a = append(slices.Clip(a), strings.TrimSuffix(string(n.Consent)+":"+n.Host, ":"))
		}
	}
	return a
}

// Missing returns the needs that are not allowed.
func (a Allowed) Missing(needs []Need) []Need {
	return slices.DeleteFunc(slices.Clone(needs), func(n Need) bool { return a.Has(n.Consent, n.Host) })
}

// AddTo turns on the settings of a node that stand for what is allowed on its host.
func (a Allowed) AddTo(s *tfhosts.NodeSettings, host string) {
	if a.Has(Rename, host) {
		s.AllowRename = new(true)
	}
	if a.Has(ReplaceUnknown, host) {
		s.ReplaceUnknown = new(true)
	}
}

func (a Allowed) String() string { return strings.Join(a, ",") }

// NeedsOfGraph returns the needs of the machines and of the user's resources. Nodes, steps and handlers have none: replacing them is
// how they are deployed (spec 004).
func (p *Proposal) NeedsOfGraph(known machines.Known) (needs []Need) {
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
			needs = append(needs, Need{Consent: DestroyMachine, Host: name, Why: why, Objects: p.objectsAt(c.Loses)})
		default:
			needs = append(needs, Need{Consent: ChangeMachine, Host: name, Why: fmt.Sprintf("the machine of %s %s", name, c)})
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
		needs = append(needs, Need{Consent: Destroy, Why: "the plan destroys or replaces " + List(lost), Objects: p.objectsAt(lost)})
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
