package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/survey"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// To a new working directory, a lost state and a stopped state server look like a new project. Only the histories of the hosts show the
// difference (spec 004, SC-004). This file collects them for decide.UsedState. A run that has a state asks nothing here.

// mayBeLost reports whether the run has no shared state, and only the hosts know whether there was one.
func (r *run) mayBeLost() bool {
	return r.startsSharedState() && r.state.IsUnused()
}

// checkLost refuses a run without a state if a host was changed with that state. It asks the nodes itself; others are more histories.
func (r *run) checkLost(ctx context.Context, others []decide.History) error {
	if !r.mayBeLost() {
		return nil
	}
	ofNodes, err := r.historiesOfAllNodes(ctx)
	if err != nil {
		return err
	}
	uses := decide.UsedState(slices.Concat(ofNodes, others), r.req.Origin.State, r.loaded.Setup.Group)
	if len(uses) == 0 {
		return nil
	}
	if r.state.Place == state.NoBackend {
		return secondBootstrapError(uses, r.loaded.Setup.Self)
	}
	if body, err := r.state.Read(ctx); err != nil || body != nil { // somebody else's first apply may have stored it by now
		return err
	}
	return r.refuseState(describeLoss(uses[0]), lostStateHint())
}

// checkLostWithoutProposal is checkLost for verbs that make no proposal, and so have not met the hosts of circuits.
func (r *run) checkLostWithoutProposal(ctx context.Context) error {
	if !r.mayBeLost() || !mayHaveSteps(r.loaded.Setup) {
		return r.checkLost(ctx, nil)
	}
	if _, err := r.session.List(ctx, fleet.Scope{}); err != nil {
		r.env.Events.Warn("steps", "cannot find the logins of the circuits: "+err.Error())
	}
	return r.checkLost(ctx, historiesOfAllSteps(ctx, r.loaded.Steps.History, r.env.Events))
}

// historiesOfAllNodes also asks the nodes that the run leaves out: a new state with only a part of the fleet would hide the loss from all
// later runs. Their answers decide nothing else, so they have a survey of their own.
func (r *run) historiesOfAllNodes(ctx context.Context) ([]decide.History, error) {
	unasked := slices.DeleteFunc(tfhosts.SortedNames(r.nodes), func(name string) bool { return r.survey.Question(name) != nil })
	others := survey.New(r.loaded.Driver, r.loaded.Setup.Runner.AtOnce(), nil)
	defer others.Stop()
	if err := others.Ask(ctx, r.nodes.Only(unasked)); err != nil {
		return nil, err
	}
	return slices.Concat(r.survey.Histories(), others.Histories()), nil
}

// historiesOfAllSteps reads the histories at all logins that a plan has found.
func historiesOfAllSteps(ctx context.Context, steps *provider.History, events tfhosts.Events) (histories []decide.History) {
	failures := steps.ReadAll(ctx, func(string) bool { return true })
	for _, address := range tfhosts.SortedNames(failures) {
		if err := failures[address]; !errors.Is(err, tfhosts.ErrNoMachine) {
			events.WarnAbout("", fmt.Sprintf("cannot check who changed %s last: %v", address, err), nil)
		}
	}
	all := steps.All()
	for _, address := range tfhosts.SortedNames(all) {
		histories = append(histories, decide.History{Host: address, Entries: all[address]})
	}
	return histories
}

// checkUnused is checkLost for a status that has found no state.
func (c *Config) checkUnused(ctx context.Context, ofNodes []decide.History) error {
	if c.Origin.State == "" {
		return nil
	}
	uses := decide.UsedState(ofNodes, c.Origin.State, c.Setup.Group)
	if len(uses) == 0 && c.Setup.Group == "" && mayHaveSteps(c.Setup) { // groups have no circuits
		if _, err := c.planHosts(ctx, false); err != nil {
			c.Events.Warn("steps", "cannot find the logins of the circuits: "+err.Error())
		}
		uses = decide.UsedState(historiesOfAllSteps(ctx, c.Steps.History, c.Events), c.Origin.State, "")
	}
	if len(uses) == 0 {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitLostState, lostStateHint().In(tfhosts.HintFlags{Group: c.Setup.Group}), errors.New(describeLoss(uses[0])))
}

func describeLoss(use decide.StateUse) string {
	return "the backend has no state, but " + use.String()
}

func lostStateHint() tfhosts.Hint {
	return tfhosts.Advise("restore it from the machine that deployed last", tfhosts.Cmd("state restore")).
		Advise("or from a backup", tfhosts.Cmd("state push", "FILE")).
		Advise("or start with a new state, which creates all resources again", tfhosts.Cmd("apply").With("BOOTSTRAP_ALLOW_LOST_STATE", "1"))
}

// secondBootstrapError refuses the bootstrap of a fleet that was deployed before. self may be nil.
func secondBootstrapError(uses []decide.StateUse, self *tfhosts.SelfBackend) error {
	code := tfhosts.ExitUnreachable
	hint := tfhosts.Say("start the state server")
	use := uses[0]
	if self != nil {
		hint = state.StartHint(self.Node)
		if i := slices.IndexFunc(uses, func(u decide.StateUse) bool { return u.Host == self.Node }); i >= 0 {
			use = uses[i]
		} else { // the node of the server was installed again
			code = tfhosts.ExitLostState
		}
	}
	hint = hint.Say("after a destroy or an unfinished bootstrap, continue on the machine that ran it").
		Advise("if the server is gone, continue on the machine that deployed last, after", tfhosts.Cmd("state restore", "--local")).
		Advise("or start with a new state, which creates all resources again", tfhosts.Cmd("apply", "--allow-lost-state").With("BOOTSTRAP", "1"))
	return tfhosts.WithExit(code, hint, fmt.Errorf("not starting a second bootstrap: the state server does not answer, but %s", use))
}
