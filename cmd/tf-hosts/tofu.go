package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// flow runs a verb on the graph: bootstrap.Run, or the same for every group.
type flow func(context.Context, bootstrap.Config) error

// newTofuCommand returns the command that runs a flow for a verb of OpenTofu.
func newTofuCommand(p *program, verb tfhosts.Verb, run flow) *cobra.Command {
	operands, complete := verb.Operands, p.completeNodes
	if verb.Selects {
		operands, complete = strings.Replace("[HOST...]"+operands, "][", " | ", 1), p.completeHosts
	}
	return &cobra.Command{
		Use:               strings.TrimSpace(strings.TrimPrefix(verb.Name, "state-") + " " + operands),
		Short:             verb.Short,
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: complete,
		RunE: func(c *cobra.Command, args []string) error {
			if slices.ContainsFunc(args, func(a string) bool { return a == "-help" || a == "--help" || a == "-h" }) {
				return tofuHelp(c.Context(), p, verb)
			}
			if err := refuseShortFlags(c, args); err != nil {
				return err
			}
			hosts, args := cutHosts(verb, args)
			if err := operandsToOn(c, hosts); err != nil {
				return err
			}
			need := p.needOf(verb, args)
			if f := c.Flag("on-failed"); f != nil && f.Changed { // only the run knows which nodes it selects
				need.IfBroken, need.Systems = setup.LeaveUnread, false
			}
			return runGraph(c.Context(), p, verb, need, args, run)
		},
	}
}

func appliesSavedPlan(verb tfhosts.Verb, args []string) bool {
	return verb.Name == "apply" && slices.ContainsFunc(bootstrap.SplitArguments(args), func(a bootstrap.Argument) bool { return a.Flag == "" })
}

// needOf returns the nodes of nodes_from that a verb of OpenTofu needs.
func (p *program) needOf(verb tfhosts.Verb, args []string) setup.Need {
	switch {
	case !verb.NeedsNodes:
		return setup.Need{}
	case appliesSavedPlan(verb, args): // only the saved plan knows which nodes it deploys
		return setup.Need{On: []string{"*"}, IfBroken: setup.LeaveUnread}
	case !verb.Selects:
		return setup.Need{On: []string{"*"}, IfBroken: setup.Fail}
	}
	return setup.Need{On: p.onOrAll(), IfBroken: setup.Fail, Systems: verb.Name == "apply" || verb.Name == "plan"}
}

