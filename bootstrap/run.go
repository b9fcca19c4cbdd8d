// Package bootstrap runs one verb on the graph of a setup: apply, plan, destroy and so on, up to the verdict of each host. Run is the
// main function, and apply.go has the story of an apply. OpenTofu plans and applies; the packages below decide what happens in which
// order, find the state, build the systems and deploy the nodes.
//
// It does not know the output device: text goes to the writers of Config, tables to its Display, and
// everything else is an event.
//
// The packages of this module are not an API, and change without notice.
package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Run runs one verb. tfhosts.ExitCodeOf returns the exit code for its error. When ctx ends, Run still completes what must not be
// interrupted: activations on hosts, and storing the state.
func Run(ctx context.Context, cfg Config) (err error) {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	r, err := open(ctx, cfg)
	if err != nil {
		return err
	}
	r.abort = abort
	defer func() { err = errors.Join(err, r.close()) }()
	needsState := r.req.Verb.Name != "validate"
	if needsState && !r.env.Verbose { // a server that does not answer is asked for some seconds
		r.env.Events.Step("state", "looking for the state")
	}
	if err := r.openState(ctx, !needsState); err != nil {
		return err
	}
	if err := r.checkState(ctx); err != nil {
		return err
	}
	if slices.ContainsFunc(r.args.scope.Excludes, tofudir.IsCircuit) {
		r.env.Events.Notice("-exclude also leaves out the steps that wait for an excluded circuit, and all steps after those")
	}
	scope, some, err := r.selector().SelectNodes(ctx, r.args.scope)
	if err != nil || !some { // --on-failed may select none
		return err
	}
	scope = withServer(r, scope)
	if err := r.machines.Open(ctx); err != nil {
		return err
	}
	var unevaluated error
	if r.req.Verb.NeedsNodes {
		if err := r.gatherer().BeginSurvey(ctx, scope); err != nil {
			return err
		}
		if unevaluated = r.evaluateFirst(ctx, scope); unevaluated != nil && !r.mayAwaitFile(scope, unevaluated) {
			return unevaluated
		}
	}
	switch r.req.Verb.Name {
	case "plan":
		return r.planAndCheck(ctx, scope, unevaluated)
	case "apply", "reboot":
		return r.finish(ctx, r.applyWithFiles(ctx, scope, unevaluated))
	case "destroy":
		return r.destroy(ctx, scope)
	}
	if err := r.session.Connect(ctx); err != nil {
		return err
	}
	if r.req.Verb.NeedsNodes { // drift would find nothing, and import and refresh would store a new state
		if err := r.checkLostWithoutProposal(ctx); err != nil {
			return err
		}
	}
	switch r.req.Verb.Name {
	case "drift":
		return drift(ctx, r, scope)
	case "forget":
		return forget(ctx, r)
	}
	if scope, err = r.selectHosts(ctx, scope); err != nil {
		return err
	}
	return r.runCommand(ctx, scope)
}

// checkState refuses a state with which the verb would do harm.
func (r *run) checkState(ctx context.Context) error {
	if r.req.Verb.Name == "apply" && r.state.Place == state.InFile {
		return tfhosts.WithExit(tfhosts.ExitLostState, tfhosts.Advise("deploy the fleet and its state server again", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")),
			errors.New("the last destroy moved the state from its server to this machine"))
	}
	if r.req.Verb.Name == "reboot" && r.state.Place != state.OnBackend {
		return tfhosts.WithExit(tfhosts.ExitLostState, tfhosts.Advise("deploy the backend first", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")),
			errors.New("the state is not on the backend"))
	}
	if r.state.Place == state.NoBackend { // before cycle 1 records anything
		if err := r.stateCheck().Lost(ctx, nil); err != nil {
			return err
		}
	}
	if err := checkSecondFleet(ctx, r); err != nil {
		return err
	}
	return checkEmptySetup(ctx, r)
}

// runCommand runs a verb that is a single command of OpenTofu.
func (r *run) runCommand(ctx context.Context, scope fleet.Scope) (err error) {
	operands := slices.Clone(r.args.operands)
	isPush := r.req.Verb.Name == "state-push"
	if isPush && (operands[0] == "-" || operands[0] == "/dev/stdin") {
		if operands[0], err = r.tofu.Spool(r.env.Stdin, ""); err != nil {
			return fmt.Errorf("reading the state from stdin: %w", err)
		}
	}
	if len(operands) > 0 && (isPush || r.req.Verb.Name == "show") {
		operands[0] = absolute(r.env.CallerDir, operands[0])
	}
	if isPush {
		if err := r.state.CheckPush(ctx, operands[0]); err != nil {
			return err
		}
	}
	if err := r.env.Fault.At("verb." + r.req.Verb.Name); err != nil {
		return err
	}
	r.session.SetStage(scope, provider.Stage{})
	err = r.tofu.RunVerb(ctx, scope, r.args.flags, operands, r.args.parallelism, r.env.Stdout)
	if err := r.state.SaveRejected(); err != nil {
		return err
	}
	switch err = r.session.Explain(ctx, err); {
	case err == nil && r.req.Verb.Name == "force-unlock":
		r.env.Events.Send(tfhosts.Event{
			Kind: tfhosts.EventWarning, Op: "state", Message: "the run that held the lock may have changed hosts without storing that in the state",
			Hint: tfhosts.Advise("to bring all hosts to your setup", tfhosts.Cmd("apply", "--redeploy", gather.Drifted)),
		})
		return nil
	case !isPush:
		return err
	case err != nil:
		return r.state.PushError(err)
	}
	return r.state.AfterPush()
}

// UpgradeProviders pins the newest versions of the providers that the configuration allows, like "tofu init
// -upgrade". It needs no state and no node.
func UpgradeProviders(ctx context.Context, cfg Config) (err error) {
	cfg.Verb, _ = tfhosts.LookupVerb("validate") // which needs the same parts of a run
	cfg.upgrades = true
	r, err := open(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.close()) }()
	if err := r.openState(ctx, true); err != nil {
		return err
	}
	return r.session.Connect(ctx)
}

// checkLostWithoutProposal looks for a lost state in verbs that make no proposal, and so have not met the hosts of circuits.
func (r *run) checkLostWithoutProposal(ctx context.Context) error {
	if !r.stateCheck().MayBeLost() || !mayHaveSteps(r.loaded.Setup) {
		return r.stateCheck().Lost(ctx, nil)
	}
	if _, err := r.session.List(ctx, fleet.Scope{}); err != nil {
		r.env.Events.Warn("steps", "cannot find the logins of the circuits: "+err.Error())
	}
	return r.stateCheck().Lost(ctx, gather.HistoriesOfAllSteps(ctx, r.loaded.Steps.History, r.env.Events))
}

// VerbReboot is the verb "reboot". It taints the nodes whose reboot has failed.
func VerbReboot() tfhosts.Verb {
	return tfhosts.Verb{Name: "reboot", Tofu: []string{"taint"}, Writes: true, Selects: true}
}
