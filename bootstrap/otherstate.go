package bootstrap

import (
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// mayBeElsewhere reports whether the state of the hosts may be at another address.
func (r *run) mayBeElsewhere() bool {
	return r.state.Coverage != state.HasHosts && !r.req.AllowLost
}

// startsSharedState reports whether the histories of steps count for checkAddress. Several projects can have steps on one host.
func (r *run) startsSharedState() bool {
	return r.mayBeElsewhere() && r.state.Coverage == state.IsNew && r.req.Origin.State != ""
}

// checkAddress refuses hosts that the state does not know, if they were last changed with a shared state at another address.
// The other address comes from a host, so it is in no command.
func (r *run) checkAddress(histories []decide.History) error {
	if !r.mayBeElsewhere() {
		return nil
	}
	here := "at " + r.req.Origin.State
	if r.req.Origin.State == "" {
		here = "on this machine"
	}
	found := "there is no state " + here
	if r.state.Coverage == state.LacksNodes {
		found = "the state " + here + " has none of your nodes"
	}
	if !r.startsSharedState() {
		histories = slices.DeleteFunc(slices.Clone(histories), func(h decide.History) bool { return !h.IsNode })
	}
	for _, h := range slices.Concat(histories, r.survey.Histories()) {
		e := decide.OtherState(h.Entries, r.req.Origin.State)
		if e == nil {
			continue
		}
		hint := tfhosts.Advise(`check the address ("state", http_backend, TF_HTTP_ADDRESS); to use this one anyway`, tfhosts.Cmd("apply").With("BOOTSTRAP_ALLOW_LOST_STATE", "1"))
		return r.refuseState(fmt.Sprintf("%s, but %s", found, decide.StateUse{Host: h.Host, Entry: e}), hint)
	}
	return nil
}

// refuseState returns an error with the exit code 3. The verb plan only warns, unless a script reads its exit code.
func (r *run) refuseState(why string, hint tfhosts.Hint) error {
	if r.req.Verb.Name == "plan" && !r.args.detailedExitcode {
		r.env.Events.WarnAbout("", "an apply would stop: "+why, hint)
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitLostState, hint, errors.New(why))
}