// runGraph runs a flow with the settings for a verb that works on the graph. args are for OpenTofu.
func runGraph(ctx context.Context, p *program, verb tfhosts.Verb, need setup.Need, args []string, run flow) error {
	if err := checkBootstrap(p.env, verb.Name); err != nil {
		return err
	}
	o := p.setupOptions(need)
	o.TrackMachines, o.MayBeEmpty, o.ReadOnce = verb.NeedsNodes, true, map[string][]byte{}
	s, broken, err := loadDespiteFlake(ctx, o)
	created := false
	if errors.Is(err, fs.ErrNotExist) && (verb.Name == "plan" || verb.Name == "apply") {
		if created, err = offerInit(ctx, p, err); created {
			s, err = p.loadSetup(ctx, need)
		}
	}
	if err != nil {
		return err
	}
	if err := setDeployFlags(p.env, s); err != nil {
		return err
	}
	if verb.Name == "apply" && len(s.Nodes) > 0 && !created {
		p.warnOfVariables("NIX") // people set these for one command, and those of nh for all
	}
	cfg, err := graphConfig(p, verb, s)
	if err != nil {
		return err
	}
	if cfg.Args, err = bootstrap.WithEnvArgs(verb, args, p.environ, s.RootModule); err != nil {
		return err
	}
	if p.isAttended() {
		cfg.AskIfNeeded = p.ask(ctx)
	}
	p.setDisplay(&cfg)
	if created && verb.Name == "apply" { // nobody has seen what it deploys
		cfg.Ask = p.ask(ctx)
	}
	if p.env.Getenv("GOGC") == "" && len(s.Circuits) > 0 { // only the provider of the steps produces that much garbage
		debug.SetGCPercent(400) // as for OpenTofu: see bootstrap/tofudir/environ.go
	}
	if verb.NeedsNodes || verb.Name == "reboot" {
		cfg.Origin = p.origin(ctx, s)
	}
	p.runID = sync.OnceValue(tfhosts.NewRun)
	cfg.RunID = p.runID
	var all []*connections // the tunnel to the state server may use the first ones until the end
	connect := func(s *tfhosts.Setup, broken error) bootstrap.Loaded {
		conns := p.newConnections(s, workdir.Path(cfg.StateDir, s.Backend.Address), cfg.Origin)
		all = append(all, conns)
		return bootstrap.Loaded{Setup: s, Broken: broken, Driver: conns.driver, Steps: conns.steps}
	}
	cfg.Loaded = connect(s, broken)
	cfg.Reload = func(ctx context.Context, allNodes bool) (bootstrap.Loaded, error) {
		if p.nix = nil; allNodes { // the client remembers the sources of flakes
			o.Need = setup.Need{On: []string{"*"}, IfBroken: setup.Fail}
		}
		s, broken, err := loadDespiteFlake(ctx, o)
		if err == nil {
			err = setDeployFlags(p.env, s)
		}
		if err != nil {
			return bootstrap.Loaded{}, err
		}
		return connect(s, broken), nil
	}
	err = run(ctx, cfg)
	if verb.Name == "apply" && len(s.Nodes) > 0 && !cfg.Bootstrap {
		err = withWayPastTheState(err)
	}
	for _, conns := range all {
		err = errors.Join(err, conns.close())
	}
	return err
}

// loadDespiteFlake reads a setup. If nodes_from does not evaluate, it returns that error as broken, and the last good settings: only the run
// knows whether it deploys a node.
func loadDespiteFlake(ctx context.Context, o setup.Options) (s *tfhosts.Setup, broken, err error) {
	s, err = setup.Load(ctx, o)
	if tfhosts.ExitCodeOf(err) != tfhosts.ExitFailed || o.Need.IfBroken == setup.UseLastGood {
		return s, nil, err
	}
	o.Need.IfBroken = setup.UseLastGood
	o.Events = nil
	if s, again := setup.Load(ctx, o); again == nil {
		return s, err, nil
	}
	return nil, nil, err
}

// withWayPastTheState adds a last hint to the error of an apply whose state is locked or does not answer.
func withWayPastTheState(err error) error {
	code := tfhosts.ExitCodeOf(err)
	if code != tfhosts.ExitUnreachable && code != tfhosts.ExitLocked {
		return err
	}
	hint := tfhosts.Advise("if a fix cannot wait, deploy it without the state", tfhosts.Cmd("run", "NODE"))
	return errors.Join(err, tfhosts.WithExit(code, hint, tfhosts.Exit(code)))
}

// baseConfig returns the settings that every run of OpenTofu needs.
func (p *program) baseConfig(s *tfhosts.Setup) (cfg bootstrap.Config, err error) {
	cfg.Setup = s
	cfg.Environment = bootstrap.Environment{CallerDir: p.dir, Environ: p.environ, Stderr: p.log, Events: p.log.Event, Answer: p.answer, Attend: p.attend}
	if cfg.StateDir, err = stateDirOf(p.env); err != nil {
		return cfg, err
	}
	if cfg.Engine, err = engineConfig(p); err != nil {
		return cfg, err
	}
	cfg.SelfBackend, err = isSet(p.env, "BOOTSTRAP_SELF_BACKEND")
	cfg.SelfBackend = cfg.SelfBackend || s.Bootstrap
	return cfg, err
}

