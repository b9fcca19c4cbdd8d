package main

import (
	"context"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newDestroyCommand(p *program, verb tfhosts.Verb, run flow) *cobra.Command {
	c := newTofuCommand(p, verb, func(ctx context.Context, cfg bootstrap.Config) error {
		if p.hasTerminal() && p.env.Getenv("CI") == "" {
			cfg.Ask = p.ask(ctx)
		}
		return run(ctx, cfg)
	})
	c.Long = `Removes the nodes from the state. Their hosts keep running.

With circuits, it also changes hosts: it deletes the targets of steps with
on_remove = "delete", and undoes steps with on_remove = "restore". The results
of all other steps stay on the hosts. Other resources in your files, such as
those of a cloud provider, are destroyed. This includes the machines of nodes.

On a terminal, it asks first, unless you set -auto-approve. In scripts and in
CI, it does not ask, but it needs -auto-approve to destroy your own resources.`
	addVerbose(c, &p.verbose)
	return c
}
