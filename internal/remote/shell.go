package remote

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"al.essio.dev/pkg/shellescape"
	"golang.org/x/crypto/ssh"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Command is a script to run on a host.
type Command struct {
	// Script is for a POSIX shell. Args are its $1, $2 and so on. They may contain anything
	// but NUL bytes, and do not appear in the process list.
	Script string
	Args   []string
	// IsCode is set if Script is made of texts that later commands may repeat, and has no secret. A persistent shell then gets each of its paragraphs
	// only once. StdinIsCode is the same for Stdin.
	IsCode, StdinIsCode bool
	// Stdin is the standard input of the script, followed by what Input returns. If a Run
	// ends early, it may read from Input until the connection is closed.
	Stdin []byte
	Input io.Reader
	// Stdout and Stderr get the output while the script runs, without a limit. Then it is not
	// in the Result. If a Run ends early, it may write to them until the connection is closed.
	Stdout, Stderr io.Writer
	// Become runs the script as root.
	Become bool
	// Timeout limits the run, including the wait for a free session. The default is
	// Config.CommandTimeout.
	Timeout time.Duration
	// MaxOutput limits Result.Stdout and Result.Stderr, each, in bytes. The default is 8 MiB, which is enough for a list of
	// 50,000 store paths with their hashes.
	MaxOutput int
}

func (cmd *Command) maxOutput() int { return cmp.Or(cmd.MaxOutput, 8<<20) }

// Result is the output and the exit code of a Command.
type Result struct {
	Stdout, Stderr []byte
	// Code is 128 + the number of the signal if a signal ended the script, and -1 if the end
	// is not known.
	Code int
}

// Run runs cmd and waits for its end. An exit code other than 0 is not an error. The error
// wraps ErrLost, ErrTimeout, ErrBecome or ErrShell, or is the cause of ctx. The script may
// then still run on the host, and the Result has its output so far.
func (c *Conn) Run(ctx context.Context, cmd Command) (Result, error) {
	ctx, cancel := c.withTimeout(ctx, cmd)
	defer cancel()
	root, err := c.rootShell(ctx, cmd.Become)
	res := Result{Code: -1}
	if err == nil {
		res, err = c.run(ctx, cmd, root)
	}
	if err != nil {
		return res, fmt.Errorf("running a command on %q: %w", c.target.label(), err)
	}
	return res, nil
}

func (c *Conn) withTimeout(ctx context.Context, cmd Command) (context.Context, context.CancelFunc) {
	limit := cmp.Or(max(cmd.Timeout, 0), c.pool.cfg.CommandTimeout)
	return WithLimit(ctx, limit, timeoutError(limit))
}

// run runs cmd as the user of the connection, or in a root shell.
func (c *Conn) run(ctx context.Context, cmd Command, root *rootShell) (Result, error) {
	line, err := programLine(cmd)
	if err != nil {
		return Result{Code: -1}, err
	}
	stdout := &output{to: cmd.Stdout, max: cmd.maxOutput()}
	stderr := &output{to: cmd.Stderr, max: cmd.maxOutput()}
	s, err := c.start(ctx, ctx, line, nil, stderr, root)
	if err != nil {
		return Result{Code: -1}, err
	}
	// If the connection is blocked, so is every call on it. The goroutine may therefore
	// outlast this function; Close waits for it.
	ended := make(chan error, 1)
	c.wg.Go(func() { ended <- s.finish(cmd, stdout) })
	select {
	case err = <-ended:
	case <-ctx.Done():
		select {
		case err = <-ended:
		case <-time.After(time.Second):
			return Result{Code: -1, Stdout: stdout.bytes()}, context.Cause(ctx)
		}
	}
	return Result{Stdout: stdout.bytes(), Stderr: stderr.bytes(), Code: s.code}, err
}

// finish sends the input of a command, copies its stdout, and waits for its end.
func (s *Stream) finish(cmd Command, stdout io.Writer) error {
	fed := make(chan struct{})
	go func() {
		defer close(fed)
		_, err := s.Write(cmd.Stdin) // the script may not read all of it
		if err == nil && cmd.Input != nil {
			_, _ = io.Copy(s.stdin, cmd.Input)
		}
		_ = s.CloseWrite()
	}()
	_, copyErr := io.Copy(stdout, s.stdout)
	if copyErr != nil {
		_ = s.Close()
	}
	_, err := s.Wait()
	<-fed
	if copyErr != nil && (err == nil || errors.Is(copyErr, errOutput)) {
		return copyErr
	}
	return err
}

