package fleettest

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// CommandError is a command that ran and failed.
type CommandError struct {
	Argv   []string
	Code   int // exit code, or -1 if a signal ended the command
	Stderr string
	Err    error
}

func (e *CommandError) Error() string {
	return fmt.Sprintf("running %q: %v: %s", strings.Join(e.Argv, " "), e.Err, lastLines(e.Stderr, 12))
}

func (e *CommandError) Unwrap() error { return e.Err }

// command runs argv on this machine and returns its stdout.
func command(ctx context.Context, argv ...string) (string, error) {
	return runCommand(exec.CommandContext(ctx, argv[0], argv[1:]...))
}

func runCommand(cmd *exec.Cmd) (string, error) {
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return stdout.String(), &CommandError{Argv: cmd.Args, Code: cmd.ProcessState.ExitCode(), Stderr: stderr.String(), Err: err}
	}
	return stdout.String(), nil
}

func lastLines(text string, n int) string { return strings.Join(tfhosts.LastLines(text, n), "\n") }
