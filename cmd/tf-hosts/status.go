package main

import (
	"cmp"
	"context"
	"errors"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newStatusCommand(p *program) *cobra.Command {
	var variables []string
	c := &cobra.Command{
		Use:   "status [HOST...]",
		Short: "show what your hosts run, and which have changed",
		Long: `Compares your hosts with the state, which records what was deployed last. It
changes nothing.

STATE is ok, or
  pending          the next apply deploys a new node, system or key
  reboot_pending   the system that was deployed, or its kernel, needs a reboot
  drifted          the system or a key has changed since the last deploy
  degraded         units have failed
  failed           a deploy, a reboot or a step failed, or was interrupted
  restored         "tf-hosts rollback" has activated an earlier system
  tainted          a deploy did not reach it, or somebody has tainted it
  on_trial         the host has booted a system that is not confirmed yet
  off              the node is optional or local, and does not answer
  unreachable      tf-hosts could not log in
  unknown          tf-hosts does not know what the host should have

GEN is the generation of the running system. SINCE is when the host switched to
it, by the host's own clock. BY is who changed the host last, and from which
commit; "tf-hosts history" shows more. NOTES shows why a host needs a reboot.

The steps on the selected hosts are checked too. A table shows how many steps
have changed on each host, and a line for each of them shows what has changed.
Steps that were never applied are not shown; "tf-hosts plan" lists them.

If tf-hosts cannot read the state, it still shows what the nodes run, calls them
unknown, and fails with the reason.

The exit code is 6 if a node or step could not be checked or is unknown. It is 0
if all are ok, off, pending or reboot_pending. Otherwise it is 2. The units of a
node with "on_degraded": "warn" are shown, but do not count.`,
		Example: "  tf-hosts status\n  tf-hosts status --on @web --json",
		Args:    operandsToOn, ValidArgsFunction: p.completeHosts,
		RunE: func(c *cobra.Command, _ []string) error { return runStatus(c.Context(), p, variables) },
	}
	addVerbose(c, &p.verbose)
	addTofuVariables(c, &variables, "circuits and the encryption of the state")
	return c
}

// addTofuVariables adds -var and -var-file to a command that runs OpenTofu for a single purpose.
func addTofuVariables(c *cobra.Command, args *[]string, purpose string) {
	for name, usage := range map[string]string{"var": "set a variable for " + purpose + ", as `NAME=VALUE`", "var-file": "read variables for " + purpose + " from `FILE`"} {
		c.Flags().Func(name, usage, func(value string) error {
			*args = append(*args, "-"+name+"="+value)
			return nil
		})
	}
}

func runStatus(ctx context.Context, p *program, variables []string) error {
	s, err := p.loadSetup(ctx, setup.Need{On: p.onOrAll(), Systems: true})
	if err == nil && s.HasUnread() && !bootstrap.SelectsOnlyNodes(s, p.onOrAll()) { // a circuit can have another name for a node
		s, err = p.loadSetup(ctx, setup.Need{On: []string{"*"}})
	}
	if err != nil {
		return err
	}
	conns, err := p.newReadOnlyConnections(s, nil)
	if err != nil {
		return err
	}
	cfg, err := p.lookConfig(s, conns, variables)
	if err == nil { // those of the last plan on this machine, which saves another plan
		err = conns.steps.Logins.Load(workdir.StepLogins(workdir.Path(cfg.StateDir, s.Backend.Address)), "")
	}
	names := tfhosts.SortedNames(s.Nodes)
	if on := p.env.Value("TF_HOSTS_ON"); on != "" && err == nil {
		var hosts []*fleet.Host
		hosts, err = bootstrap.SelectHosts(ctx, cfg, []string{on}, p.setupForState(ctx))
		names = cfg.LimitStatus(hosts)
	}
	if err != nil {
		return errors.Join(err, conns.close())
	}
	cfg.Origin = p.origin(ctx, s)
	out := p.stdout
	if !p.verbose && !p.json {
		out = p.brief()
	}
	seen, failure := bootstrap.Status(ctx, cfg, names)
	if failure = errors.Join(failure, conns.close()); failure != nil && (len(seen.Nodes) == 0 || ctx.Err() != nil) {
		return failure
	}
	switch {
	case p.json:
		err = printJSON(out, "the nodes", seen)
	case len(seen.Nodes)+len(seen.Steps) == 0: // the setup has only circuits
		p.log.Notice("no step of a circuit has been applied yet")
	default:
		err = p.tables(p.stdout).Status(out, seen)
	}
	if err != nil {
		return err
	}
	seen.ReportErrors(p.log.Event)
	return cmp.Or(failure, tfhosts.Exit(seen.Code()))
}