// session runs one program: an *ssh.Session, or a *process on this machine.
type session interface {
	StdinPipe() (io.WriteCloser, error)
	StdoutPipe() (io.Reader, error)
	Start(command string) error
	Wait() error
	Close() error
}

// loginShell is the program of every session.
const loginShell = "/bin/sh"

// Stream is a running program on the host. Read and Write are its stdout and stdin; they may
// be called from two goroutines.
type Stream struct {
	conn    *Conn
	session session
	stdin   io.WriteCloser
	stdout  *bufio.Reader
	stderr  *output
	detach  func() bool // the session from its context
	// unstarted is the token that the first line of a persistent shell has to print, or "".
	unstarted token
	sent      sentCode

	// wait waits for the session. Both waitForEnd and a failed start need its result, which a session gives only once.
	wait func() error
	once sync.Once
	done chan struct{}
	code int
	err  error
}

// Stream starts cmd and returns its stdin and stdout. It first sends cmd.Stdin. cmd.Timeout
// limits only the start, and ctx the whole program. The errors are those of Run. The caller
// must close the Stream.
func (c *Conn) Stream(ctx context.Context, cmd Command) (*Stream, error) {
	startCtx, cancel := c.withTimeout(ctx, cmd)
	defer cancel()
	line, err := programLine(cmd)
	var root *rootShell
	if err == nil {
		root, err = c.rootShell(startCtx, cmd.Become)
	}
	var s *Stream
	if err == nil {
		s, err = c.start(ctx, startCtx, line, cmd.Stdin, lastOutput(), root)
	}
	if err != nil {
		return nil, fmt.Errorf("starting a program on %q: %w", c.target.label(), err)
	}
	return s, nil
}

// start starts a program in a session of its own. startCtx limits the start, and ctx the
// whole program.
func (c *Conn) start(ctx, startCtx context.Context, line string, stdin []byte, stderr *output, root *rootShell) (*Stream, error) {
	select {
	case c.sessions <- struct{}{}:
	case <-c.ended:
		return nil, c.Err()
	case <-startCtx.Done():
		return nil, context.Cause(startCtx)
	}
	type result struct {
		s   *Stream
		err error
	}
	started := make(chan result) // unbuffered, so that nobody misses a Stream that must be closed
	c.wg.Go(func() {
		s, err := c.open(ctx, line, stdin, stderr, root)
		if err == nil {
			c.wg.Go(func() { s.waitForEnd(ctx) })
		} else {
			<-c.sessions
		}
		select {
		case started <- result{s, err}:
		case <-startCtx.Done():
			if err == nil {
				_ = s.Close()
			}
		}
	})
	select {
	case r := <-started:
		if r.err != nil && startCtx.Err() != nil {
			r.err = context.Cause(startCtx)
		}
		return r.s, r.err
	case <-startCtx.Done():
		return nil, context.Cause(startCtx)
	}
}

// open opens a session and starts a program in it.
func (c *Conn) open(ctx context.Context, line string, stdin []byte, stderr *output, root *rootShell) (*Stream, error) {
	session, err := c.newSession(ctx, stderr, root)
	if err != nil {
		return nil, c.orLost(fmt.Errorf("opening a session: %w", err))
	}
	s := &Stream{conn: c, session: session, stderr: stderr, wait: sync.OnceValue(session.Wait), done: make(chan struct{})}
	s.detach = context.AfterFunc(ctx, func() { _ = session.Close() })
	err = s.startProgram(line, root)
	if err == nil && len(stdin) > 0 {
		_, err = s.Write(stdin)
		err = c.orLost(err)
	}
	if err != nil {
		_ = s.Close()
		return nil, err
	}
	return s, nil
}

func (c *Conn) newSession(ctx context.Context, stderr io.Writer, root *rootShell) (session, error) {
	if c.target.Local {
		return c.newProcess(ctx, stderr)
	}
	session, err := c.openSession(ctx)
	if err != nil {
		return nil, err
	}
	session.Stderr = stderr
	if c.settings.ForwardAgent != "" && (c.settings.alwaysForward || root != nil && root.password != nil) {
		c.forwardAgent(session)
	}
	return session, nil
}

