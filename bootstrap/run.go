// Package bootstrap runs one verb on the graph of a setup: apply, plan, destroy and so on, up to
// the verdict of each node. Run is the main function. OpenTofu plans and applies; the packages
// below find the state, build the systems and deploy the nodes.
//
// During an apply, OpenTofu starts "tf-hosts run" for each node. That process passes the node over a socket
// to this one, which deploys it: see handover.go, fleet.deploy and runner.Deploy.
//
// It does not know the output device: text goes to the writers of Config, tables to its Display, and
// everything else is an event.
package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Run runs one verb. An apply may return a *NextRound. tfhosts.ExitCodeOf returns the exit code for its error. When ctx ends, Run
// still completes what must not be interrupted: activations on hosts, and storing the state.
func Run(ctx context.Context, cfg Config) (err error) {
	s, err := prepare(ctx, &cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	if s.Verb.Name == "validate" { // needs no state
		s.state, err = state.OpenLocal(s.dir, s.stateConfig())
	} else {
		if !s.Verbose { // a server that does not answer is asked for some seconds
			s.Events.Step("state", "looking for the state")
		}
		s.state, err = state.Open(ctx, s.dir, s.stateConfig())
	}
	if err != nil {
		return err
	}
	place := s.state.Place
	if s.Verb.Name == "apply" && place == state.InFile {
		return tfhosts.WithExit(tfhosts.ExitLostState, tfhosts.Advise("deploy the fleet and its state server again", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")),
			errors.New("the last destroy moved the state from its server to this machine"))
	}
	if err := s.checkSecondFleet(ctx); err != nil {
		return err
	}
	if err := s.checkEmptySetup(ctx); err != nil {
		return err
	}
	if some, err := s.selectNodes(ctx); err != nil || !some { // --on-failed may select none
		return err
	}
	if err := s.openMachines(ctx); err != nil {
		return err
	}
	hasRounds := s.changesMachines() && s.Verb.Name == "apply"
	if hasRounds {
		if err := s.meetMachines(ctx); err != nil {
			return err
		}
		if s.Earlier != nil && s.args.savedPlan != "" {
			return s.finishSavedRound(ctx)
		}
	}
	if s.Verb.NeedsNodes {
		if err := s.startAsking(ctx); err != nil {
			return err
		}
		if err := s.evaluate(ctx); err != nil {
			return err
		}
	}
	if hasRounds {
		if err := s.firstRound(ctx); errors.Is(err, errNoneReady) {
			return s.finish(ctx, applied{}, nil)
		} else if err != nil {
			return err
		}
	}
	switch {
	case s.Verb.Name == "reboot":
		return s.rebootFleet(ctx)
	case place == state.NoBackend, place == state.Unmoved: // only with BOOTSTRAP=1, which is for apply
		return s.runTwoCycles(ctx)
	case s.Verb.Name == "destroy":
		return s.destroy(ctx)
	}
	if err := s.connectTofu(ctx); err != nil {
		return err
	}
	switch s.Verb.Name {
	case "apply":
		return s.apply(ctx, applied{})
	case "plan":
		return s.plan(ctx)
	case "drift":
		return s.drift(ctx)
	case "forget":
		return s.forget(ctx)
	}
	return s.runCommand(ctx)
}

// runCommand runs a verb that is a single command of OpenTofu.
func (s *session) runCommand(ctx context.Context) (err error) {
	operands, isPush := slices.Clone(s.args.operands), s.Verb.Name == "state-push"
	if isPush && (operands[0] == "-" || operands[0] == "/dev/stdin") {
		if operands[0], err = s.tofu.Spool(s.Stdin, ""); err != nil {
			return fmt.Errorf("reading the state from stdin: %w", err)
		}
	}
	if len(operands) > 0 && (isPush || s.Verb.Name == "show") {
		operands[0] = absolute(s.CallerDir, operands[0])
	}
	if err := s.Fault.At("verb." + s.Verb.Name); err != nil {
		return err
	}
	if err := s.selectHosts(ctx); err != nil {
		return err
	}
	err = s.tofu.RunVerb(ctx, s.args.flags, operands, s.args.parallelism, s.Stdout)
	if err := s.state.SaveRejected(); err != nil {
		return err
	}
	switch err = s.explain(ctx, err); {
	case err == nil && s.Verb.Name == "force-unlock":
		s.Events.Send(tfhosts.Event{
			Kind: tfhosts.EventWarning, Op: "state", Message: "the run that held the lock may have changed hosts without storing that in the state",
			Hint: tfhosts.Advise("to bring all hosts to your setup", tfhosts.Cmd("apply", "--redeploy", redeployDrifted)),
		})
		return nil
	case !isPush:
		return err
	case err != nil:
		return s.state.PushError(err)
	}
	return s.state.GiveUpWaiting()
}

// UpgradeProviders pins the newest versions of the providers that the configuration allows, like "tofu init
// -upgrade". It needs no state and no node.
func UpgradeProviders(ctx context.Context, cfg Config) (err error) {
	cfg.Verb, _ = tfhosts.LookupVerb("validate") // which needs the same parts of a run
	s, err := prepare(ctx, &cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	if s.state, err = state.OpenLocal(s.dir, s.stateConfig()); err != nil {
		return err
	}
	s.args.upgrade = true
	return s.connectTofu(ctx)
}
