package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/cli/doctor"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newDoctorCommand(p *program) *cobra.Command {
	var variables []string
	c := &cobra.Command{
		Use:   "doctor [NODE...]",
		Short: "check everything that a deploy needs",
		Long: `Checks OpenTofu, Nix, the setup file, the state and every node, and prints how
to fix each problem. It does not check the hosts of circuits. It changes
nothing, but locks the state for a moment.

It only counts the checks that passed. With --verbose, it prints them too. With
--json, it prints all checks as one JSON object.

The exit code is 1 if a check has failed, and 0 otherwise, even if there are
warnings.`,
		Args: operandsToOn, ValidArgsFunction: p.completeHosts,
		RunE: func(c *cobra.Command, _ []string) error { return runDoctor(c.Context(), p, variables) },
	}
	c.Flags().BoolVar(&p.verbose, "verbose", false, "also print the checks that passed")
	addTofuVariables(c, &variables, "the encryption of the state")
	return c
}

func runDoctor(ctx context.Context, p *program, variables []string) error {
	cfg, done, err := doctorConfig(ctx, p)
	if err != nil {
		return err
	}
	cfg.Readable = func(ctx context.Context, s *tfhosts.Setup, state []byte) ([]byte, error) {
		reader := bootstrap.Config{
			Loaded:      bootstrap.Loaded{Setup: s},
			Environment: bootstrap.Environment{StateDir: cfg.StateDir, CallerDir: p.dir, Engine: cfg.Engine, Environ: p.environ, Stderr: p.log},
			Request:     bootstrap.Request{Args: variables},
		}
		return reader.Readable(ctx, state)
	}
	results := doctor.Run(ctx, cfg)
	switch {
	case p.json:
		err = printJSON(p.stdout, "the checks", struct {
			OK     bool            `json:"ok"`
			Checks []doctor.Result `json:"checks"`
		}{doctor.Failed(results) == 0, results})
	case !p.verbose:
		err = printProblems(p.stdout, p.tables(p.stdout).Width(), results)
	default:
		err = printChecks(p.stdout, results)
	}
	if err := errors.Join(done(), err); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if n := doctor.Failed(results); n > 0 {
		return tfhosts.WithExit(tfhosts.ExitFailed, "", fmt.Errorf("%d of %s failed", n, english.Plural(len(results), "check", "")))
	}
	return nil
}

// doctorConfig returns what to check; done must be called after the checks.
func doctorConfig(ctx context.Context, p *program) (cfg doctor.Config, done func() error, err error) {
	done = func() error { return nil }
	cfg.Environ, cfg.HintFlags = p.environ, p.hintFlags()
	if cfg.Engine, err = engineConfig(p); err != nil {
		return cfg, done, err
	}
	if cfg.Setup, cfg.SetupErr = p.loadSetup(ctx, setup.Need{On: p.onOrAll(), IfBroken: setup.Fail}); cfg.SetupErr != nil { // the other checks need no setup
		cfg.Nix = p.nixClient(nil)
		return cfg, done, nil
	}
	if on := p.env.Value("TF_HOSTS_ON"); on != "" {
		cfg.On = []string{on}
		if _, err := bootstrap.SelectNodes(cfg.Setup, cfg.On); err != nil {
			return cfg, done, err
		}
	}
	cfg.Nix = p.nixClient(cfg.Setup.Runner.NixOptions)
	if cfg.StateDir, err = stateDirOf(p.env); err != nil {
		return cfg, done, err
	}
	if cfg.SelfBackend, err = isSet(p.env, "BOOTSTRAP_SELF_BACKEND"); err != nil {
		return cfg, done, err
	}
	conns, err := p.newReadOnlyConnections(cfg.Setup, nil)
	if err != nil {
		return cfg, done, err
	}
	cfg.Pool = conns.pool
	return cfg, conns.close, nil
}

// printProblems prints the results that are not ok, and counts the others.
func printProblems(w io.Writer, columns int, results []doctor.Result) error {
	var b strings.Builder
	passed := 0
	for _, r := range results {
		if r.Level == doctor.OK {
			passed++
			continue
		}
		fmt.Fprintln(&b, tfhosts.Wrap(fmt.Sprintf("%-4s  %s: %s", r.Level, r.Check, tfhosts.Printable(r.Message)), columns))
		if r.Hint != "" {
			fmt.Fprintln(&b, "  hint: "+tfhosts.Printable(r.Hint)) // in one line, because it has commands
		}
	}
	fmt.Fprintf(&b, "%s passed\n", english.Plural(passed, "check", ""))
	if _, err := io.WriteString(w, b.String()); err != nil {
		return fmt.Errorf("printing the checks: %w", err)
	}
	return nil
}

// printChecks prints all results.
func printChecks(w io.Writer, results []doctor.Result) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.StripEscape)
	for _, r := range results {
		_, _ = fmt.Fprintf(t, "%s\t%s\t%s\n", r.Level, r.Check, tfhosts.Printable(r.Message)) // tabwriter keeps the error for Flush
		if r.Hint != "" {
			_, _ = fmt.Fprintf(t, "\t\thint: %s\n", tfhosts.Printable(r.Hint)) // as above
		}
	}
	if err := t.Flush(); err != nil {
		return fmt.Errorf("printing the checks: %w", err)
	}
	return nil
}
