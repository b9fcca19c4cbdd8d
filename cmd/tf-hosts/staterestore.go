package main

import (
	"context"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/setup"
)

func newStateRestoreCommand(p *program, each func(flow) flow) *cobra.Command {
	local := false
	c := &cobra.Command{
		Use:   "restore",
		Short: "restore the last known state",
		Long: `Gives the backend what only this machine has: the last known state, or one that
could not be stored. If the backend has changes of its own, it merges the two
states, and keeps a copy of each.`,
		Args: noArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			return runGraph(c.Context(), p, bootstrap.VerbRestore(), setup.Need{On: []string{"*"}}, nil, each(func(ctx context.Context, cfg bootstrap.Config) error {
				return bootstrap.Restore(ctx, cfg, local)
			}))
		},
	}
	c.Flags().BoolVar(&local, "local", false, "restore it to this machine, if the machine with the state server is gone; then apply with BOOTSTRAP=1")
	return c
}
