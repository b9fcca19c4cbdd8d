package tofu

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/terraform-exec/tfexec"
	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu/launcher"
)

// The endings of the files with the output of a command.
const (
	stdoutSuffix = ".stdout"
	stderrSuffix = ".stderr"
	streamSuffix = ".jsonl"
)

// Runner runs commands of OpenTofu in one directory, one at a time.
//
// When the context of a command ends, OpenTofu is interrupted once, and may take as long as it needs. If tf-hosts dies,
// a command that can write the state continues.
type Runner struct {
	engine *Engine
	tf     *tfexec.Terraform
	logs   string
}

// NewRunner returns a Runner for the root module in dir. logs is an existing private directory for the output. Its name
// is the ID of the run for FindProcess.
func NewRunner(engine *Engine, dir, logs string) (*Runner, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("finding the path of this program: %w", err)
	}
	tf, err := tfexec.NewTerraform(dir, self)
	if err != nil {
		return nil, err
	}
	return &Runner{engine: engine, tf: tf, logs: logs}, tf.SetWaitDelay(0) // by default, it kills after 60 s
}

// Call has the settings that all commands have.
type Call struct {
	// Flags come from the user. They keep their order, which decides between -var and -var-file, and take precedence over
	// those of terraform-exec.
	Flags []string
	// Env is the whole environment. The last variable of a name counts.
	Env []string
	// LockTimeout is how long a command waits for the lock of the state.
	LockTimeout time.Duration
	// Stdout and Stderr receive the output. They may be nil.
	Stdout, Stderr io.Writer
	Color          bool
	// Attend lets the programs of Print and InitModules ask the user. It may be nil.
	Attend tfhosts.Attend
}

func (c Call) allFlags() []string {
	if c.Color {
		return c.Flags
	}
	return append([]string{launcher.NoColor}, c.Flags...)
}

// ExitError reports that a command has failed. Its output explains why.
type ExitError struct {
	Command string
	// Code is the exit code, or 128 + n if signal n ended the command.
	Code int
	// lacksFile is set if a plan has failed for a missing file.
	lacksFile bool
}

func (e *ExitError) Error() string {
	return fmt.Sprintf("tofu %s failed (exit code %d); its errors are above", e.Command, e.Code)
}

// exitError translates the error of a process.
func exitError(command string, err error) error {
	exit, ok := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil:
		return nil
	case !ok && errors.Is(err, context.Canceled):
		return &ExitError{Command: command, Code: 128 + int(syscall.SIGINT)}
	case !ok:
		return fmt.Errorf("running tofu %s: %w", command, err)
	}
	if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return &ExitError{Command: command, Code: 128 + int(status.Signal())}
	}
	return &ExitError{Command: command, Code: exit.ExitCode()}
}

// command describes a method of terraform-exec.
type command struct {
	name string
	// operands is the number of arguments that the method puts after the flags.
	operands int
	// asksVersion is set if the method needs the version of OpenTofu.
	asksVersion bool
	// answers is set if the method reads stdout. Such a command changes nothing, and leaves no secrets in a file.
	answers bool
}

func (r *Runner) logFile(name, suffix string) string {
	return filepath.Join(r.logs, strings.ReplaceAll(name, " ", "-")+suffix)
}

// run calls a method of terraform-exec, and returns when OpenTofu has ended and its output was copied.
func (r *Runner) run(ctx context.Context, cmd command, c Call, method func(context.Context) error) error {
	if cmd.asksVersion { // terraform-exec remembers the answer; otherwise it would ask with the flags and files of c
		err := r.run(ctx, command{name: "version", answers: true}, Call{Env: versionEnviron(c.Env), Stderr: c.Stderr}, func(ctx context.Context) error {
			_, _, err := r.tf.Version(ctx, false)
			return err
		})
		if err != nil {
			return err
		}
	}
	l := launcher.Launch{Program: r.engine.Path, Operands: cmd.operands}
	if cmd.name == "version" {
		l.Version = r.engine.Version
	}
	if !cmd.answers {
		l.Files = []string{r.logFile(cmd.name, stdoutSuffix), r.logFile(cmd.name, stderrSuffix)}
	}
	err := r.tf.SetEnv(l.Environment(c.allFlags(), append(slices.Clip(c.Env), runVariable+filepath.Base(r.logs))))
	for _, file := range l.Files {
		err = errors.Join(err, os.WriteFile(file, nil, 0o600))
	}
	if err != nil {
		return fmt.Errorf("starting tofu %s: %w", cmd.name, err)
	}
	var stdout, stderr bytes.Buffer // if a writer failed, terraform-exec would stop reading and wait forever
	r.tf.SetStdout(&stdout)
	r.tf.SetStderr(&stderr)

	running, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	ended, done := make(chan struct{}), make(chan error, 2)
	go func() { done <- r.forwardInterrupt(ctx, ended, cancel) }()
	go func() { done <- follow(c, l.Files, ended) }()
	err = exitError(cmd.name, method(running))
	close(ended)
	return errors.Join(err, <-done, <-done, c.print(&stdout, &stderr))
}

