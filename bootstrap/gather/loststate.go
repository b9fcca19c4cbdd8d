package gather

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// To a new working directory, a lost state and a stopped state server look like a new project. Only the histories of the hosts show the
// difference (spec 004, SC-004). This file collects them for decide.UsedState. A run that has a state asks nothing here.

// MayBeLost reports whether the run has no state, and only the hosts know whether there was one. Nodes alone may have a second local state.
func (c StateCheck) MayBeLost() bool {
	matters := c.StartsSharedState() || c.MoreThanNodes && c.MayBeElsewhere()
	return matters && c.State.IsUnused()
}

// Lost refuses a run without a state if a host was changed with that state, or with a local one. It asks the nodes itself; others are more histories.
func (c StateCheck) Lost(ctx context.Context, others []decide.History) error {
	if !c.MayBeLost() {
		return nil
	}
	ofNodes, err := c.historiesOfAllNodes(ctx)
	if err != nil {
		return err
	}
	all := slices.Concat(ofNodes, others)
	uses := decide.UsedState(all, c.Address, c.Group)
	if len(uses) == 0 {
		return c.otherLocalState(all)
	}
	if c.Place == state.NoBackend {
		return secondBootstrapError(uses, c.Self)
	}
	if body, err := c.State.Read(ctx); err != nil || body != nil { // somebody else's first apply may have stored it by now
		return err
	}
	return c.refuse(describeLoss(uses[0]), slices.Concat(state.PasswordHint(c.Address), lostStateHint()))
}

// otherLocalState refuses a new state if the steps and resources of the setup may be in a local one, usually on another computer.
func (c StateCheck) otherLocalState(histories []decide.History) error {
	if !c.MoreThanNodes {
		return nil
	}
	runsHere, err := c.State.LocalRuns()
	if err != nil {
		return err
	}
	use := decide.UsedLocalState(histories, runsHere)
	if use == nil {
		return nil
	}
	hint := tfhosts.Advise(`to share that state, name a remote one in the setup file ("state" or http_backend); then, on the computer that has it`, tfhosts.Cmd("state migrate")).
		Advise("or, to work only here from now on, save it there with", tfhosts.Cmd("state pull")).
		Advise("and load that file, or a backup, here", tfhosts.Cmd("state push", "FILE"))
	if runsHere[use.Entry.Run] {
		hint = tfhosts.Advise("that state belongs to another setup file on this machine; if you moved the project, a plan finds its state", tfhosts.Cmd("plan"))
	}
	hint = hint.Advise("if that state is gone or belongs to another project, run this command once with", tfhosts.Variable("BOOTSTRAP_ALLOW_LOST_STATE"))
	return c.refuse(fmt.Sprintf("this setup has no state yet, but %s; a second state would create your resources and run your steps again", use), hint)
}

// checkLost is Lost for a proposal, whose hosts have the histories changed. A local state that began with only a part of the setup would
// hide the other state from all later runs, so the hosts of the steps that the proposal leaves out count too.
func (g Gatherer) checkLost(ctx context.Context, p *proposal.Proposal, changed []decide.History) error {
	c := g.StateCheck
	leavesOutSteps := g.Steps != nil && p.Scope.IsLimited()
	isOffline := g.Request.Verb == "plan" && p.Scope.SkipRefresh
	if !leavesOutSteps || isOffline || c.Address != "" || !c.MayBeLost() {
		return c.Lost(ctx, changed)
	}
	if len(p.Of(proposal.Step)) == 0 && !g.Request.FromSavedPlan {
		if _, err := g.Session.List(ctx, fleet.Scope{}); err != nil {
			g.Events.Warn("steps", "cannot find the logins of the circuits: "+err.Error())
		}
	}
	return c.Lost(ctx, slices.Concat(changed, HistoriesOfAllSteps(ctx, g.Steps, g.Events)))
}

// historiesOfAllNodes also asks the nodes that the run leaves out: a new state with only a part of the fleet would hide the loss from all
// later runs. Their answers decide nothing else, so they have a survey of their own.
func (c StateCheck) historiesOfAllNodes(ctx context.Context) ([]decide.History, error) {
	unasked := slices.DeleteFunc(tfhosts.SortedNames(c.Nodes), func(name string) bool { return c.Survey.Question(name) != nil })
	others := c.Survey.Empty()
	defer others.Stop()
	if err := others.Ask(ctx, c.Nodes.Only(unasked)); err != nil {
		return nil, err
	}
	return slices.Concat(c.Survey.Histories(), others.Histories()), nil
}

// HistoriesOfAllSteps reads the histories at all logins that a plan has found.
func HistoriesOfAllSteps(ctx context.Context, steps *provider.History, events tfhosts.Events) (histories []decide.History) {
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

func describeLoss(use decide.StateUse) string {
	return "the backend has no state, but " + use.String()
}

func lostStateHint() tfhosts.Hint {
	return tfhosts.Advise("restore it from the machine that deployed last", tfhosts.Cmd("state restore")).
		Advise("or from a backup", tfhosts.Cmd("state push", "FILE")).
		Advise("or, to start with a new state, which creates all resources again, apply once with", tfhosts.Variable("BOOTSTRAP_ALLOW_LOST_STATE"))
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
		Advise("or, to start with a new state, which creates all resources again, add", tfhosts.Flag("--allow-lost-state"))
	return tfhosts.WithExit(code, hint, fmt.Errorf("not starting a second bootstrap: the state server does not answer, but %s", use))
}

// ErrLost returns the error, with the exit code 3, for a missing state that a host was changed with. group may be "".
func ErrLost(use decide.StateUse, group string) error {
	return tfhosts.WithExit(tfhosts.ExitLostState, lostStateHint().In(tfhosts.HintFlags{Group: group}), errors.New(describeLoss(use)))
}
