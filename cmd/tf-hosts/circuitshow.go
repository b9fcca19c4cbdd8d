package main

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/tfgen"
)

func newCircuitShowCommand(p *program) *cobra.Command {
	return &cobra.Command{
		Use:     "show [PATH]...",
		Short:   "print the OpenTofu configuration of circuits",
		Long:    "Prints the configuration that tf-hosts creates from your circuits. Each run\ncreates it again, so you do not need to keep it. Modules that the circuits use\nare not included; to print one, name its directory." + circuitPaths,
		Example: "  tf-hosts circuit show web.circuit.hcl",
		RunE:    func(c *cobra.Command, args []string) error { return runCircuitShow(c.Context(), p, args) },
	}
}

func runCircuitShow(ctx context.Context, p *program, args []string) error {
	parsed, err := parseCircuits(ctx, p, args)
	if err != nil {
		return err
	}
	// Without a state, the items of a moved host are unknown.
	nodes, err := nodesFor(ctx, p, parsed)
	if err != nil {
		return err
	}
	generated, err := tfgen.Circuits(parsed, tfgen.CircuitOptions{Source: provider.Source, Nodes: nodes})
	if err != nil {
		return err
	}
	var b bytes.Buffer
	for i, g := range generated {
		if i > 0 {
			b.WriteByte('\n')
		}
		fmt.Fprintf(&b, "# %s\n%s", g.Name, g.Text)
		if !bytes.HasSuffix(g.Text, []byte("\n")) {
			b.WriteByte('\n')
		}
	}
	_, err = p.stdout.Write(b.Bytes())
	return err
}

// nodesFor returns the nodes of the setup if a circuit uses one as a host. Other circuits need no setup.
func nodesFor(ctx context.Context, p *program, parsed *language.Program) (map[string]tfgen.CircuitNode, error) {
	usesNode := slices.ContainsFunc(parsed.Circuits, func(c *language.Circuit) bool {
		return slices.ContainsFunc(c.HostKeys, func(h language.HostKey) bool { return slices.Contains(h.Settings, language.NodeSetting) })
	})
	if !usesNode {
		return nil, nil
	}
	s, err := p.loadWithoutSecrets(ctx, setup.Need{On: []string{"*"}, IfBroken: setup.Fail})
	if err != nil {
		return nil, err
	}
	return nodes.Of(s).ForCircuits()
}
