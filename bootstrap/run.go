// Package bootstrap runs one verb on the graph of a setup: apply, plan, destroy and so on, up to the verdict of each host. Run is the
// main function, and apply.go has the story of an apply. OpenTofu plans and applies; the packages below decide what happens in which
// order, find the state, build the systems and deploy the nodes.
//
// During an apply, OpenTofu starts "tf-hosts run" for each node. That process passes the node over a socket
// to this one, which deploys it: see handover.go, deployer.deploy and runner.Deploy.
//
// It does not know the output device: text goes to the writers of Config, tables to its Display, and
// everything else is an event.
package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// run has the parts of one run of a verb.
type run struct {
	*graph
	systems  *systems
	survey   *survey
	machines *machineFile
	deployer *deployer
	report   *schedule.Report
	// abort cancels the context of the run.
	abort context.CancelCauseFunc
}

// prepare checks the arguments, opens the working directory and finds OpenTofu. It does not open any connection.
func prepare(ctx context.Context, cfg *Config) (*run, error) {
	report := &schedule.Report{}
	g, err := openGraph(ctx, cfg, report.HasFailed)
	if err != nil {
		return nil, err
	}
	return newRun(g, report), nil
}

func newRun(g *graph, report *schedule.Report) *run {
	r := &run{graph: g, report: report, systems: newSystems(g), machines: newMachineFile(g)}
	r.survey = newSurvey(g, r.systems)
	r.deployer = newDeployer(r)
	return r
}

func (r *run) close() error {
	r.survey.stop()
	r.systems.stopEarlyBuilds()
	r.deployer.copies.close()
	return r.graph.close()
}

// Run runs one verb. tfhosts.ExitCodeOf returns the exit code for its error. When ctx ends, Run still completes what must not be
// interrupted: activations on hosts, and storing the state.
func Run(ctx context.Context, cfg Config) (err error) {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	r, err := prepare(ctx, &cfg)
	if err != nil {
		return err
	}
	r.abort = abort
	defer func() { err = errors.Join(err, r.close()) }()
	if err := r.openState(ctx); err != nil {
		return err
	}
	if err := r.checkState(ctx); err != nil {
		return err
	}
	scope, some, err := r.selectNodes(ctx)
	if err != nil || !some { // --on-failed may select none
		return err
	}
	if err := r.machines.open(ctx); err != nil {
		return err
	}
	if r.Verb.NeedsNodes {
		if err := r.survey.begin(ctx, scope); err != nil {
			return err
		}
		if err := r.evaluateFirst(ctx, scope); err != nil {
			return err
		}
	}
	switch r.Verb.Name {
	case "plan":
		return r.planAndCheck(ctx, scope)
	case "apply", "reboot":
		return r.finish(ctx, r.apply(ctx, scope))
	case "destroy":
		return r.destroy(ctx, scope)
	}
	if err := r.connect(ctx); err != nil {
		return err
	}
	switch r.Verb.Name {
	case "drift":
		return drift(ctx, r.graph, scope)
	case "forget":
		return forget(ctx, r.graph)
	}
	if scope, err = r.selectHosts(ctx, scope); err != nil {
		return err
	}
	return r.runCommand(ctx, scope)
}

// checkState refuses a state with which the verb would do harm.
func (g *graph) checkState(ctx context.Context) error {
	if g.Verb.Name == "apply" && g.state.Place == state.InFile {
		return tfhosts.WithExit(tfhosts.ExitLostState, tfhosts.Advise("deploy the fleet and its state server again", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")),
			errors.New("the last destroy moved the state from its server to this machine"))
	}
	if g.Verb.Name == "reboot" && g.state.Place != state.OnBackend {
		return errNotOnBackend()
	}
	if err := checkSecondFleet(ctx, g); err != nil {
		return err
	}
	return checkEmptySetup(ctx, g)
}

// runCommand runs a verb that is a single command of OpenTofu.
func (g *graph) runCommand(ctx context.Context, scope fleet.Scope) (err error) {
	operands, isPush := slices.Clone(g.args.operands), g.Verb.Name == "state-push"
	if isPush && (operands[0] == "-" || operands[0] == "/dev/stdin") {
		if operands[0], err = g.tofu.Spool(g.Stdin, ""); err != nil {
			return fmt.Errorf("reading the state from stdin: %w", err)
		}
	}
	if len(operands) > 0 && (isPush || g.Verb.Name == "show") {
		operands[0] = absolute(g.CallerDir, operands[0])
	}
	if err := g.Fault.At("verb." + g.Verb.Name); err != nil {
		return err
	}
	g.setStage(scope, provider.Stage{})
	err = g.tofu.RunVerb(ctx, scope, g.args.flags, operands, g.args.parallelism, g.Stdout)
	if err := g.state.SaveRejected(); err != nil {
		return err
	}
	switch err = g.explain(ctx, err); {
	case err == nil && g.Verb.Name == "force-unlock":
		g.Events.Send(tfhosts.Event{
			Kind: tfhosts.EventWarning, Op: "state", Message: "the run that held the lock may have changed hosts without storing that in the state",
			Hint: tfhosts.Advise("to bring all hosts to your setup", tfhosts.Cmd("apply", "--redeploy", redeployDrifted)),
		})
		return nil
	case !isPush:
		return err
	case err != nil:
		return g.state.PushError(err)
	}
	return g.state.GiveUpWaiting()
}

// UpgradeProviders pins the newest versions of the providers that the configuration allows, like "tofu init
// -upgrade". It needs no state and no node.
func UpgradeProviders(ctx context.Context, cfg Config) (err error) {
	cfg.Verb, _ = tfhosts.LookupVerb("validate") // which needs the same parts of a run
	g, err := openGraph(ctx, &cfg, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.close()) }()
	if err := g.openState(ctx); err != nil {
		return err
	}
	g.args.upgrade = true
	return g.connect(ctx)
}