// graphConfig returns the settings of a run, from the setup and the variables.
func graphConfig(p *program, verb tfhosts.Verb, s *tfhosts.Setup) (cfg bootstrap.Config, err error) {
	if cfg, err = p.baseConfig(s); err != nil {
		return cfg, err
	}
	cfg.Verb, cfg.Stdout, cfg.Stdin, cfg.Deployment, cfg.Fault = verb, p.stdout, p.stdin, p.env.Value("DEPLOYMENT"), p.runFault
	// A verb that --on cannot limit refuses the flag and ignores the variable.
	if on, from := p.env.Lookup("TF_HOSTS_ON"); on != "" && (verb.Selects || from == setup.FromFlag) {
		cfg.On = []string{on}
	}
	self, err := os.Executable()
	if err != nil {
		return cfg, fmt.Errorf("finding the path of this program: %w", err)
	}
	cfg.Executable = []string{self, "run"}
	for variable, set := range map[string]*bool{
		"BOOTSTRAP":                  &cfg.Bootstrap,
		"BOOTSTRAP_ALLOW_LOST_STATE": &cfg.AllowLost, "TF_RECLAIM_OWN_LOCK": &cfg.ReclaimOwnLock,
		"TF_HOSTS_NO_WAVES": &cfg.NoWaves,
	} {
		if *set, err = isSet(p.env, variable); err != nil {
			return cfg, err
		}
	}
	if cfg.Allow, err = consent.ParseAllowed(p.env.Value("TF_HOSTS_ALLOW")); err != nil {
		return cfg, err
	}
	if cfg.Bootstrap && !cfg.SelfBackend {
		return cfg, tfhosts.WithExit(tfhosts.ExitUsage, `set self_backend in the setup file to the node that serves the state, or "bootstrap": true`,
			errors.New("BOOTSTRAP=1 needs a setup that deploys its own state server"))
	}
	return cfg, nil
}

// checkBootstrap refuses BOOTSTRAP=1 with another verb than apply, and a TF_VERB that
// contradicts the verb. It needs no setup.
func checkBootstrap(env setup.Environment, verb string) error {
	bootstrap, err := isSet(env, "BOOTSTRAP")
	if err != nil {
		return err
	}
	variable := env.Value("TF_VERB")
	switch {
	case bootstrap && variable != "":
		return tfhosts.WithExit(tfhosts.ExitChanges, "unset TF_VERB", fmt.Errorf("BOOTSTRAP=1 cannot be combined with TF_VERB=%s", variable))
	case bootstrap && verb != "apply":
		return tfhosts.WithExit(tfhosts.ExitChanges, "unset BOOTSTRAP", fmt.Errorf("BOOTSTRAP=1 cannot be combined with %q, only with apply", verb))
	case variable != "" && variable != verb:
		return tfhosts.WithExit(tfhosts.ExitChanges, "unset TF_VERB", fmt.Errorf("TF_VERB=%s cannot be combined with %q", variable, verb))
	}
	return nil
}

// tofuHelp prints OpenTofu's own help of a verb.
func tofuHelp(ctx context.Context, p *program, verb tfhosts.Verb) error {
	find, err := engineConfig(p)
	if err != nil {
		return err
	}
	engine, err := tofu.Get(ctx, find)
	if err != nil {
		return err
	}
	runner, err := tofu.NewRunner(engine, p.dir, "")
	if err != nil {
		return err
	}
	var help strings.Builder
	if err := runner.Print(ctx, tofu.Call{Flags: []string{"-help"}, Env: tofudir.Environ(p.environ, p.dir), Stdout: &help, Stderr: p.log, Color: true}, verb.Tofu); err != nil {
		return err
	}
	_, err = io.WriteString(p.stdout, withoutRefusedFlags(verb, help.String()))
	return err
}

// withoutRefusedFlags removes the paragraphs from a help of OpenTofu that describe flags which tf-hosts refuses.
func withoutRefusedFlags(verb tfhosts.Verb, help string) string {
	return strings.Join(slices.DeleteFunc(strings.SplitAfter(help, "\n\n"), func(paragraph string) bool {
		return strings.HasPrefix(paragraph, "  -") && bootstrap.IsRefused(verb, strings.Fields(paragraph)[0])
	}), "")
}
