package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"sync"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/checkout"
	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/deploy"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/machinefile"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/survey"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// run has the parts of one run of a verb. None of them knows the run.
type run struct {
	req  Request
	args *arguments
	env  Environment
	// loaded and nodes change if the run reads the setup again. nodes stays the same map.
	loaded Loaded
	nodes  nodes.Set

	dir  *workdir.Dir
	tofu *tofudir.Dir
	// jsonInto is the file of -json-into, or nil.
	jsonInto io.WriteCloser
	// These three are nil until the state is open.
	state    *state.State
	session  *session.Session
	machines *machinefile.File

	systems   *systems.Systems
	survey    *survey.Survey
	checkout  *checkout.Checkout
	histories *gather.Histories
	approver  *approval.Approver
	copies    *deploy.Copies
	report    *schedule.Report

	// sources are the files at the time of the evaluation.
	sources proposal.Sources
	// hasAllNodes is set after the setup was read with the settings of all nodes.
	hasAllNodes bool
	// abort cancels the context of the run.
	abort context.CancelCauseFunc
}

// open checks the arguments, opens the working directory and finds OpenTofu. It does not open any connection.
func open(ctx context.Context, cfg Config) (*run, error) {
	if err := cfg.ReadDeployment(ctx); err != nil {
		return nil, err
	}
	args, err := cfg.readArguments()
	if err != nil {
		return nil, err
	}
	if err := followSavedPlan(&cfg, args); err != nil {
		return nil, err
	}
	if cfg.Broken != nil && cfg.deploys(args.scope) && len(cfg.Setup.Circuits) == 0 { // there are only nodes
		return nil, cfg.Broken
	}
	r := newRun(cfg, args)
	r.dir, err = workdir.Open(ctx, workdir.Path(cfg.StateDir, cfg.Setup.Backend.Address), workdir.Options{
		Verb: cfg.Verb.Name, Writes: cfg.Verb.Writes, Wait: args.wait, Notice: cfg.Events.Notice,
	})
	if err != nil {
		return nil, err
	}
	r.dir.Run.Job = cfg.Origin.Link
	if cfg.Setup.Group == "" {
		if err := state.CheckNoGroups(cfg.StateDir, cfg.Setup.Backend.Address, cfg.Verb); err != nil {
			return nil, errors.Join(err, r.dir.Close())
		}
	}
	answer := cfg.Answer
	if args.savedPlan != "" || args.json || !IsFlagOn(cfg.Args, "input", true) { // as with tofu
		answer = nil
	}
	r.tofu, err = tofudir.Open(ctx, tofudir.Config{
		Setup: cfg.Setup, Verb: cfg.Verb, Dir: r.dir, CallerDir: cfg.CallerDir, Environ: cfg.Environ, Executable: cfg.Executable,
		Engine: cfg.Engine, Variables: args.variables, LockTimeout: args.wait, Steps: cfg.Steps, Events: cfg.Events, Fault: cfg.Fault,
		Answer: answer, Attend: cfg.Attend,
		Output: tofudir.Output{Stderr: r.env.Stderr, Color: cfg.Color, Verbose: cfg.Verbose, Failed: r.report.HasError},
	})
	if err != nil {
		return nil, errors.Join(err, r.dir.Close())
	}
	if args.jsonInto != "" {
		file, err := os.OpenFile(args.jsonInto, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("opening the file of -json-into: %w", err), r.close())
		}
		r.jsonInto = file
	}
	return r, nil
}

// newRun returns a run with the parts that need no files.
func newRun(cfg Config, args *arguments) *run {
	cfg.Stdout = cmp.Or(cfg.Stdout, io.Discard)
	cfg.Stderr = cmp.Or(cfg.Stderr, io.Discard)
	cfg.DeploySlots = cmp.Or(cfg.DeploySlots, make(chan struct{}, args.parallelism))
	cfg.CopySlots = cmp.Or(cfg.CopySlots, make(chan struct{}, args.parallelism))
	cfg.Failures = cmp.Or(cfg.Failures, &schedule.Failures{})
	if cfg.RunID == nil {
		cfg.RunID = sync.OnceValue(tfhosts.NewRun)
	}
	r := &run{
		req:      cfg.Request,
		args:     args,
		env:      cfg.Environment,
		loaded:   cfg.Loaded,
		nodes:    cfg.graphNodes(cfg.Setup),
		systems:  systems.New(cfg.Driver, cfg.Events),
		checkout: checkout.New(history.GitDir(cfg.Setup, cfg.CallerDir), cfg.Origin),
		copies:   deploy.NewCopies(cfg.CopySlots),
		report:   &schedule.Report{},
	}
	r.restartSurvey()
	r.histories = gather.NewHistories(r.checkout, cfg.Origin, cfg.Allow, cfg.Events)
	r.approver = approval.New(approval.Config{
		Selected: len(r.loaded.Setup.Selected(r.req.On)) + len(r.loaded.Setup.Circuits),
		Allow:    cfg.Allow, AutoApprove: args.autoApprove, IsSavedPlan: args.savedPlan != "", Ask: r.asker(), Events: cfg.Events,
		Verb: cfg.Verb.Name, MachinesFile: cfg.Setup.MachinesFile, On: cfg.On,
	})
	return r
}

