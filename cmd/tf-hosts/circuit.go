package main

import (
	"context"
	"errors"
	"io/fs"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/setup"
)

func newCircuitCommand(p *program) *cobra.Command {
	return newParentCommand("circuit", "check and format circuits, which are lists of steps for hosts",
		newCircuitShowCommand(p), newCircuitValidateCommand(p), newCircuitFmtCommand(p))
}

// circuitPaths ends the help of the verbs for circuits.
const circuitPaths = "\n\nPATH is a file, or a directory with *" + language.Suffix + " and *.tf files. The default\nis the current directory or, if it has none, the circuits of the setup file."

// parseCircuits reads and parses the circuits in paths, or the default ones.
func parseCircuits(ctx context.Context, p *program, paths []string) (*language.Program, error) {
	sources, err := circuitSources(ctx, p, paths)
	if err != nil {
		return nil, err
	}
	return language.Parse(sources, steps.CircuitModules())
}

// circuitSources reads the circuits in paths, or the default ones.
func circuitSources(ctx context.Context, p *program, paths []string) ([]language.Source, error) {
	sources, err := language.Read(paths...)
	if len(paths) > 0 || !errors.Is(err, language.ErrNoFiles) {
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
	return tofudir.CircuitSources(s, p.dir)
}
