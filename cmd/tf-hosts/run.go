package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/checkout"
	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// runGoals are the values of --goal. An apply can use the first two, whose results last.
var runGoals = [...]string{"switch", "boot", "test", "dry-activate"}

func newRunCommand(p *program) *cobra.Command {
	goal := ""
	c := &cobra.Command{
		Use:   "run [NODE]",
		Short: "deploy one node without the state",
		Long: `Deploys one node, with its keys, its health checks and the automatic rollback,
but without the state, its lock or OpenTofu. Use it for a fix that cannot wait
for the state server. The next apply finds that the host runs the system, and
only records it. After a rollback of the node, it needs --allow resume. The exit
code is 0, or 10 to 22.

--goal accepts two more values than in an apply. "test" runs the system until
the next boot. "dry-activate" only prints what an activation would do.

Without a NODE, the variables nixos_conf, username, host, key_file, host_key
and ssh_opts describe the node. OpenTofu runs this form for each node of an
apply. The command then passes the node over the socket TF_HOSTS_SOCK to the
main process, which deploys it.`,
		Example:           "  tf-hosts run web1\n  tf-hosts run --goal test web1",
		ValidArgsFunction: p.completeNodes,
		Args: func(c *cobra.Command, args []string) error {
			if len(args) == 1 && (goal != "" || !isVerb(args[0])) {
				return nil
			}
			if len(args) > 0 && commandNamed(c.Root(), args[0]) != nil { // as in "terragrunt run --all apply"
				verb := strings.Join(args, " ")
				return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("begin your command with", tfhosts.Cmd(verb)).Advise("or for groups of nodes, with", tfhosts.Cmd("all "+verb)),
					fmt.Errorf("unexpected argument %q", args[0]))
			}
			if len(args) > 1 {
				return tfhosts.WithExit(tfhosts.ExitUsage, "run it once for each node", fmt.Errorf("run deploys one node, but got %d", len(args)))
			}
			return nil
		},
		RunE: func(c *cobra.Command, args []string) error {
			if goal != "" && !slices.Contains(runGoals[:], goal) {
				return tfhosts.WithExit(tfhosts.ExitUsage, "use one of "+strings.Join(runGoals[:], ", "), fmt.Errorf("unknown goal %q", goal))
			}
			if install, _ := isSet(p.env, "TF_HOSTS_INSTALL_BOOTLOADER"); install && !isLasting(goal) {
				return errLoaderUntouched(goal)
			}
			if len(args) == 1 {
				return runFromSetup(c.Context(), p, args[0], goal)
			}
			return runNode(c.Context(), p, goal)
		},
	}
	c.Flags().StringVar(&goal, "goal", "", "deploy with this `GOAL`: switch, boot, test or dry-activate")
	addVerbose(c, &p.verbose)
	return c
}

func isLasting(goal string) bool { return goal != "test" && goal != "dry-activate" }

func isVerb(word string) bool {
	_, ok := tfhosts.LookupVerb(word)
	return ok
}

func errLoaderUntouched(goal string) error {
	return tfhosts.WithExit(tfhosts.ExitUsage, "remove --install-bootloader, or use the goal switch or boot",
		fmt.Errorf("--install-bootloader has no effect with the goal %q", goal))
}

func runNode(ctx context.Context, p *program, goal string) error {
	node := tfhosts.Node{
		NixosConf: p.env.Getenv("nixos_conf"), Username: p.env.Getenv("username"), Host: p.env.Getenv("host"),
		KeyFile: p.env.Getenv("key_file"), HostKey: p.env.Getenv("host_key"), SSHOpts: p.env.Getenv("ssh_opts"),
	}
	if node.NixosConf == "" || node.Host == "" {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("run", "--help")), errors.New("run needs a node, or the environment variables nixos_conf and host"))
	}
	socket := p.env.Value("TF_HOSTS_SOCK")
	var verdict tfhosts.Verdict
	var err error
	switch {
	case socket == "":
		verdict, err = runAlone(ctx, p, node, goal)
	case goal != "":
		return tfhosts.WithExit(tfhosts.ExitUsage, `set "goal" in the setup file, or unset TF_HOSTS_SOCK`,
			errors.New("--goal cannot be used in an apply, which records what it deploys"))
	default:
		// Ignore interrupts here: the apply gets them too, and decides whether to stop the deploy.
		verdict, err = session.HandOver(context.WithoutCancel(ctx), socket, cmp.Or(p.env.Getenv("node"), node.Host), node)
	}
	if err != nil {
		return err
	}
	if socket != "" { // runAlone has printed it
		p.log.Notice(verdict.String())
	}
	return reportRun(p, verdict)
}