func (r *run) close() error {
	r.survey.Stop()
	r.systems.StopEarlyBuilds()
	r.copies.Close()
	err := r.tofu.Close()
	if r.jsonInto != nil {
		err = errors.Join(err, r.jsonInto.Close())
	}
	if r.state != nil {
		err = errors.Join(err, r.state.Close())
	}
	return errors.Join(err, r.dir.Close())
}

// openState finds the state, and adds the parts that need it. With isEmpty, the run works without the real state.
func (r *run) openState(ctx context.Context, isEmpty bool) (err error) {
	if isEmpty {
		r.state, err = state.OpenLocal(r.dir, r.stateConfig())
	} else {
		r.state, err = state.Open(ctx, r.dir, r.stateConfig())
	}
	if err != nil {
		return err
	}
	isSelection := len(r.req.On) > 0 || r.req.OnFailed
	cfg := session.Config{
		Verb: r.req.Verb, Flags: r.args.flags, Lock: r.args.lock, Parallelism: r.args.parallelism, PlanParallelism: r.args.planParallelism,
		Upgrade: r.req.upgrades, RefreshesAll: r.args.refreshesAll(r.req.Verb) && !isSelection,
		SkipUnreachable: r.req.SkipUnreachable, JSONInto: r.jsonInto, Events: r.env.Events, Fault: r.env.Fault,
	}
	if r.args.savedPlan != "" {
		cfg.SavedPlan = r.args.operands[0]
	}
	r.session = session.New(cfg, r.tofu, r.state)
	r.machines = machinefile.New(machinefile.Config{Verb: r.req.Verb, Dir: r.dir.Path, Install: r.req.Install, Events: r.env.Events, Fault: r.env.Fault}, r.session)
	r.resetNodes()
	return nil
}

// resetNodes takes the nodes from the setup again. Evaluate them, then connect.
func (r *run) resetNodes() {
	clear(r.nodes)
	maps.Copy(r.nodes, r.req.graphNodes(r.loaded.Setup))
	r.session.Use(r.loaded.Setup, r.loaded.Steps, r.nodes)
	r.machines.Use(r.loaded.Setup, r.nodes, r.loaded.Steps, r.loaded.Driver)
}

// restartSurvey drops what the hosts have answered.
func (r *run) restartSurvey() {
	if r.survey != nil {
		r.survey.Stop()
	}
	r.survey = survey.New(r.loaded.Driver, r.env.Events)
}

// reloadSetup reads the setup again, with new connections; see Environment.Reload. The state stays served and locked.
func (r *run) reloadSetup(ctx context.Context, allNodes bool) error {
	if r.env.Reload == nil {
		return errors.New("this command cannot read the setup a second time")
	}
	r.survey.Stop()
	r.systems.StopEarlyBuilds()
	loaded, err := r.env.Reload(ctx, allNodes)
	if err != nil {
		return err
	}
	r.loaded = loaded
	r.restartSurvey() // its answers may be about other machines
	r.systems.Use(loaded.Driver)
	r.state.UseSetup(loaded.Setup)
	r.resetNodes()
	return r.tofu.UseSetup(loaded.Setup, loaded.Steps)
}

func (r *run) stateConfig() state.Config {
	ask := r.asker()
	if r.loaded.Setup.Group != "" { // groups run at the same time
		ask = nil
	}
	return state.Config{
		NewState: r.req.Allow.Has(consent.NewState, ""), Ask: ask, RunID: r.env.RunID,
		Setup: r.loaded.Setup, Nodes: r.req.graphNodes(r.loaded.Setup).KnownEntries(), Verb: r.req.Verb, StateDir: r.env.StateDir,
		Force: r.req.Verb.Name == "state-push" && IsFlagOn(r.args.flags, "force", false), ExitCodeMatters: r.args.detailedExitcode,
		Bootstrap: r.req.Bootstrap, AllowLost: r.req.AllowLost, ReclaimOwnLock: r.req.ReclaimOwnLock, SelfServed: r.servesItself(),
		Engine: r.tofu.Engine(), Wait: r.env.Wait, Forward: r.loaded.forward, Readable: r.tofu.Readable, Encrypt: r.tofu.Encrypt,
		Events: r.env.Events, Fault: r.env.Fault, LastResort: r.env.Stderr,
	}
}

// servesItself reports whether the graph deploys the node that serves its state.
func (r *run) servesItself() bool {
	return r.req.SelfBackend || r.loaded.Setup.Self != nil && r.loaded.Setup.InGraph(r.loaded.Setup.Self.Node)
}

// asker returns the function for a question that needs an answer, or nil if nobody can give one.
func (r *run) asker() func(question string) (bool, error) {
	switch {
	case r.args.autoApprove:
		return nil
	case r.env.Ask != nil:
		return r.env.Ask
	case !IsFlagOn(r.req.Args, "input", true):
		return nil
	}
	return r.env.AskIfNeeded
}
