package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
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
"tf-hosts apply --redeploy NODE" names it. Until the next apply, OpenTofu calls
the node "tainted", unless the host has refused the rollback.

If the encryption of your state needs variables, add -var or -var-file.

You cannot roll back nodes that you deploy with "tf-hosts all".`,
		Args: cobra.ArbitraryArgs, ValidArgsFunction: p.completeNodes,
		RunE: func(c *cobra.Command, args []string) error { return runRollback(c.Context(), p, to, args) },
	}
	c.Flags().StringVar(&to, "to", "", "activate the system of `GENERATION`, such as 3, or a store path; the default is the system before the last deploy")
	addVerbose(c, &p.verbose)
	return c
}

func runRollback(ctx context.Context, p *program, to string, args []string) error {
	var names, variables []string // an encryption block can need variables
	for _, a := range bootstrap.SplitArguments(args) {
		if a.Flag == "var" || a.Flag == "var-file" {
			variables = append(variables, a.String())
		} else {
			names = append(names, a.String())
		}
	}
	if len(names) != 1 {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("rollback", "NODE")), errors.New("rollback needs the name of one node"))
	}
	return runGraph(ctx, p, bootstrap.VerbRollback(), setup.Need{On: names}, variables, func(ctx context.Context, cfg bootstrap.Config) error {
		if _, err := bootstrap.NodeNamed(cfg.Setup, names[0]); err != nil {
			return err
		}
		cfg.Stdout = p.log // OpenTofu's message about the taint is not a result
		return bootstrap.Rollback(ctx, cfg, names[0], to)
	})
}
