package remote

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
	"sync/atomic"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Become is how a user who is not root runs commands as root.
type Become struct {
	// Argv is the command before the program. The default is "sudo -n". Only sudo may ask
	// for a password.
	Argv []string
	// PasswordFile has the password for sudo in its first line. It is used only if sudo asks
	// for one. Without it, Config.Person is asked.
	PasswordFile string
}

// rootShell is a command that starts a shell as root.
type rootShell struct {
	argv []string
	// password answers the prompts of sudo, which count from 0, or returns "" to give up. It is nil if sudo asks for none.
	password func(try int) string
}

// once answers only the first prompt. If sudo asks again, the password was wrong.
func once(password string) func(int) string {
	return func(try int) string {
		if try > 0 {
			return ""
		}
		return password
	}
}

func isNonInteractive(arg string) bool { return arg == "-n" || arg == "--non-interactive" }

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
	argv = append(argv, slices.DeleteFunc(slices.Clone(r.argv[1:]), isNonInteractive)...)
	return append(argv, "/bin/sh", "-c", t.announce()+"; exec /bin/sh")
}

// prompt returns what sudo prints. The argument of -p has %% instead of %, so that a shell
// that prints its commands (set -x) is not taken for sudo.
func (t token) prompt() string { return string(t[:8] + "%" + t[8:]) }

// givePassword returns the function that answers sudo's prompt. Without an answer, it closes stdin, which ends sudo.
func (s *Stream) givePassword(password func(try int) string) func() {
	try := 0
	return func() {
		if text := password(try); text == "" {
			_ = s.stdin.Close()
		} else {
			_, _ = s.stdin.Write([]byte(text + "\n")) // if it fails, the session ends
		}
		try++
	}
}

// BecomeRoot tries the become command, which the first command for root does otherwise. Call it before a deadline
// begins, because it may ask the user for a password.
func (c *Conn) BecomeRoot(ctx context.Context) error {
	_, err := c.rootShell(ctx, true)
	return err
}

// rootShell returns how to start a shell as root, or nil if the command needs none. The first call
// on a connection tries the become command.
func (c *Conn) rootShell(ctx context.Context, become bool) (*rootShell, error) {
	if !become || c.settings.User == "root" {
		return nil, nil
	}
	resume := hold(ctx) // the caller before this one has its own limit, and may wait for the user
	select {
	case c.root.turn <- struct{}{}:
		defer func() { <-c.root.turn }()
	case <-ctx.Done():
	}
	if resume(); ctx.Err() != nil {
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
	ctx, cancel := WithLimit(ctx, limit, timeoutError(limit))
	defer cancel()
	b := c.target.Become
	shell := &rootShell{argv: b.Argv}
	if len(shell.argv) == 0 {
		shell.argv = []string{"sudo", "-n"}
	}
	isSudo := filepath.Base(shell.argv[0]) == "sudo" && !slices.Contains(shell.argv, "-A")
	// "sudo -n" does not try the forwarded agent either.
	canAnswer := isSudo && (b.PasswordFile != "" || c.pool.cfg.Person.ask != nil && !c.target.Untrusted || c.settings.ForwardAgent != "")
	if canAnswer && !slices.ContainsFunc(shell.argv, isNonInteractive) { // a prompt without an answer counts as a failure
		shell.argv = slices.Insert(slices.Clone(shell.argv), 1, "-n")
	}
	stream, err := c.startShell(ctx, shell)
	switch {
	case errors.Is(err, ErrBecome) && strings.Contains(err.Error(), " tty"):
		err = fmt.Errorf("%w (tf-hosts uses no terminal on the host; for sudo, add \"Defaults:%s !requiretty\" to sudoers)", err, c.settings.User)
	case errors.Is(err, ErrBecome) && !isSudo:
		err = fmt.Errorf("%w (only sudo can get a password; allow %s without one)", err, shell.argv[0])
	case errors.Is(err, ErrBecome) && !canAnswer:
		err = c.withAdvice(err, ", or run tf-hosts in a terminal")
	case errors.Is(err, ErrBecome) && b.PasswordFile != "":
		stream, err = c.startWithFile(ctx, shell)
	case errors.Is(err, ErrBecome):
		stream, err = c.startWithPerson(ctx, shell, err)
	}
	if errors.Is(err, ErrBecome) && shell.password != nil {
		err = passwordError{err}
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

// ErrPassword comes with ErrBecome if sudo was allowed to ask for a password. The host may count such attempts, and lock the account.
var ErrPassword = errors.New("sudo has refused the password")

// passwordError adds ErrPassword to an error, and keeps its text.
type passwordError struct{ error }

func (e passwordError) Unwrap() []error { return []error{e.error, ErrPassword} }

// withAdvice adds how to give sudo a password to an error.
func (c *Conn) withAdvice(err error, alternative string) error {
	return fmt.Errorf("%w (to give sudo a password, set %s%s)", err, cmp.Or(c.pool.cfg.PasswordFlag, "become_password_file"), alternative)
}

// startWithFile starts a root shell with the password in the password file.
func (c *Conn) startWithFile(ctx context.Context, shell *rootShell) (*Stream, error) {
	file := c.target.Become.PasswordFile
	password, err := readPassword(file)
	if err != nil {
		return nil, err
	}
	shell.password = once(string(password))
	stream, err := c.startShell(ctx, shell)
	if errors.Is(err, ErrBecome) {
		err = fmt.Errorf("%w (with the password of %q)", err, file)
	}
	return stream, err
}

// startWithPerson starts a root shell with the password of the user, if sudo asks for one. refusal is the error
// without a password.
func (c *Conn) startWithPerson(ctx context.Context, shell *rootShell, refusal error) (*Stream, error) {
	person, login := c.pool.cfg.Person, c.settings.login()
	if _, givenUp := person.known(login); givenUp {
		return nil, c.withAdvice(refusal, ", or run the command again; no password has worked in this run")
	}
	canAsk := person.canAsk(ctx) && !c.target.RetryRefused // a guard may be waiting for this login
	answers := person.answers(ctx, c, canAsk)
	var last atomic.Value
	stream, err := c.startShell(ctx, &rootShell{argv: shell.argv, password: func(try int) string {
		password := answers(try)
		last.Store(password)
		return password
	}})
	password, prompted := last.Load().(string)
	switch refused := prompted && errors.Is(err, ErrBecome); {
	case err == nil && prompted:
		person.remember(login, password)
	case refused && canAsk:
		person.remember(login, "")
	case refused && person.ask != nil:
		err = c.withAdvice(err, "; tf-hosts does not ask in the middle of a change")
	case refused:
		err = c.withAdvice(err, ", or run tf-hosts in a terminal")
	}
	shell.password = once(password)
	return stream, err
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
