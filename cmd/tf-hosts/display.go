package main

import (
	"context"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/remote"
)

// addVerbose adds --verbose to a verb that prints tables.
func addVerbose(c *cobra.Command, verbose *bool) {
	c.Flags().BoolVar(verbose, "verbose", false, "show all packages, each operation and the log of the activation")
}

// isScreen reports whether w is a terminal that somebody watches. Some CI systems record their logs
// through a terminal. Only the look of the output may depend on the result.
func (p *program) isScreen(w io.Writer) bool {
	return terminal.Is(w) && p.env.Getenv("CI") == "" && p.env.Getenv("TERM") != "dumb"
}

// tables returns the look of tables on w.
func (p *program) tables(w io.Writer) terminal.Tables {
	t := terminal.Tables{Colour: colored(p.env, w) && !p.json, Verbose: p.verbose || p.json, HintFlags: p.hintFlags()}
	if p.isScreen(w) && !p.json && !p.verbose {
		t.Columns = terminal.Columns(w)
	}
	return t
}

// setDisplay sets how much a run prints, which depends on its verb and flags, and how that looks, which
// depends on the devices.
func (p *program) setDisplay(cfg *bootstrap.Config) {
	asJSON := bootstrap.IsFlagOn(cfg.Args, "json", false)
	deploys := slices.Contains([]string{"apply", "destroy", "rollback", "reboot"}, cfg.Verb.Name)
	tables := p.tables(p.stdout)
	if deploys || asJSON { // stdout is for JSON
		tables = p.tables(p.stderr)
	}
	cfg.Verbose = p.verbose || p.json || asJSON || !deploys && cfg.Verb.Name != "plan"
	tables.Colour = tables.Colour && !bootstrap.IsFlagOn(cfg.Args, "no-color", false)
	tables.FoldOutputs = !cfg.Verbose && p.isScreen(p.stdout)
	cfg.Display, cfg.Color = tables, tables.Colour
	if !cfg.Verbose {
		cfg.Stdout = p.brief()
	}
	if hasOnlyNodes := len(cfg.Setup.Circuits) == 0; hasOnlyNodes && deploys && p.verbose && !p.json && !asJSON {
		cfg.Verbose = false // OpenTofu would say that it destroys each node that it deploys
	}
	if cfg.Verb.Name == "output" && bootstrap.IsFlagOn(cfg.Args, "raw", false) {
		cfg.Stdout = terminal.Raw(p.stdout)
	}
}

// brief leaves out the events that tables show. It returns the writer for the result of the verb.
func (p *program) brief() io.Writer {
	p.log.Brief()
	if colored(p.env, p.stderr) {
		p.log.Colour()
	}
	if terminal.IsPipe(p.stdout) { // live lines would erase what tee or a pager prints
		p.log.NoAnimation()
	}
	if terminal.Is(p.stdout) && terminal.Is(p.stderr) {
		return p.log // keeps the result above the live lines
	}
	return p.stdout
}

// hasTerminal reports whether a question can be asked.
func (p *program) hasTerminal() bool { return terminal.Is(p.stdin) && terminal.Is(p.stderr) }

// ask returns a function that asks a question until ctx ends.
func (p *program) ask(ctx context.Context) func(question string) (bool, error) {
	return func(question string) (bool, error) { return p.log.Ask(ctx, p.stdin, question) }
}

// isAttended reports whether somebody would answer a question that no flag has asked for.
func (p *program) isAttended() bool {
	input := p.env.Getenv("TF_INPUT")
	return p.hasTerminal() && p.env.Getenv("CI") == "" && input != "0" && input != "false"
}

// meetPerson sets who answers the questions of this run.
func (p *program) meetPerson(ctx context.Context) {
	tty, ok := p.stdin.(*os.File)
	if !ok || !p.isAttended() {
		p.person = remote.NewPerson(nil)
		return
	}
	p.answer = func(ctx context.Context, question string, isSecret bool) (string, error) {
		return p.log.Answer(ctx, tty, question, isSecret)
	}
	p.lend = func(ctx context.Context) (*os.File, func(), error) {
		giveBack, err := p.log.Lend(ctx)
		return tty, giveBack, err
	}
	p.attend = p.log.Attend(ctx, tty)
	p.person = remote.NewPerson(func(ctx context.Context, question string) (string, error) { return p.answer(ctx, question, true) })
	p.person.Attend = p.attend
}
