package remote

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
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

// Command returns Argv or its default.
func (b Become) Command() []string {
	if len(b.Argv) == 0 {
		return []string{"sudo", "-n"}
	}
	return b.Argv
}

// isSudo reports whether the command is a sudo that can get its password from us.
func (b Become) isSudo() bool {
	return filepath.Base(b.Command()[0]) == "sudo" && !slices.Contains(b.Argv, "-A")
}

// withoutPrompt returns the command with the flag that keeps sudo from asking. A prompt without an answer counts as a failure.
func (b Become) withoutPrompt() []string {
	argv := b.Command()
	if filepath.Base(argv[0]) != "sudo" || slices.ContainsFunc(argv, isNonInteractive) {
		return argv
	}
	return slices.Insert(slices.Clone(argv), 1, "-n")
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
	// withoutPassword is the error of a try without a password, after which TryRoot has given up.
	withoutPassword error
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

// TryRoot is like BecomeRoot, but never asks the user, and never tries the password of another login. It reports whether commands
// can run as root. If they cannot, BecomeRoot may still succeed. A refusal is an error only if sudo has just got a wrong password.
func (c *Conn) TryRoot(ctx context.Context) (bool, error) {
	if c.settings.User == "root" {
		return true, nil
	}
	if err := c.root.takeTurn(ctx); err != nil {
		return false, err
	}
	defer c.root.endTurn()
	if c.root.known || c.root.withoutPassword != nil {
		return c.root.shell != nil, nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, becomeLimit, timeoutError(becomeLimit)) // under a deadline, nobody is asked
	defer cancel()
	var err error
	if c.hasPassword() {
		err = c.learnRootShell(ctx)
	} else {
		err = c.tryWithoutPassword(ctx)
	}
	if errors.Is(c.root.refused, ErrPassword) {
		return false, c.root.refused
	}
	return c.root.shell != nil, err
}

// hasPassword reports whether the sudo password of this login is known.
func (c *Conn) hasPassword() bool {
	b := c.target.Become
	return b.isSudo() && (b.PasswordFile != "" || c.pool.cfg.Person.hasAccepted(c.settings.login()))
}

// tryWithoutPassword stores in c.root whether the become command works without a password.
func (c *Conn) tryWithoutPassword(ctx context.Context) error {
	shell := &rootShell{argv: c.target.Become.withoutPrompt()}
	if c.target.Local && !slices.ContainsFunc(shell.argv, isNonInteractive) { // run0, for example, would open a dialog
		return nil
	}
	stream, err := c.startShell(ctx, shell)
	if errors.Is(err, ErrBecome) {
		c.root.withoutPassword = err
		return nil
	}
	if err != nil {
		return fmt.Errorf("waiting for %q: %w", shell.argv[0], err)
	}
	c.root.spare.Store(stream)
	c.root.known = true
	c.root.shell = shell
	return nil
}

// takeTurn waits until no other caller tries the become command. Unless it fails, call endTurn.
func (r *rootAccess) takeTurn(ctx context.Context) error {
	defer hold(ctx)() // the caller before this one has its own limit, and may wait for the user
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	select {
	case r.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (r *rootAccess) endTurn() { <-r.turn }

// rootShell returns how to start a shell as root, or nil if the command needs none. The first call
// on a connection tries the become command.
func (c *Conn) rootShell(ctx context.Context, become bool) (*rootShell, error) {
	if !become || c.settings.User == "root" {
		return nil, nil
	}
	if err := c.root.takeTurn(ctx); err != nil {
		return nil, err
	}
	defer c.root.endTurn()
	if !c.root.known {
		if err := c.learnRootShell(ctx); err != nil {
			return nil, err
		}
	}
	return c.root.shell, c.root.refused
}

// learnRootShell stores in c.root how to become root, or why the host refuses. It fails if it cannot find out, for example because the connection is lost.
func (c *Conn) learnRootShell(ctx context.Context) error {
	shell, err := c.findRootShell(ctx)
	if err != nil && !errors.Is(err, ErrBecome) {
		return err
	}
	c.root.known = true
	c.root.shell = shell
	c.root.refused = err
	return nil
}

// becomeLimit is how long the become command may take, without the time in which the user types.
const becomeLimit = 30 * time.Second

// findRootShell tries the become command, first without a password. The error is ErrBecome
// if the host refuses it. A refusal is final, because sudo counts wrong passwords.
func (c *Conn) findRootShell(ctx context.Context) (*rootShell, error) {
	ctx, cancel := WithLimit(ctx, becomeLimit, timeoutError(becomeLimit))
	defer cancel()
	b := c.target.Become
	shell := &rootShell{argv: b.Command()}
	isSudo := b.isSudo()
	// "sudo -n" does not try the forwarded agent either.
	canAnswer := isSudo && (b.PasswordFile != "" || c.pool.cfg.Person.ask != nil && !c.target.Untrusted || c.settings.ForwardAgent != "")
	var stream *Stream
	var err error
	if canAnswer {
		shell.argv = b.withoutPrompt()
		err = c.root.withoutPassword
	}
	if err == nil {
		stream, err = c.startShell(ctx, shell)
	}
	switch {
	case errors.Is(err, ErrBecome) && strings.Contains(err.Error(), " tty"):
		err = fmt.Errorf("%w (tf-hosts uses no terminal on the host; for sudo, add \"Defaults:%s !requiretty\" to sudoers)", err, c.settings.User)
	case errors.Is(err, ErrBecome) && notInstalled.MatchString(err.Error()):
		err = fmt.Errorf("%w (install %s on the host, log in as root, or name another program: runner.become for a node, become_method for a circuit)", err, shell.argv[0])
	case errors.Is(err, ErrBecome) && !isSudo:
		err = fmt.Errorf("%w (only sudo can get a password; let %s run /bin/sh without one)", err, shell.argv[0])
	case errors.Is(err, ErrBecome) && notAllowed.MatchString(err.Error()): // no password would help
	case errors.Is(err, ErrBecome) && !canAnswer:
		err = c.withAdvice(err, ", or run tf-hosts in a terminal")
	case errors.Is(err, ErrBecome) && b.PasswordFile != "":
		stream, err = c.startWithFile(ctx, shell)
	case errors.Is(err, ErrBecome):
		stream, err = c.startWithPerson(ctx, shell, err)
	}
	if errors.Is(err, ErrBecome) && isSudo && notAllowed.MatchString(err.Error()) {
		err = fmt.Errorf("%w (sudo must let %s run /bin/sh as root; rules for single commands are not enough)", err, c.settings.User)
	}
	if errors.Is(err, ErrBecome) && shell.password != nil {
		err = passwordError{err}
	}
	if errors.Is(err, ErrTimeout) {
		advice := "let it run /bin/sh without asking"
		if isSudo {
			advice = `if that is the password, add "Defaults passprompt_override" to sudoers; a second factor needs a NOPASSWD rule`
		}
		err = fmt.Errorf("waiting for %q: %w (%w; %s)", shell.argv[0], err, ErrPrompt, advice)
	}
	if err != nil {
		return nil, err
	}
	c.root.spare.Store(stream)
	return shell, nil
}

// These match the last line of a shell, of sudo and of sudo-rs.
var (
	notInstalled = regexp.MustCompile(`not found$|No such file or directory$`)
	notAllowed   = regexp.MustCompile(`not allowed to (execute|run)|not in the sudoers|may not run sudo|afraid I can't do that|incident (will be|has been) reported`)
)

// ErrPrompt comes with ErrTimeout if the become command has neither started a shell nor ended.
var ErrPrompt = errors.New("it may be asking something that tf-hosts does not recognise")

// ErrPassword comes with ErrBecome if sudo was allowed to ask for a password. The host may count such attempts, and lock the account.
var ErrPassword = errors.New("sudo has refused the password")

// passwordError adds ErrPassword to an error, and keeps its text.
type passwordError struct{ error }

func (e passwordError) Unwrap() []error { return []error{e.error, ErrPassword} }

// withAdvice adds how to give sudo a password to an error.
func (c *Conn) withAdvice(err error, alternative string) error {
	return fmt.Errorf("%w (to give sudo a password, set %s%s; a NOPASSWD rule must allow /bin/sh, and not only single commands)",
		err, cmp.Or(c.pool.cfg.PasswordFlag, "become_password_file"), alternative)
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
