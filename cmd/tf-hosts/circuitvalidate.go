package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap/module"
	"fediversity.eu/tf-hosts/internal/circuit"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/steps"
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
	if missing := missingUsers(ctx, p.env, parsed); len(missing) > 0 {
		return missing
	}
	parsed.Warn(p.log.Event)
	dir, err := os.MkdirTemp("", "tf-hosts-")
	if err != nil {
		return fmt.Errorf("creating a directory for OpenTofu: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	tree := treeToCheck(ctx, p.env, parsed, dir, p.dir)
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
	circuits, count, handlers := 0, 0, 0
	for i, m := range tree.Modules {
		if i > 0 {
			m.Program.Warn(p.log.Event)
		}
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
func missingUsers(ctx context.Context, env setup.Environment, parsed *circuit.Program) (problems circuit.Diagnostics) {
	s, err := loadWithoutSecrets(ctx, env)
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
func treeToCheck(ctx context.Context, env setup.Environment, parsed *circuit.Program, dir, here string) *module.Tree {
	return &module.Tree{Config: module.Config{
		Dir: dir, DataDir: ".terraform", SetupDir: here, CallerDir: here, Steps: steps.CircuitModules(),
		Options: tfgen.CircuitOptions{Source: provider.Source, Unchained: true},
		Nodes:   func() (map[string]tfgen.CircuitNode, error) { return nodesFor(ctx, env, parsed) },
		// The items in a state do not affect whether circuits are valid.
		Instances: func(string, string) []string { return nil },
	}}
}

// tofuValidates writes the configuration of circuits and runs "tofu validate" on it, with the provider of this
// process. The error is a circuit.Diagnostics with the problems that OpenTofu found.
func tofuValidates(ctx context.Context, p *program, parsed *circuit.Program, tree *module.Tree) (err error) {
	find, err := engineConfig(p.env, p.log.Event)
	if err != nil {
		return err
	}
	engine, err := tofu.Get(ctx, find)
	if err != nil {
		return tfhosts.WithExit(tfhosts.ExitCodeOf(err), tfhosts.Advise("", tfhosts.Cmd("circuit validate", "--no-tofu")), err)
	}
	server, err := provider.NewServer(provider.NewHosts(provider.HostsConfig{}))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()
	serving, err := server.Start(ctx)
	if err != nil {
		return err
	}
	defer serving.Stop()
	env := append(validateEnviron(p.environ), serving.Env)
	run := func(args ...string) (stdout, stderr []byte, err error) {
		var out, text bytes.Buffer
		cmd := engine.Cmd(ctx, tofu.Command{Args: args, Dir: tree.Dir, Env: env})
		cmd.Stdout, cmd.Stderr = &out, &text
		err = cmd.Run()
		return out.Bytes(), text.Bytes(), err
	}
	tree.Install = func(args ...string) error {
		_, text, err := run(args...)
		if err == nil {
			return nil
		}
		var explained bytes.Buffer
		lines := explain.Output(&explained, tree.Files(), tree.Generated, tree.SourcePaths)
		_, _ = lines.Write(text) // it never fails
		_ = lines.Flush()        // it never fails
		return fmt.Errorf("downloading modules (tofu init): %w: %s", err, bytes.TrimSpace(explained.Bytes()))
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
	_, said, initErr := run("init", "-backend=false", "-get=false", "-input=false", "-no-color")
	out, text, err := run("validate", "-json", "-no-color")
	problems, parseErr := tofuProblems(tree, out)
	switch {
	case parseErr != nil:
		return fmt.Errorf("validating with OpenTofu: %w: %s", errors.Join(parseErr, err), bytes.TrimSpace(text))
	case initErr != nil && (err == nil || len(problems) == 0):
		return fmt.Errorf("preparing OpenTofu's check (tofu init): %w: %s", initErr, bytes.TrimSpace(said))
	case len(problems) > 0:
		return problems
	}
	return err
}

// validateEnviron returns the environment for "tofu validate", without variables that change what it checks.
func validateEnviron(environ []string) []string {
	env := slices.DeleteFunc(slices.Clone(environ), func(kv string) bool {
		name, _, _ := strings.Cut(kv, "=")
		return strings.HasPrefix(name, "TF_CLI_ARGS") || name == "TF_WORKSPACE" || name == "TF_DATA_DIR" || name == "TF_REATTACH_PROVIDERS"
	})
	for i, kv := range env { // OpenTofu prints a warning for a missing file
		if file, ok := strings.CutPrefix(kv, "TF_CLI_CONFIG_FILE="); ok && file != "" {
			if _, err := os.Stat(file); err != nil {
				env[i] = "TF_CLI_CONFIG_FILE=" + os.DevNull
			}
		}
	}
	return append(env, "TF_IN_AUTOMATION=1", "CHECKPOINT_DISABLE=1")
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
func tofuProblems(tree *module.Tree, out []byte) (circuit.Diagnostics, error) {
	var answer struct {
		Diagnostics []struct {
			Severity, Summary, Detail string
			Range                     *struct {
				Filename   string
				Start, End circuit.Pos
			}
		}
	}
	// Warnings about the CLI configuration come first, as text.
	if i := bytes.IndexByte(out, '{'); i > 0 {
		out = out[i:]
	}
	if err := json.Unmarshal(out, &answer); err != nil {
		return nil, fmt.Errorf("parsing the output of tofu validate: %w", err)
	}
	var found circuit.Diagnostics
	for _, d := range answer.Diagnostics {
		if d.Severity != "error" {
			continue
		}
		var at circuit.Range
		if d.Range != nil {
			if from, ok := tfgen.Origin(tree.Generated, d.Range.Filename, d.Range.Start.Byte); ok {
				at = from
				// The end is only known where the circuit was copied.
				if end, ok := tfgen.Origin(tree.Generated, d.Range.Filename, d.Range.End.Byte-1); ok && end.Start.Line == at.Start.Line && end.Start.Byte >= at.Start.Byte {
					at.End = end.Start
					at.End.Column++
				}
			} else if file := tree.SourcePath(d.Range.Filename); file != d.Range.Filename { // OpenTofu reads the user's file itself
				at = circuit.Range{File: file, Start: d.Range.Start, End: d.Range.End}
			}
		}
		one := tree.Files().Diagnose(at, strings.Join(strings.Fields(tree.SourcePaths(d.Detail)), " "), "%s", d.Summary)
		if !slices.Contains(found, one) {
			found = append(found, one)
		}
	}
	slices.SortStableFunc(found, func(a, b circuit.Diagnostic) int {
		return cmp.Or(cmp.Compare(a.Range.File, b.Range.File), cmp.Compare(a.Range.Start.Byte, b.Range.Start.Byte))
	})
	return found, nil
}