// forwardInterrupt interrupts OpenTofu if ctx ends before it does. cancel sends SIGINT to the child of this process.
func (r *Runner) forwardInterrupt(ctx context.Context, ended <-chan struct{}, cancel func()) error {
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
	}
	select {
	case <-ended:
		return nil
	case <-time.After(patience(context.Cause(ctx))):
	}
	// The child may be a wrapper, which passes no signals on.
	pid, err := FindProcess(filepath.Base(r.logs), r.engine.Resolved)
	if pid != 0 && isInSession(pid) {
		return Interrupt(pid, r.logs)
	}
	if !isStopping(r.logs) {
		cancel()
	}
	return err
}

// patience returns how long OpenTofu has to report that it received the same signal as tf-hosts. For example,
// "systemctl stop" signals all processes of a service. Nothing but the report shows that.
func patience(cause error) time.Duration {
	signal, ok := errors.AsType[tfhosts.SignalError](cause)
	switch {
	case !ok:
		return 0
	case signal.Signal == syscall.SIGTERM:
		return time.Second
	}
	return 250 * time.Millisecond // probably Ctrl-C, which does not reach the process group of OpenTofu
}

// isInSession reports whether a process is in the session of this one. In a container that shows the /proc of its host,
// the PIDs there mean other processes.
func isInSession(pid int) bool {
	theirs, err := unix.Getsid(pid)
	ours, _ := unix.Getsid(0) // cannot fail
	return err == nil && theirs == ours
}

// Print starts a command directly, for text that terraform-exec cannot give. The command must not change the state.
func (r *Runner) Print(ctx context.Context, c Call, words []string, operands ...string) error {
	cmd := exec.CommandContext(ctx, r.engine.Path, slices.Concat(words, c.allFlags(), operands)...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) } // it then ends its plugins
	cmd.Dir, cmd.Env = r.tf.WorkingDir(), c.Env
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	return errors.Join(exitError(strings.Join(words, " "), c.Attend.Run(cmd, nil)), c.print(&stdout, &stderr))
}

func (c Call) print(stdout, stderr *bytes.Buffer) error {
	_, first := stdout.WriteTo(cmp.Or(c.Stdout, io.Discard))
	_, second := stderr.WriteTo(cmp.Or(c.Stderr, io.Discard))
	return errors.Join(first, second)
}

// followEvery is how often follow looks for new output.
const followEvery = 40 * time.Millisecond

// follow copies the growing output of a command until done is closed, and then the rest. Errors are copied after
// everything that OpenTofu has printed before them, so that an error is not in the middle of a plan.
func follow(c Call, files []string, done <-chan struct{}) error {
	if len(files) == 0 {
		return nil
	}
	stdout, err := os.Open(files[0])
	if err != nil {
		return fmt.Errorf("following the output of tofu: %w", err)
	}
	defer stdout.Close()
	stderr, err := os.Open(files[1])
	if err != nil {
		return fmt.Errorf("following the output of tofu: %w", err)
	}
	defer stderr.Close()
	tick := time.NewTicker(followEvery)
	defer tick.Stop()
	var errs [2]error // after an error, a stream is not copied any more
	for ended := false; !ended; {
		select {
		case <-done:
			ended = true
		case <-tick.C:
		}
		problems, err := io.ReadAll(stderr) // before the rest of stdout is read
		errs[1] = cmp.Or(errs[1], err)
		if c.Stdout != nil && errs[0] == nil {
			_, errs[0] = io.Copy(c.Stdout, stdout)
		}
		if c.Stderr != nil && errs[1] == nil {
			_, errs[1] = c.Stderr.Write(problems)
		}
	}
	if err := errors.Join(errs[:]...); err != nil {
		return fmt.Errorf("following the output of tofu: %w", err)
	}
	return nil
}
