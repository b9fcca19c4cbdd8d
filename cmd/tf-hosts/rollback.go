package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newRollbackCommand(p *program) *cobra.Command {
	to := ""
	c := &cobra.Command{
		Use:   "rollback NODE",
		Short: "return a node to its previous system",
		Long: `Activates a system that the host still has: the one before the last deploy, or
the one in --to. As in a deploy, the host returns to its current system if
tf-hosts cannot log in afterwards. The restored system becomes the newest
generation.

A second rollback returns the host to the system that it started with. tf-hosts
refuses that if the last deploy of that system failed. To go further back, use
--to.

The host keeps the restored system until the system in your setup changes, or
"tf-hosts apply --redeploy NODE" names it. The host records this itself, so
it also holds for the applies of your colleagues and of CI. If the node is in a
wave, later waves get no new systems or keys meanwhile.

A rollback needs only SSH: no state, no lock, no OpenTofu and no evaluation of
a system.`,
		Args: cobra.ArbitraryArgs, ValidArgsFunction: p.completeNodes,
		RunE: func(c *cobra.Command, args []string) error { return runRollback(c.Context(), p, to, args) },
	}
	c.Flags().StringVar(&to, "to", "", "activate the system of `GENERATION`, such as 3, or a store path; the default is the system before the last deploy")
	addVerbose(c, &p.verbose)
	return c
}

func runRollback(ctx context.Context, p *program, to string, names []string) error {
	if err := checkBootstrap(p.env, "rollback"); err != nil {
		return err
	}
	if len(names) != 1 {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("rollback", "NODE")), errors.New("rollback needs the name of one node"))
	}
	s, err := p.loadWithoutSecrets(ctx, setup.Need{On: names})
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
	cfg.Origin.State = "" // it uses none
	conns := p.newConnections(s, workdir.Path(cfg.StateDir, s.Backend.Address), cfg.Origin)
	cfg.Driver = conns.driver
	return errors.Join(bootstrap.Rollback(ctx, cfg, names[0], to), conns.close())
}
