package main

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/terminal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newDiffCommand(p *program) *cobra.Command {
	build := false
	c := &cobra.Command{
		Use:   "diff NODE",
		Short: "compare the packages of a host with your setup",
		Long: `Compares the system that a host runs with the one in your setup: which packages
are new, removed or have another version, and how the size changes. It changes
nothing. With --json, it prints one object.

The system of your setup must be built on this machine. --build builds it.

The exit code is 6 if tf-hosts cannot log in to the host.`,
		Args: cobra.ArbitraryArgs, ValidArgsFunction: p.completeNodes,
		RunE: func(c *cobra.Command, args []string) error { return runDiff(c.Context(), p, build, args) },
	}
	c.Flags().BoolVar(&build, "build", false, "build the system of your setup if it is not built yet")
	return c
}

func runDiff(ctx context.Context, p *program, build bool, args []string) error {
	if len(args) != 1 {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("diff", "NODE")), errors.New("diff needs the name of one node"))
	}
	s, err := p.loadWithoutSecrets(ctx, setup.Need{On: args, IfBroken: setup.Fail, Systems: true})
	if err != nil {
		return err
	}
	n, err := bootstrap.NodeNamed(s, args[0])
	if err != nil {
		return err
	}
	conns, err := p.newReadOnlyConnections(s, p.log.Event)
	if err != nil {
		return err
	}
	diff, err := compareSystems(ctx, conns.hosts, n, build)
	if err := errors.Join(err, conns.close()); err != nil {
		return err
	}
	if p.json {
		return printJSON(p.stdout, "the diff", diff)
	}
	text := fmt.Sprintf("%s -> %s\n", diff.Old, diff.New)
	for _, line := range terminal.Diff(diff) {
		text += tfhosts.Printable(line) + "\n"
	}
	if _, err := io.WriteString(p.stdout, text); err != nil {
		return fmt.Errorf("printing the diff: %w", err)
	}
	return nil
}

// compareSystems compares the system that the host runs with the system of the setup.
func compareSystems(ctx context.Context, hosts bootstrap.Hosts, n nodes.Node, build bool) (*tfhosts.Diff, error) {
	req, err := n.Request()
	if err != nil {
		return nil, err
	}
	system, err := systemOf(ctx, hosts, n, build)
	if err != nil {
		return nil, err
	}
	wanted, err := hosts.Closures(ctx, []string{system})
	if err != nil {
		return nil, err
	}
	if wanted[system] == nil {
		return nil, tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("", tfhosts.Cmd("diff", "--build", n.Name)),
			fmt.Errorf("comparing %q: the system in your setup, %s, is not built on this machine", n.Name, system))
	}
	running, paths, err := hosts.Running(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("comparing %q: %w", n.Name, err)
	}
	d := nix.Diff(paths, wanted[system])
	d.Old, d.New = running, system
	return &d, nil
}

// systemOf returns the store path of a node's system in the setup.
func systemOf(ctx context.Context, hosts bootstrap.Hosts, n nodes.Node, build bool) (string, error) {
	identity, err := bootstrap.Identity(ctx, hosts, n)
	if err != nil {
		return "", err
	}
	if build {
		built, err := hosts.Build(ctx, []string{identity})
		if err == nil {
			err = built[identity].Err
		}
		if err != nil {
			return "", fmt.Errorf("building %q: %w", n.Name, err)
		}
		return built[identity].Out, nil
	}
	if !nix.IsDerivation(identity) {
		return identity, nil
	}
	outs, err := hosts.Outputs(ctx, []string{identity})
	if err == nil && outs[identity] == "" {
		err = tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("", tfhosts.Cmd("diff", "--build", n.Name)),
			fmt.Errorf("comparing %q: this machine does not have the derivation %s", n.Name, identity))
	}
	return outs[identity], err
}
