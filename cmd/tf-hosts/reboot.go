package main

import (
	"context"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/setup"
)

func newRebootCommand(p *program, run flow) *cobra.Command {
	var args []string
	ask := false
	c := &cobra.Command{
		Use:   "reboot [NODE...]",
		Short: "reboot the hosts that need it, one after the other",
		Long: `Reboots the hosts that have a new kernel, initrd, init or kernel parameters, or
a system that waits for the next boot. It first prints which hosts these are,
and why. It builds and copies nothing. To only look, use "tf-hosts status".

Each host boots its system on trial. If tf-hosts cannot log in, or a health
check fails, the host returns to the system that it booted last. The next apply
then deploys the node again. A host that cannot boot on trial, such as a
container, reboots only with --allow unguarded-reboot.

The hosts reboot one at a time, in the order of runner.waves. After a failure,
no further host reboots, and the exit code is 6. That also holds for the next
try, until the node has recovered. To go on without it, use --on '!NODE'. A host
that does not answer is an error, but stops only later waves.

It never reboots the machine that it runs on. If that needs a reboot, the exit
code is 6.

To reboot hosts that do not need it, use "tf-hosts apply --reboot".`,
		Example: "  tf-hosts reboot\n  tf-hosts reboot --on @web --parallelism 2",
		Args:    operandsToOn, ValidArgsFunction: p.completeHosts,
		RunE: func(c *cobra.Command, _ []string) error {
			need := setup.Need{On: p.onOrAll(), IfBroken: setup.Fail}
			return runGraph(c.Context(), p, bootstrap.VerbReboot(), need, args, func(ctx context.Context, cfg bootstrap.Config) error {
				if ask {
					cfg.Ask = p.ask(ctx)
				}
				return run(ctx, cfg)
			})
		},
	}
	c.Flags().BoolVar(&ask, "ask", false, "show the hosts and ask before any of them reboots")
	c.Flags().Func("parallelism", "reboot `N` hosts of a wave at the same time (default 1)", func(n string) error {
		args = append(args, "-parallelism="+n)
		return nil
	})
	addTofuVariables(c, &args, "the encryption of the state")
	addVerbose(c, &p.verbose)
	return c
}
