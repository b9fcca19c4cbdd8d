package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

type rollbackOptions struct {
	to                          string
	last, onFailed, autoApprove bool
}

func newRollbackCommand(p *program) *cobra.Command {
	var opts rollbackOptions
	c := &cobra.Command{
		Use:   "rollback [NODE...]",
		Short: "undo the last apply, or return nodes to earlier systems",
		Long: `Activates systems that the hosts still have. It needs only SSH: no state, no
lock, no OpenTofu and no evaluation of a system. As in a deploy, a host returns
to its current system if tf-hosts cannot log in afterwards.

--last undoes the last apply. It finds the hosts of that run in their
histories, shows their targets, and asks first on a terminal. If it is
interrupted or a host is down, run it again: it does only the rest. It cannot
undo keys, steps and other resources.

Without --last, each selected node returns to the system that it ran before. A
second rollback therefore undoes the first, unless the deploy of that system
had failed. To go further back, use --to.

A host keeps the restored system until the system in your setup changes, or
"tf-hosts apply --redeploy NODE" names it. The host records this itself, so
it also holds for the applies of your colleagues and of CI. If the node is in a
wave, later waves get no new systems or keys meanwhile.`,
		Example: "  tf-hosts rollback --last\n  tf-hosts rollback web1 @db\n  tf-hosts rollback web1 --to 41",
		Args:    operandsToOn, ValidArgsFunction: p.completeHosts,
		RunE: func(c *cobra.Command, _ []string) error { return runRollback(c.Context(), p, opts) },
	}
	c.Flags().BoolVar(&opts.last, "last", false, "undo the last apply; with nodes, the last one that has changed any of them, and only there")
	c.Flags().BoolVar(&opts.onFailed, "on-failed", false, "select the nodes that run a system whose deploy has failed")
	c.Flags().StringVar(&opts.to, "to", "", "activate the system of `GENERATION`, such as 3, or a store path; the default is the system before the last deploy")
	c.Flags().BoolVar(&opts.autoApprove, "auto-approve", false, "do not ask on a terminal")
	addVerbose(c, &p.verbose)
	return c
}

// check refuses options that select nothing, or that contradict each other. An exported TF_HOSTS_ON only limits a rollback, and never starts one.
func (opts rollbackOptions) check(namesNodes bool) error {
	switch {
	case opts.last && (opts.to != "" || opts.onFailed):
		return tfhosts.WithExit(tfhosts.ExitUsage, "use only one of them", errors.New("--last cannot be combined with --to or --on-failed"))
	case !opts.last && !opts.onFailed && !namesNodes:
		hint := tfhosts.Advise("to undo the last apply", tfhosts.Cmd("rollback", "--last")).Advise("or name the nodes", tfhosts.Cmd("rollback", "NODE..."))
		return tfhosts.WithExit(tfhosts.ExitUsage, hint, errors.New("rollback needs --last or some nodes"))
	}
	return nil
}

func runRollback(ctx context.Context, p *program, opts rollbackOptions) error {
	if err := checkBootstrap(p.env, "rollback"); err != nil {
		return err
	}
	on, from := p.env.Lookup("TF_HOSTS_ON")
	if err := opts.check(from == setup.FromFlag); err != nil {
		return err
	}
	s, err := p.loadWithoutSecrets(ctx, setup.Need{On: p.onOrAll()})
	if err != nil {
		return err
	}
	if err := setDeployFlags(p.env, s); err != nil {
		return err
	}
	cfg, err := p.baseConfig(s)
	if err != nil {
		return err
	}
	cfg.Verb.Name = "rollback"
	p.setDisplay(&cfg)
	cfg.Fault = p.runFault
	cfg.Origin = history.Origin(ctx, s, p.dir, p.environ)
	state := cfg.Origin.State
	cfg.Origin.State = "" // it uses none
	cfg.OnFailed = opts.onFailed
	if on != "" {
		cfg.On = []string{on}
	}
	conns := p.newConnections(s, workdir.Path(cfg.StateDir, s.Backend.Address), cfg.Origin)
	cfg.Driver = conns.driver
	cfg.Steps = conns.steps
	if !opts.last {
		return errors.Join(bootstrap.Rollback(ctx, cfg, opts.to), conns.close())
	}
	var ofSteps []decide.History
	if on == "" {
		ofSteps = bootstrap.StepHistories(ctx, cfg, state)
	}
	if p.isAttended() && !opts.autoApprove {
		cfg.Ask = p.ask(ctx)
	}
	return errors.Join(bootstrap.RollbackLast(ctx, cfg, ofSteps), conns.close())
}
