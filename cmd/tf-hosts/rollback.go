package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

type rollbackOptions struct {
	to, before                  string
	last, onFailed, autoApprove bool
}

func newRollbackCommand(p *program) *cobra.Command {
	var opts rollbackOptions
	c := &cobra.Command{
		Use:   "rollback [NODE...]",
		Short: "undo an apply, or return nodes to earlier systems",
		Long: `Activates systems that the hosts still have. It needs only SSH: no state, no
lock and no evaluation of a system. As in a deploy, a host returns to its
current system if tf-hosts cannot log in afterwards.

--before RUN returns each node to the system that it ran before that apply. Each
apply prints its RUN, and "tf-hosts history" shows all. --last undoes the last
release: it begins with the newest apply, and goes back as long as the one
before has failed on a node, or has the same clean commit. It refuses if a
selected node does not answer. Both show what each host returns to, and ask;
without a terminal, they need --auto-approve. If you repeat either, it only
finishes the job. They cannot undo keys, steps and other resources.

Otherwise, each selected node returns to its last working system. A second
rollback therefore undoes the first, unless the deploy of that system had
failed. To go further back, use --before or --to.

A rollback pauses deploys, until you revert the release or apply with
--allow resume. The hosts record this, so it also holds for your colleagues and
for CI.`,
		Example: "  tf-hosts rollback --last\n  tf-hosts rollback --before myef3k9z\n  tf-hosts rollback web1 @db\n  tf-hosts rollback web1 --to 41",
		Args:    operandsToOn, ValidArgsFunction: p.completeHosts,
		RunE: func(c *cobra.Command, _ []string) error { return runRollback(c.Context(), p, opts) },
	}
	c.Flags().BoolVar(&opts.last, "last", false, "undo the last apply; with nodes, the last one that has changed any of them, and only there")
	c.Flags().Func("before", "undo the apply with the ID `RUN`, and all later ones", func(run string) error {
		if _, isID := tfhosts.TimeOfRun(run); !isID {
			return errors.New(`must be an ID from the column RUN of "tf-hosts history"`)
		}
		opts.before = run
		return nil
	})
	c.Flags().BoolVar(&opts.onFailed, "on-failed", false, "select the nodes that run a system whose deploy has failed")
	c.Flags().StringVar(&opts.to, "to", "", "activate the system of `GENERATION`, such as 3, or a store path; the default is the system before the last deploy")
	c.Flags().BoolVar(&opts.autoApprove, "auto-approve", false, "undo applies without asking")
	addVerbose(c, &p.verbose)
	return c
}

func (opts rollbackOptions) undoesRuns() bool { return opts.last || opts.before != "" }

// check refuses options that select nothing, or that contradict each other. An exported TF_HOSTS_ON only limits a rollback, and never starts one.
func (opts rollbackOptions) check(namesNodes bool) error {
	switch {
	case opts.last && opts.before != "", opts.undoesRuns() && (opts.to != "" || opts.onFailed):
		return tfhosts.WithExit(tfhosts.ExitUsage, "use only one of them", errors.New("--last and --before cannot be combined with each other, --to or --on-failed"))
	case !opts.undoesRuns() && !opts.onFailed && !namesNodes:
		hint := tfhosts.Advise("to undo the last apply", tfhosts.Cmd("rollback", "--last")).Advise("or name the nodes", tfhosts.Cmd("rollback", "NODE..."))
		return tfhosts.WithExit(tfhosts.ExitUsage, hint, errors.New("rollback needs --last, --before or some nodes"))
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
	cfg.Origin = p.origin(ctx, s)
	state := cfg.Origin.State
	cfg.Origin.State = "" // it uses none
	cfg.OnFailed = opts.onFailed
	if on != "" {
		cfg.On = []string{on}
	}
	conns := p.newConnections(s, workdir.Path(cfg.StateDir, s.Backend.Address), cfg.Origin)
	cfg.Driver = conns.driver
	cfg.Steps = conns.steps
	if !opts.undoesRuns() {
		return errors.Join(bootstrap.Rollback(ctx, cfg, opts.to), conns.close())
	}
	var ofSteps []decide.History
	if opts.last && on == "" {
		ofSteps = bootstrap.StepHistories(ctx, cfg, state)
	}
	switch {
	case opts.autoApprove:
	case p.isAttended():
		cfg.Ask = p.ask(ctx)
	default:
		cfg.Ask = func(string) (bool, error) {
			return false, tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("if this is what you want to undo, add", tfhosts.Flag("--auto-approve")), errors.New("there is no terminal to ask"))
		}
	}
	return errors.Join(bootstrap.RollbackBefore(ctx, cfg, opts.before, ofSteps), conns.close())
}
