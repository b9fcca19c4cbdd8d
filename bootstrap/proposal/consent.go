package proposal

import (
	"fmt"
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

// With returns what is allowed once the user has agreed to some needs.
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
	for _, name := range tfhosts.SortedNames(p.Machines) {
		switch c := p.Machines[name]; {
		case !known.NeedsConsent(name, c, p.Scope.Replace):
		case c.Loses != nil:
			needs = append(needs, Need{Consent: DestroyMachine, Host: name, Why: fmt.Sprintf("the plan destroys the machine of %s (%s)", name, List(c.Loses))})
		default:
			needs = append(needs, Need{Consent: ChangeMachine, Host: name, Why: fmt.Sprintf("the machine of %s %s", name, c)})
		}
	}
	var lost []string
	for _, c := range p.Changes {
		finishesMachine := len(p.Machines) > 0 && known.IsHalfCreated(c.Change)
		if c.Kind == Resource && machines.Destroys(c.Change) && !c.IsMachine && !finishesMachine {
			lost = append(lost, c.Address)
		}
	}
	if len(lost) > 0 {
		needs = append(needs, Need{Consent: Destroy, Why: "the plan destroys or replaces " + List(lost)})
	}
	return needs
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
