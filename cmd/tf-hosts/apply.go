package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newApplyCommand(p *program, verb tfhosts.Verb, run flow) *cobra.Command {
	var planning planningOptions
	ask := false
	c := newTofuCommand(p, verb, func(ctx context.Context, cfg bootstrap.Config) error {
		if err := planning.set(&cfg.Request); err != nil {
			return err
		}
		if ask || planning.whatRestarts {
			cfg.Ask = p.ask(ctx)
		}
		return run(ctx, cfg)
	})
	c.PreRunE = func(*cobra.Command, []string) error {
		if planning.whatRestarts && !ask && !p.hasTerminal() {
			// Without a confirmation, the units would restart before anybody has read the list.
			return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("to list the restarts without deploying", tfhosts.Cmd("plan", "--what-restarts")),
				errors.New("--what-restarts needs a terminal, because it asks before it deploys"))
		}
		return nil
	}
	c.SuggestFor = []string{"deploy"} // of deploy-rs
	c.Long = `Builds the new systems, copies them to their hosts and activates them. For
circuits, it runs the steps that have changed. It does not ask first, unless you
use --ask.

Some changes need your consent. On a terminal, it asks once. Elsewhere, it lists
them all and changes nothing, unless --allow has their kinds:
  destroy          destroy or replace one of your own OpenTofu resources
  destroy-machine  destroy or replace a machine
  change-machine   copy a new address, host key or value of a machine
  stale-checkout   change a host whose last deploy your checkout lacks
  resume           deploy although a rollback has paused the deploys
  rename           deploy a system that changes the host name
  replace-unknown  replace an unknown system although replace_unknown is false
  unguarded-reboot reboot a host that cannot boot on trial
  new-state        start a state in a bucket or database that has none
  empty            let DEPLOYMENT turn off all nodes
Write KIND:HOST to allow it for only one host. -auto-approve covers destroy, and
a PLAN-FILE covers the first three. Two more kinds are for emergencies:
  unread-key       leave a key as the host has it, if you cannot read its source
  unhealthy        deploy although a health check fails before the deploy

If tf-hosts cannot log in to a host after the activation, the host returns to
its previous system. The next apply deploys a failed node again.

Nodes that failed last time go first. If several nodes change, one canary
follows, then canaries for the changes that it did not try, then the rest. Your
waves or batches replace the canaries. After a failure, no further node begins.
A node that --on leaves out stops nothing. With "tf-hosts all", each group has
its own canary. Hosts of circuits get no canaries; they need batch_size.

With --batch-size, hosts change in batches, and those that failed last time go
first. A batch of circuits ends with a health check: the wait_for steps of its
hosts, and --health-check. After a failure, the next batch does not begin.

It also asks the hosts of unchanged nodes, unless you use -refresh=false. If one
runs another system, the exit code is 6.

With --goal boot, the new systems start at the next boot, and the nodes count
as deployed. To switch to one of them before that, use --redeploy.

With --reboot or --reboot-if-needed, a node that has changed reboots as a part
of its deploy. The others then reboot one at a time, as in "tf-hosts reboot".

PLAN-FILE is a plan that "tf-hosts plan -out=PLAN-FILE" has saved.`
	c.Flags().BoolVar(&ask, "ask", false, "show the plan and ask before anything is deployed")
	planning.addFlags(c, "then ask before anything is deployed")
	addVerbose(c, &p.verbose)
	return c
}
