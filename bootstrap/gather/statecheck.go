package gather

import (
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/survey"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// StateCheck refuses a run whose state is not the one with which its hosts were deployed: because that state is lost, or is at
// another address. The evidence is in the histories of the hosts, so a new working directory has it too.
type StateCheck struct {
	State State
	// Place is where the state is, and Coverage whether it has the hosts of the setup.
	Place    state.Place
	Coverage state.Coverage
	// Address is the address of a shared state as histories have it, or "" for a state on this machine. Group may be "".
	Address, Group string
	// Self is the state server that the graph deploys, or nil.
	Self *tfhosts.SelfBackend
	// AllowLost is BOOTSTRAP_ALLOW_LOST_STATE=1. OnlyWarns is set for a plan whose exit code no script reads.
	AllowLost, OnlyWarns bool
	// MoreThanNodes is set if the setup has circuits or resources, also outside of the scope of the run. A second state would create them again.
	MoreThanNodes bool

	Nodes  nodes.Set
	Survey *survey.Survey
	Events tfhosts.Events
}

// MayBeElsewhere reports whether the state of the hosts may be at another address.
func (c StateCheck) MayBeElsewhere() bool {
	return c.Coverage != state.HasHosts && !c.AllowLost
}

// StartsSharedState reports whether the histories of steps count for OtherAddress. Several projects can have steps on one host.
func (c StateCheck) StartsSharedState() bool {
	return c.MayBeElsewhere() && c.Coverage == state.IsNew && c.Address != ""
}

// OtherAddress refuses hosts that the state does not know, if they were last changed with a shared state at another address.
// The other address comes from a host, so it is in no command.
func (c StateCheck) OtherAddress(histories []decide.History) error {
	if !c.MayBeElsewhere() {
		return nil
	}
	here := "at " + c.Address
	if c.Address == "" {
		here = "on this machine"
	}
	found := "there is no state " + here
	if c.Coverage == state.LacksNodes {
		found = "the state " + here + " has none of your nodes"
	}
	if !c.StartsSharedState() {
		histories = slices.DeleteFunc(slices.Clone(histories), func(h decide.History) bool { return !h.IsNode })
	}
	for _, h := range slices.Concat(histories, c.Survey.Histories()) {
		e := decide.OtherState(h.Entries, c.Address)
		if e == nil {
			continue
		}
		hint := tfhosts.Advise(`check the address ("state", http_backend, TF_HTTP_ADDRESS); to use this one anyway, apply once with`, tfhosts.Variable("BOOTSTRAP_ALLOW_LOST_STATE"))
		return c.refuse(fmt.Sprintf("%s, but %s", found, decide.StateUse{Host: h.Host, Entry: e}), hint)
	}
	return nil
}

// refuse returns an error with the exit code 3. With OnlyWarns, it warns instead.
func (c StateCheck) refuse(why string, hint tfhosts.Hint) error {
	if c.OnlyWarns {
		c.Events.WarnAbout("", "an apply would stop: "+why, hint)
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitLostState, hint, errors.New(why))
}