// openSession opens an SSH session. sshd still counts a session that has just ended, and may allow fewer
// than we assume. So openSession tries again after a refusal, and fails only if sshd keeps refusing
// while nothing else runs.
func (c *Conn) openSession(ctx context.Context) (*ssh.Session, error) {
	const pause, maxWait = 50 * time.Millisecond, 3 * time.Second
	for refusedAlone := time.Duration(0); ; {
		session, err := c.client.NewSession()
		var refused *ssh.OpenChannelError
		if !errors.As(err, &refused) || refused.Reason != ssh.ConnectionFailed {
			return session, err
		}
		if c.closeIdleShell() {
			continue
		}
		if len(c.sessions) == 1 {
			if refusedAlone += pause; refusedAlone > maxWait {
				return nil, err
			}
		}
		if err := tfhosts.Sleep(ctx, pause); err != nil {
			return nil, err
		}
	}
}

// startProgram starts a shell and gives it the program.
//
// The login shell gets only the command "/bin/sh", because it may be fish. The program goes
// over stdin, in one line that first prints a token: everything before the token comes from
// start-up files and is dropped. Nothing may follow the line until the token has arrived,
// because dash reads ahead. If line is "", the shell waits for runLine.
func (s *Stream) startProgram(line string, root *rootShell) error {
	final := newToken()
	s.stderr.after = []byte(final + "\n")
	var err error
	if s.stdin, err = s.session.StdinPipe(); err != nil {
		return s.conn.orLost(err)
	}
	stdout, err := s.session.StdoutPipe()
	if err != nil {
		return s.conn.orLost(err)
	}
	s.stdout = bufio.NewReaderSize(stdout, 32<<10)

	kind := ErrShell
	outer, inner := newToken(), newToken()
	if root != nil && root.password != nil {
		s.stderr.prompt, s.stderr.asked = []byte(inner.prompt()), s.givePassword(root.password)
	}
	if err := s.session.Start(loginShell); err != nil {
		return s.conn.orLost(fmt.Errorf("%w: starting /bin/sh: %w", kind, err))
	}
	if root != nil {
		if err := s.say(outer.announce()+"; exec "+shellescape.QuoteCommand(root.command(inner)), outer, kind); err != nil {
			return err
		}
		kind = ErrBecome
		if root.password != nil {
			if err := s.await(inner, kind); err != nil {
				return err
			}
		}
	}
	if line == "" {
		s.unstarted = final
		return nil
	}
	return s.say(final.before(line), final, kind)
}

// say writes a line to the shell and waits for its token.
func (s *Stream) say(line string, t token, kind error) error {
	if _, err := io.WriteString(s.stdin, line+"\n"); err != nil && !errors.Is(err, io.EOF) {
		return s.conn.orLost(fmt.Errorf("%w: %w", kind, err))
	}
	return s.await(t, kind)
}

// await drops stdout up to the line that ends with the token.
func (s *Stream) await(t token, kind error) error {
	dropped := &output{max: 4 << 10, keepEnd: true}
	for {
		line, err := s.stdout.ReadSlice('\n')
		if err == nil && strings.HasSuffix(strings.TrimRight(string(line), "\r\n"), string(t)) {
			return nil
		}
		_, _ = dropped.Write(line)
		if err == nil || errors.Is(err, bufio.ErrBufferFull) {
			continue
		}
		_, err = s.exitCode() // it also waits for the rest of stderr
		if err = s.conn.orLost(err); errors.Is(err, ErrLost) || errors.Is(err, net.ErrClosed) {
			return err
		}
		reason := cmp.Or(lastLine(s.stderr.bytes()), lastLine(dropped.bytes()), "it ended without a message")
		return fmt.Errorf("%w: %s", kind, reason)
	}
}

func (s *Stream) waitForEnd(ctx context.Context) {
	s.code, s.err = s.exitCode()
	if s.err != nil && ctx.Err() != nil {
		s.err = context.Cause(ctx)
	}
	_ = s.Close()
	<-s.conn.sessions
	close(s.done)
}

func (s *Stream) exitCode() (int, error) {
	err := s.wait()
	var exit *ssh.ExitError
	var localExit *exec.ExitError
	switch {
	case err == nil:
		return 0, nil
	case errors.As(err, &exit) && wasKilled(exit):
		s.conn.awaitLoss()
		if lost := s.conn.Err(); lost != nil {
			return -1, lost
		}
		return exit.ExitStatus(), nil
	case errors.As(err, &exit):
		return exit.ExitStatus(), nil
	case errors.As(err, &localExit):
		return exitCodeOf(localExit), nil
	case errors.Is(err, errOutput):
		return -1, err
	case errors.As(err, new(*ssh.ExitMissingError)):
		err = errNoExitCode
	}
	return -1, s.conn.orLost(fmt.Errorf("%w: %w", ErrLost, err))
}

