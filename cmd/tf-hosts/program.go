package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"

	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/keys"
)

// program is what the verbs get from outside.
type program struct {
	stdin          io.Reader
	stdout, stderr io.Writer
	// env has the environment variables, and the flags that override them.
	env     setup.Environment
	environ []string
	// dir is the current directory.
	dir string
	// log prints on stderr.
	log *terminal.Printer
	// person is asked for passwords and passphrases.
	person *remote.Person
	// answer asks for a value, and attend and lend let other programs ask. All are nil if nobody is at a terminal.
	answer func(ctx context.Context, question string, isSecret bool) (string, error)
	attend tfhosts.Attend
	lend   keys.Terminal
	// logins is the limit that all connections of the program share.
	logins *remote.Logins
	// runID returns the ID of the run for the histories, and makes it at its first call. It is nil for verbs without the graph.
	runID           func() string
	warnedOfVersion sync.Once
	// json is --json, and verbose is --verbose; see setDisplay.
	json, verbose bool
	// nixFlags are the flags of Nix on the command line. nix is the client that was made last, with nixOptions.
	nixFlags, nixOptions []string
	nix                  *nix.Client
	// fault, when set, is called before each operation on a node, and runFault before the others; for tests.
	fault, runFault func(op string) error
}

func newProgram() *program {
	p := &program{
		stdin: os.Stdin, stdout: terminal.Filter(os.Stdout), stderr: terminal.Filter(os.Stderr),
		env: setup.Environment{Getenv: os.Getenv}, environ: os.Environ(),
	}
	p.log = terminal.NewPrinter(p.stderr)
	if !p.isScreen(p.stderr) {
		p.log.NoAnimation()
	}
	return p
}

// main runs a command line and returns the exit code.
func (p *program) main(args []string) int {
	defer p.log.Close()
	ctx, stop := untilSignal(p.log)
	defer stop()
	err := p.run(ctx, args)
	if err != nil && !isReaderGone(err) {
		if colored(p.env, p.stderr) {
			p.log.Colour()
		}
		p.log.UseSetup(p.hintFlags().Setup) // wrong arguments end a command before it sets up the printer
		p.log.Error(err)
	}
	return tfhosts.ExitCodeOf(err)
}

// hintFlags returns the flags of this command that the commands in hints need too.
func (p *program) hintFlags() (flags tfhosts.HintFlags) {
	if file, from := p.env.Lookup("TF_HOSTS_SETUP"); from == setup.FromFlag {
		flags.Setup = file
	}
	return flags
}

// isReaderGone reports whether err only means that nobody reads stdout any more, as after "| head". Like other programs,
// tf-hosts then prints no error.
func isReaderGone(err error) bool {
	if parts := tfhosts.Joined(err); parts != nil {
		return !slices.ContainsFunc(parts, func(part error) bool { return !isReaderGone(part) })
	}
	failed, ok := errors.AsType[*fs.PathError](err)
	return ok && failed.Path == os.Stdout.Name() && errors.Is(failed, syscall.EPIPE) && tfhosts.ExitCodeOf(err) == tfhosts.ExitFailed
}

func (p *program) run(ctx context.Context, args []string) (err error) {
	if p.dir, err = os.Getwd(); err != nil {
		return fmt.Errorf("finding the current directory: %w", err)
	}
	p.meetPerson(ctx)
	p.logins = remote.NewLogins()
	root := newRootCommand(p)
	if args, p.nixFlags, err = separateNixFlags(root, args, p.dir); err != nil {
		return err
	}
	root.SetArgs(separateTofuFlags(root, insertVerb(root, args, p.env.Getenv("TF_VERB"))))
	root.SetIn(p.stdin)
	root.SetOut(p.stdout)
	root.SetErr(p.stderr)
	return withVersionHint(p.withInitHint(ctx, root.ExecuteContext(ctx)))
}

// untilSignal returns a context that ends at the first INT, TERM or HUP. Later signals change
// nothing, because a run that is killed could lose its state.
func untilSignal(log *terminal.Printer) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	// If nobody handles SIGPIPE, a reader that goes away ("| head") kills the program in the
	// middle of a deploy.
	pipes := make(chan os.Signal, 1)
	signal.Notify(pipes, syscall.SIGPIPE)
	handled := make(chan struct{})
	go func() {
		defer close(handled)
		for s := range signals {
			if ctx.Err() != nil {
				log.Notice("still stopping: waiting for running changes to finish and for the state to be stored")
				continue
			}
			cancel(tfhosts.WithExit(tfhosts.ExitInterrupted, "", tfhosts.SignalError{Signal: s}))
			log.Notice(fmt.Sprintf("%s: stopping as soon as it is safe", s))
		}
	}()
	return ctx, func() {
		signal.Stop(signals)
		signal.Stop(pipes)
		close(signals)
		<-handled
		cancel(nil)
	}
}

// printJSON prints the result of a verb as an indented document. what names it in the error.
func printJSON(w io.Writer, what string, v any) error {
	if err := tfhosts.WriteJSON(w, v, "  "); err != nil {
		return fmt.Errorf("printing %s: %w", what, err)
	}
	return nil
}