// runFromSetup deploys a node of the setup. Only the history of its host records that.
func runFromSetup(ctx context.Context, p *program, name, goal string) error {
	s, err := p.loadWithoutSecrets(ctx, setup.Need{On: []string{name}, IfBroken: setup.Fail, Systems: true})
	if err != nil {
		return err
	}
	if err := setDeployFlags(p.env, s); err != nil {
		return err
	}
	node, err := bootstrap.NodeNamed(s, name)
	if err != nil {
		return err
	}
	node.Settings.Goal = cmp.Or(goal, node.Settings.Goal)
	origin := p.origin(ctx, s)
	origin.State = ""
	origin.Stateless = true
	var check func(runner.Request, tfhosts.Observed) error
	if isLasting(goal) {
		allowed, _ := consent.ParseAllowed(p.env.Value("TF_HOSTS_ALLOW")) // setDeployFlags has checked it
		known := gather.NewHistories(checkout.New(history.GitDir(s, p.dir), origin), origin, allowed, p.log.Event)
		check = func(req runner.Request, seen tfhosts.Observed) error {
			p.warnOfNewerVersion(name, seen.History)
			return approval.New(approval.Config{Allow: allowed}).Check(known.NeedsOfDeploy(ctx, req, seen))
		}
	}
	showsTable := isLasting(goal) && !p.verbose && !p.json
	if showsTable {
		p.brief()
	}
	conns, err := p.newReadOnlyConnections(s, p.log.Event)
	if err != nil {
		return err
	}
	verdict, err := buildAndDeploy(ctx, conns.driver, node, origin, check)
	if err := errors.Join(err, conns.close()); err != nil {
		return err
	}
	if showsTable {
		return errors.Join(p.tables(p.stderr).Verdicts(p.log, map[string]tfhosts.Verdict{name: verdict}, nil), tfhosts.Exit(verdict.ExitCode()))
	}
	return reportRun(p, verdict)
}

// reportRun prints the result of a dry run, or a hint, and returns the exit code of a verdict.
func reportRun(p *program, verdict tfhosts.Verdict) error {
	if verdict.Status == tfhosts.DryRun {
		for _, line := range verdict.Log {
			_, _ = fmt.Fprintln(p.stdout, tfhosts.Printable(line)) // a reader that went away does not make the deploy fail
		}
	}
	if verdict.Hint != nil {
		p.log.Event(tfhosts.Event{Kind: tfhosts.EventHint, Hint: verdict.Hint})
	}
	return tfhosts.Exit(verdict.ExitCode())
}

// runAlone deploys without an apply.
func runAlone(ctx context.Context, p *program, node tfhosts.Node, goal string) (verdict tfhosts.Verdict, err error) {
	settings, err := setup.NodeSettings(p.env.Value("TF_HOSTS_NODE_SETTINGS"), p.dir)
	if err != nil {
		return verdict, tfhosts.WithExit(tfhosts.ExitUsage, "correct TF_HOSTS_NODE_SETTINGS", err)
	}
	settings.Goal = cmp.Or(goal, settings.Goal)
	s := &tfhosts.Setup{Dir: p.dir, Nodes: map[string]tfhosts.SetupNode{node.Host: {Node: node, Runner: settings}}}
	if err := setDeployFlags(p.env, s); err != nil {
		return verdict, err
	}
	if s.Nodes[node.Host].Runner.InstallBootloader && !isLasting(settings.Goal) {
		return verdict, errLoaderUntouched(settings.Goal)
	}
	options, err := node.Options()
	if err == nil {
		err = remote.CheckOptions(options)
	}
	if err != nil {
		return verdict, tfhosts.WithExit(tfhosts.ExitUsage, "correct ssh_opts", err)
	}
	stateDir, err := stateDirOf(p.env)
	if err != nil {
		return verdict, err
	}
	workDir := workdir.Path(stateDir, "run")
	if err := workdir.MakePrivate(workDir); err != nil {
		return verdict, err
	}
	conns := p.newConnections(s, workDir, tfhosts.Origin{})
	verdict, err = buildAndDeploy(ctx, conns.driver, nodes.Of(s)[node.Host], p.origin(ctx, s), nil)
	return verdict, errors.Join(err, conns.close())
}

// buildAndDeploy deploys one node. An interrupt stops it, unless the activation has begun. check can refuse the host, and may be nil.
func buildAndDeploy(ctx context.Context, hosts bootstrap.Driver, node nodes.Node, origin tfhosts.Origin,
	check func(runner.Request, tfhosts.Observed) error,
) (tfhosts.Verdict, error) {
	req, err := node.Request()
	if err != nil {
		return tfhosts.Verdict{}, err
	}
	if node.Settings.Goal != "dry-activate" {
		req.Keys = hosts.ReadKeys(ctx, node)
	}
	identity, err := systems.Identity(ctx, hosts, node)
	var built map[string]nix.BuildResult
	if err == nil && node.Settings.BuildOn != "target" {
		built, err = hosts.Build(ctx, []string{identity})
	}
	if ctx.Err() != nil {
		return tfhosts.Verdict{}, fmt.Errorf("%w during the build; nothing was changed", context.Cause(ctx))
	}
	if err != nil {
		return tfhosts.Verdict{}, err
	}
	req.Node.ConfigIdentity, req.Built, req.BuildErr = identity, built[identity].Out, built[identity].Err
	req.Origin = origin
	req.Origin.Run = tfhosts.NewRun()
	if check != nil {
		req.Check = func(seen tfhosts.Observed) error { return check(req, seen) }
	}
	return hosts.Deploy(ctx, req), nil
}
