package remote

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Become is how a user who is not root runs commands as root.
type Become struct {
	// Argv is the command before the program. The default is "sudo -n". It must not ask for
	// anything.
	Argv []string
	// PasswordFile has the password for sudo in its first line. It is used only if sudo asks
	// for one.
	PasswordFile string
}

// rootShell is a command that starts a shell as root.
type rootShell struct {
	argv     []string
	password []byte // for sudo; nil if it asks for none
}

// rootAccess is what a connection has found out about its become command.
type rootAccess struct {
	turn    chan struct{} // one caller finds out, the others wait
	known   bool
	shell   *rootShell
	refused error
	// spare is the root shell that was started to find out, until RunInPersistentShell uses it.
	spare atomic.Pointer[Stream]
}

// command returns the arguments that start /bin/sh as root.
//
// If sudo may ask for a password, its prompt contains the token, and the shell prints the
// token before it reads anything. The password is written only after the prompt: sudo may
// have stopped asking since the last command, and then the shell would run the password as a
// command.
func (r *rootShell) command(t token) []string {
	if r.password == nil {
		return append(slices.Clone(r.argv), "/bin/sh")
	}
	argv := []string{r.argv[0], "-S", "-p", string(t[:8] + "%%" + t[8:])}
	for _, a := range r.argv[1:] {
		if a != "-n" && a != "--non-interactive" {
			argv = append(argv, a)
		}
	}
	return append(argv, "/bin/sh", "-c", t.announce()+"; exec /bin/sh")
}

// prompt returns what sudo prints. The argument of -p has %% instead of %, so that a shell
// that prints its commands (set -x) is not taken for sudo.
func (t token) prompt() string { return string(t[:8] + "%" + t[8:]) }

// givePassword returns the function that answers sudo's prompt. If sudo asks again, the
// password was wrong. Then stdin is closed, which ends sudo.
func (s *Stream) givePassword(password []byte) func() {
	given := false
	return func() {
		if given {
			_ = s.stdin.Close()
			return
		}
		given = true
		_, _ = s.stdin.Write(append(bytes.Clone(password), '\n')) // if it fails, the session ends
	}
}

// rootShell returns how to start a shell as root, or nil if the command needs none. The first call
// on a connection tries the become command.
func (c *Conn) rootShell(ctx context.Context, become bool) (*rootShell, error) {
	if !become || c.settings.User == "root" {
		return nil, nil
	}
	select {
	case c.root.turn <- struct{}{}:
		defer func() { <-c.root.turn }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if !c.root.known {
		shell, err := c.findRootShell(ctx)
		if err != nil && !errors.Is(err, ErrBecome) { // a lost connection, for example
			return nil, err
		}
		c.root.known, c.root.shell, c.root.refused = true, shell, err
	}
	return c.root.shell, c.root.refused
}

// findRootShell tries the become command, first without a password. The error is ErrBecome
// if the host refuses it. A refusal is final, because sudo counts wrong passwords.
func (c *Conn) findRootShell(ctx context.Context) (*rootShell, error) {
	const limit = 30 * time.Second
	ctx, cancel := context.WithTimeoutCause(ctx, limit, timeoutError(limit))
	defer cancel()
	b := c.target.Become
	shell := &rootShell{argv: b.Argv}
	if len(shell.argv) == 0 {
		shell.argv = []string{"sudo", "-n"}
	}
	stream, err := c.startShell(ctx, shell)
	if errors.Is(err, ErrBecome) && b.PasswordFile != "" {
		if filepath.Base(shell.argv[0]) != "sudo" {
			return nil, fmt.Errorf("%w (the password file is only for sudo)", err)
		}
		if shell.password, err = readPassword(b.PasswordFile); err != nil {
			return nil, err
		}
		if stream, err = c.startShell(ctx, shell); errors.Is(err, ErrBecome) {
			err = fmt.Errorf("%w (with the password of %q)", err, b.PasswordFile)
		}
	}
	if errors.Is(err, ErrTimeout) {
		err = fmt.Errorf("waiting for %q: %w", shell.argv[0], err)
	}
	if err != nil {
		return nil, err
	}
	c.root.spare.Store(stream)
	return shell, nil
}

// readPassword returns the first line of a password file.
func readPassword(file string) ([]byte, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("%w: reading the password file %q: %w", ErrBecome, file, tfhosts.WithoutPath(err))
	}
	password, _, _ := bytes.Cut(text, []byte("\n"))
	if password = bytes.TrimSuffix(password, []byte("\r")); len(password) == 0 {
		return nil, fmt.Errorf("%w: the first line of the password file %q is empty", ErrBecome, file)
	}
	return password, nil
}
