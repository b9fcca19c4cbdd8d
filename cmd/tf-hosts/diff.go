package main

import (
	"context"
	"errors"
	"fmt"
	"io"

	"al.essio.dev/pkg/shellescape"
	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/terminal"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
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
		return tfhosts.WithExit(tfhosts.ExitUsage, "tf-hosts diff NODE", errors.New("diff needs the name of one node"))
	}
	s, err := loadWithoutSecrets(ctx, p.env)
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
	diff, err := compareSystems(ctx, conns.hosts, args[0], n, build)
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
func compareSystems(ctx context.Context, hosts bootstrap.Hosts, name string, n tfhosts.SetupNode, build bool) (*tfhosts.Diff, error) {
	system, err := systemOf(ctx, hosts, name, n, build)
	if err != nil {
		return nil, err
	}
	wanted, err := hosts.Closures(ctx, []string{system})
	if err != nil {
		return nil, err
	}
	if wanted[system] == nil {
		return nil, tfhosts.WithExit(tfhosts.ExitFailed, "tf-hosts diff --build "+shellescape.Quote(name),
			fmt.Errorf("comparing %q: the system in your setup, %s, is not built on this machine", name, system))
	}
	running, paths, err := hosts.Running(ctx, runner.Request{Name: name, Node: n.Node, Settings: n.Runner})
	if err != nil {
		return nil, fmt.Errorf("comparing %q: %w", name, err)
	}
	d := nix.Diff(paths, wanted[system])
	d.Old, d.New = running, system
	return &d, nil
}

// systemOf returns the store path of a node's system in the setup.
func systemOf(ctx context.Context, hosts bootstrap.Hosts, name string, n tfhosts.SetupNode, build bool) (string, error) {
	identity, err := bootstrap.Identity(ctx, hosts, name, n.Node)
	if err != nil {
		return "", err
	}
	if build {
		built, err := hosts.Build(ctx, []string{identity})
		if err == nil {
			err = built[identity].Err
		}
		if err != nil {
			return "", fmt.Errorf("building %q: %w", name, err)
		}
		return built[identity].Out, nil
	}
	if !nix.IsDerivation(identity) {
		return identity, nil
	}
	outs, err := hosts.Outputs(ctx, []string{identity})
	if err == nil && outs[identity] == "" {
		err = tfhosts.WithExit(tfhosts.ExitFailed, "tf-hosts diff --build "+shellescape.Quote(name),
			fmt.Errorf("comparing %q: this machine does not have the derivation %s", name, identity))
	}
	return outs[identity], err
}