// wasKilled reports whether a program has got one of the signals with which systemd stops a service. A server in Go may report a signal as -1.
func wasKilled(exit *ssh.ExitError) bool {
	code := exit.ExitStatus()
	return code < 0 || code > 255 || slices.Contains([]syscall.Signal{syscall.SIGHUP, syscall.SIGKILL, syscall.SIGTERM}, syscall.Signal(code-128))
}

// Read reads from the stdout of the program.
func (s *Stream) Read(b []byte) (int, error) { return s.stdout.Read(b) }

// Write writes to the stdin of the program.
func (s *Stream) Write(b []byte) (int, error) { return s.stdin.Write(b) }

// CloseWrite closes the stdin of the program. Its stdout stays open.
func (s *Stream) CloseWrite() error { return s.stdin.Close() }

// Close ends the session. The program is not killed, but its stdin ends. Close does not wait
// for the program; see Wait.
func (s *Stream) Close() error {
	s.once.Do(func() {
		s.detach()
		_ = s.session.Close()
	})
	return nil
}

// Wait waits for the end of the program and returns its exit code. Read all of stdout first,
// because otherwise the program may never end. The error wraps ErrLost, even if Close was
// called before the end.
func (s *Stream) Wait() (int, error) {
	<-s.done
	return s.code, s.err
}

func (s *Stream) hasEnded() bool {
	select {
	case <-s.done:
		return true
	default:
		return false
	}
}

// Stderr returns the last 64 KiB of stderr.
func (s *Stream) Stderr() []byte { return s.stderr.bytes() }

// token is a random word that separates the output of a program from other output.
type token string

func newToken() token { return token(rand.Text()) }

// announce returns the command that prints the token. It contains the token in two parts, so
// that a shell that prints its input (set -v) does not print the token too early.
func (t token) announce() string { return fmt.Sprintf(`printf '%%s%%s\n' %s %s`, t[:8], t[8:]) }

// before returns a line that first prints the token on stdout and stderr.
func (t token) before(line string) string {
	return t.announce() + "; " + t.announce() + " >&2; " + line
}

// programLine returns the line that runs a script. With eval, the script does not appear in
// the process list, and may be longer than an argument.
func programLine(cmd Command) (string, error) {
	text, err := setArgs(cmd)
	return text + "; eval " + shellescape.Quote(cmd.Script+"\n") + "; exit", err
}

// setArgs returns the command that sets $1, $2 and so on.
func setArgs(cmd Command) (string, error) {
	for _, s := range append([]string{cmd.Script}, cmd.Args...) {
		if strings.ContainsRune(s, 0) {
			return "", errors.New("the script or an argument contains a NUL byte")
		}
	}
	return shellescape.QuoteCommand(append([]string{"set", "--"}, cmd.Args...)), nil
}

var errOutput = errors.New("the command printed too much output")

// output collects what a program prints.
type output struct {
	to      io.Writer // gets the output instead
	max     int       // limits the output that is kept
	keepEnd bool      // keep the last max bytes, instead of failing

	after  []byte // drop everything up to this
	prompt []byte // call asked for each of these before that
	asked  func()

	mu  sync.Mutex
	buf []byte
}

// lastOutput collects the last 64 KiB.
func lastOutput() *output { return &output{max: 64 << 10, keepEnd: true} }

func (o *output) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.buf = append(o.buf, b...)
	if o.after != nil {
		if before, after, found := bytes.Cut(o.buf, o.prompt); found && len(o.prompt) > 0 {
			o.buf = append(bytes.Clone(before), after...)
			o.asked()
		}
		if _, after, found := bytes.Cut(o.buf, o.after); found {
			o.buf, o.after = bytes.Clone(after), nil
		}
	}
	if o.after == nil && o.to != nil && len(o.buf) > 0 {
		_, err := o.to.Write(o.buf)
		o.buf = nil
		return len(b), err
	}
	if over := len(o.buf) - o.max; over > 0 {
		if o.after == nil && !o.keepEnd {
			return len(b), errOutput
		}
		o.buf = append(o.buf[:0], o.buf[over:]...)
	}
	return len(b), nil
}

func (o *output) bytes() []byte {
	o.mu.Lock()
	defer o.mu.Unlock()
	return bytes.Clone(o.buf)
}

func lastLine(text []byte) string { return strings.Join(tfhosts.LastLines(string(text), 1), "") }
