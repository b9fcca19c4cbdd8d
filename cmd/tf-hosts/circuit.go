package main

import (
	"context"
	"errors"
	"io/fs"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/steps"
)

func newCircuitCommand(p *program) *cobra.Command {
	return newParentCommand("circuit", "check and format circuits, which are lists of steps for hosts",
		newCircuitShowCommand(p), newCircuitValidateCommand(p), newCircuitFmtCommand(p))
}

// circuitPaths ends the help of the verbs for circuits.
const circuitPaths = "\n\nPATH is a file, or a directory with *" + circuit.Suffix + " and *.tf files. The default\nis the current directory or, if it has none, the circuits of the setup file."

// parseCircuits reads and parses the circuits in paths, or the default ones.
func parseCircuits(ctx context.Context, p *program, paths []string) (*circuit.Program, error) {
	sources, err := circuitSources(ctx, p, paths)
	if err != nil {
		return nil, err
	}
	return circuit.Parse(sources, steps.CircuitModules())
}

// circuitSources reads the circuits in paths, or the default ones.
func circuitSources(ctx context.Context, p *program, paths []string) ([]circuit.Source, error) {
	sources, err := circuit.Read(paths...)
	if len(paths) > 0 || !errors.Is(err, circuit.ErrNoFiles) {
		return sources, err
	}
	s, setupErr := p.loadWithoutSecrets(ctx, setup.Need{})
	switch {
	case errors.Is(setupErr, fs.ErrNotExist):
		return nil, err
	case setupErr != nil:
		return nil, setupErr
	case len(s.Circuits) == 0:
		return nil, err
	}
	return workspace.CircuitSources(s, p.dir)
}
