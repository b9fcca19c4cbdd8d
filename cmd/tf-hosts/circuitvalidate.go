package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/circuit/module"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/tfgen"
	"fediversity.eu/tf-hosts/tfgen/explain"
)

func newCircuitValidateCommand(p *program) *cobra.Command {
	noTofu := false
	c := &cobra.Command{
		Use:   "validate [PATH]...",
		Short: "check circuits, and list all problems",
		Long: `Checks circuits and the modules that they use, and prints each problem with its
position in the file. It connects to no host, and needs no setup, no state and
no values for variables. The exit code is 64 if there are problems.` + circuitPaths,
		Example: "  tf-hosts circuit validate\n  tf-hosts circuit validate --no-tofu web.circuit.hcl",
		RunE:    func(c *cobra.Command, args []string) error { return runCircuitValidate(c.Context(), p, noTofu, args) },
	}
	c.Flags().BoolVar(&noTofu, "no-tofu", false, "skip OpenTofu's checks")
	return c
}

func runCircuitValidate(ctx context.Context, p *program, noTofu bool, args []string) (err error) {
	parsed, err := parseCircuits(ctx, p, args)
	if err != nil {
		return err
	}
	if missing := missingUsers(ctx, p, parsed); len(missing) > 0 {
		return missing
	}
	parsed.Warn(p.log.Event)
	dir, err := os.MkdirTemp("", "tf-hosts-")
	if err != nil {
		return fmt.Errorf("creating a directory for OpenTofu: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	real, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return err
	}
	tree := treeToCheck(ctx, p, parsed, real, p.dir)
	if noTofu {
		err = tree.Write(parsed)
	} else {
		err = tofuValidates(ctx, p, parsed, tree)
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return err
	}
	tree.Warn(ctx, p.log.Event)
	circuits, count, handlers := 0, 0, 0
	for _, m := range tree.Modules {
		circuits += len(m.Program.Circuits)
		for _, c := range m.Program.Circuits {
			count += len(c.Steps)
			handlers += len(c.Handlers)
		}
	}
	_, err = fmt.Fprintf(p.stdout, "valid: %s, %s, %s\n",
		english.Plural(circuits, "circuit", ""), english.Plural(count, "step", ""), english.Plural(handlers, "handler", ""))
	return err
}

// missingUsers reports hosts without an SSH user. A host with the address of a node has the node's user, so this needs
// a setup; without one it returns nil.
func missingUsers(ctx context.Context, p *program, parsed *language.Program) (problems language.Diagnostics) {
	s, err := p.loadWithoutSecrets(ctx, setup.Need{On: []string{"*"}})
	if err != nil {
		return nil
	}
	nodes := map[string]bool{}
	for _, n := range s.Nodes {
		nodes[n.Host] = true
	}
	for _, c := range parsed.Circuits {
		for _, h := range c.HostsWithoutUser() {
			if !nodes[h.Address] {
				problems = append(problems, parsed.Diagnose(h.Range, `add it to the circuit: ssh { user = "root" }`, "host %q has no SSH user", h.Key))
			}
		}
	}
	return problems
}

// treeToCheck returns the configuration of circuits that is going to be checked in dir. here is the current directory.
func treeToCheck(ctx context.Context, p *program, parsed *language.Program, dir, here string) *module.Tree {
	return &module.Tree{Config: module.Config{
		Dir: dir, Private: dir, Downloads: "data", Use: func() error { return nil },
		SetupDir: here, CallerDir: here, Steps: steps.CircuitModules(),
		Options: tfgen.CircuitOptions{Source: provider.Source, Unchained: true},
		Nodes:   func() (map[string]tfgen.CircuitNode, error) { return nodesFor(ctx, p, parsed) },
		// The items in a state do not affect whether circuits are valid.
		Instances: func(string, string) []string { return nil },
	}}
}

// tofuValidates writes the configuration of circuits and runs "tofu validate" on it, with the provider of this
// process. The error is a language.Diagnostics with the problems that OpenTofu found.
func tofuValidates(ctx context.Context, p *program, parsed *language.Program, tree *module.Tree) (err error) {
	find, err := engineConfig(p)
	if err != nil {
		return err
	}
	engine, err := tofu.Get(ctx, find)
	if err != nil {
		return tfhosts.WithExit(tfhosts.ExitCodeOf(err), tfhosts.Advise("", tfhosts.Cmd("circuit validate", "--no-tofu")), err)
	}
	server, err := provider.NewServer(provider.NewRuntime(provider.RuntimeConfig{}))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()
	serving, err := server.Start(ctx)
	if err != nil {
		return err
	}
	defer serving.Stop()
	runner, err := tofu.NewRunner(engine, tree.Dir, tree.Private)
	if err != nil {
		return err
	}
	// run runs a command, and adds what it has printed to its error.
	run := func(dataDir string, command func(tofu.Call) error) error {
		var text bytes.Buffer
		stderr := explain.Output(&text, tree.Files(), tree.Generated, tree.SourcePaths)
		env := append(tofudir.Environ(p.environ, p.dir), serving.Env, "TF_DATA_DIR="+dataDir)
		if err := errors.Join(command(tofu.Call{Env: env, Stderr: stderr}), stderr.Flush()); err != nil {
			return fmt.Errorf("validating with OpenTofu: %s\n%w", bytes.TrimSpace(text.Bytes()), err)
		}
		return nil
	}
	tree.Install = func(dataDir string) error {
		return run(dataDir, func(c tofu.Call) error { return runner.InitModules(ctx, c) })
	}
	if err := tree.Write(parsed); err != nil {
		return err
	}
	if needsNodes(tree.Generated) {
		const text = "resource \"terraform_data\" \"nixos\" {\n  for_each = {}\n}\n"
		if err := os.WriteFile(filepath.Join(tree.Dir, "nodes_of_the_setup.tf"), []byte(text), 0o600); err != nil {
			return fmt.Errorf("writing the configuration for OpenTofu: %w", err)
		}
	}
	// If init refuses a circuit, validate has the better error.
	refused := run(tree.DataDir(), func(c tofu.Call) error { return runner.InitProviders(ctx, c, false) })
	var found []tofu.Diagnostic
	err = run(tree.DataDir(), func(c tofu.Call) (err error) {
		c.Flags = []string{"-json"}
		found, err = runner.Validate(ctx, c)
		return err
	})
	if problems := tofuProblems(tree, found); len(problems) > 0 {
		return problems
	}
	return cmp.Or(refused, err)
}

// needsNodes reports whether circuits refer to the nodes of the setup, which they do not declare. The check does not
// need a setup, so it declares them itself.
func needsNodes(generated []tfgen.Generated) bool {
	named, defined := false, false
	for _, g := range generated {
		named = named || bytes.Contains(g.Text, []byte("terraform_data.nixos"))
		defined = defined || bytes.Contains(g.Text, []byte(`"terraform_data" "nixos"`))
	}
	return named && !defined
}

// tofuProblems returns the errors of "tofu validate -json" at their places in the circuits.
func tofuProblems(tree *module.Tree, all []tofu.Diagnostic) (found language.Diagnostics) {
	for _, d := range all {
		if d.Severity != "error" {
			continue
		}
		var at language.Range
		if d.Range != nil {
			if e, ok := tfgen.Reworded(tree.Generated, d.Range.Filename, d.Range.Start.Line, d.Summary); ok {
				d.Summary, d.Detail = e.Summary, e.Detail
			}
			if from, ok := tfgen.Origin(tree.Generated, d.Range.Filename, d.Range.Start.Byte); ok {
				at = from
				// The end is only known where the circuit was copied.
				if end, ok := tfgen.Origin(tree.Generated, d.Range.Filename, d.Range.End.Byte-1); ok && end.Start.Line == at.Start.Line && end.Start.Byte >= at.Start.Byte {
					at.End = end.Start
					at.End.Column++
				}
			} else if file := tree.SourcePath(d.Range.Filename); file != d.Range.Filename { // OpenTofu reads the user's file itself
				at = language.Range{File: file, Start: language.Pos(d.Range.Start), End: language.Pos(d.Range.End)}
			}
		}
		one := tree.Files().Diagnose(at, strings.Join(strings.Fields(tree.SourcePaths(d.Detail)), " "), "%s", d.Summary)
		if !slices.Contains(found, one) {
			found = append(found, one)
		}
	}
	slices.SortStableFunc(found, func(a, b language.Diagnostic) int {
		return cmp.Or(cmp.Compare(a.Range.File, b.Range.File), cmp.Compare(a.Range.Start.Byte, b.Range.Start.Byte))
	})
	return found
}
