package main

import (
	"context"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/groups"
)

func newAllCommand(p *program) *cobra.Command {
	var names []string
	c := &cobra.Command{
		Use:   "all COMMAND",
		Short: "run a command for every group of nodes",
		Long: `Runs a command of OpenTofu for every group of nodes, in parallel. Each group
has its own state: its name is added to the address of the state. Every node
needs a group.

If you name a node, as in "tf-hosts all taint NODE", the command runs in the
group of that node. Commands for a single state, such as force-unlock, need
--group.

runner.parallelism limits the deploys of all groups together. With BOOTSTRAP=1,
the group with the state server runs first. destroy runs it last, and asks only
once. reboot runs one group after the other, and stops at the first failure.

Each line on stderr begins with its [GROUP]. When all groups have finished,
tf-hosts prints the results to stdout:
  one JSON document with a key for each group
      from apply and state pull, and from output, show and validate with -json
  one JSON object for each line, with the key "group"
      from other commands with -json
  text, with the [GROUP] before each line
      from other commands
With exactly one --group, stdout is the same as without "all".

The exit code is that of the group with the worst result.`,
		Args: cobra.ArbitraryArgs,
		RunE: func(c *cobra.Command, args []string) error { return runBare(c, p.env, args) },
	}
	c.SuggestionsMinimumDistance = 2
	c.SuggestFor = []string{"run-all"} // of terragrunt
	c.PersistentFlags().StringArrayVar(&names, "group", nil, "run it only for `GROUP`; can be repeated")
	inEachGroup := func(run flow) flow {
		return func(ctx context.Context, cfg bootstrap.Config) error {
			return groups.Run(ctx, cfg, names, run)
		}
	}
	c.AddCommand(newTofuCommands(p, inEachGroup)...)
	return c
}
