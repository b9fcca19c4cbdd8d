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
	"io"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Run runs one verb. tfhosts.ExitCodeOf returns the exit code for its error. When ctx ends, Run
// still completes what must not be interrupted: activations on hosts, and storing the state.
func Run(ctx context.Context, cfg Config) (err error) {
	s, err := prepare(ctx, &cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	if some, err := s.selectNodes(); err != nil || !some { // --on-failed may select none
		return err
	}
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
	if s.Verb.NeedsNodes {
		if err := s.fleet.identify(ctx); err != nil {
			return err
		}
	}
	switch {
	case place == state.NoBackend, place == state.Unmoved: // only with BOOTSTRAP=1, which is for apply
		return s.runTwoCycles(ctx)
	case s.Verb.Name == "destroy" && (place == state.InFile || s.destroysBackend()):
		return s.destroyWithBackend(ctx)
	}
	if err := s.connectTofu(ctx); err != nil {
		return err
	}
	switch s.Verb.Name {
	case "apply", "destroy":
		return s.apply(ctx, applied{})
	case "plan":
		return s.plan(ctx)
	case "drift":
		return s.drift(ctx)
	}
	return s.runCommand(ctx)
}

// runCommand runs a verb that is a single command of OpenTofu.
func (s *session) runCommand(ctx context.Context) error {
	args := slices.Clone(s.Verb.Tofu)
	switch s.Verb.Name {
	case "refresh":
		args = append(args, "-input=false", s.args.lockTimeout, s.args.parallelism)
	case "import":
		args = append(args, "-input=false", s.args.lockTimeout)
	case "taint", "untaint", "rollback", "state-rm", "state-mv", "state-push":
		args = append(args, s.args.lockTimeout)
	case "force-unlock":
		args = append(args, "-force")
	}
	args = append(args, s.args.flags...)
	var stdin io.Reader
	for _, op := range s.args.operands {
		if s.Verb.Name == "show" || s.Verb.Name == "state-push" {
			op = absolute(s.CallerDir, op)
		}
		if op == "-" {
			stdin = s.Stdin
		}
		args = append(args, op)
	}
	if err := s.Fault.At("verb." + s.Verb.Name); err != nil {
		return err
	}
	if s.Verb.Name == "import" && s.tofu.serving != nil {
		// OpenTofu does not check the configuration before an import, and the provider would not
		// know which files have a secret content.
		if err := s.tofu.runChecked(ctx, command{args: []string{"validate"}, stdout: io.Discard}); err != nil {
			return err
		}
	}
	code, err := s.tofu.run(ctx, command{args: args, stdout: s.Stdout, stdin: stdin})
	if err != nil {
		return err
	}
	if err := s.state.SaveRejected(); err != nil {
		return err
	}
	isPush := s.Verb.Name == "state-push"
	if code != 0 {
		err := s.tofu.failure(ctx, s.Verb.Command(), code)
		if isPush {
			err = s.state.PushError(err)
		}
		return err
	}
	if isPush {
		return s.state.GiveUpWaiting()
	}
	return nil
}
