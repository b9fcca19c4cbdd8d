package remote

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"sync"
	"syscall"
)

// A local connection leads to this machine without SSH. Only its sessions differ: each is a process. Scripts, sudo and
// the persistent shells work as on any other host.

// openLocal returns a connection to this machine, as the user of this process.
func (p *Pool) openLocal(t Target) (*Conn, error) {
	c := newConn(p, route{target: t, settings: Settings{User: p.account().name}})
	if os.Geteuid() == 0 { // even if the environment names another user
		c.settings.User = "root"
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, net.ErrClosed
	}
	p.conns[c] = struct{}{}
	return c, nil
}

// localLogin is the login of every local connection, for Person.
const localLogin = "local"

// process is a session of a local connection.
type process struct {
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stdout *io.PipeReader
	// exited is closed when err is set.
	exited chan struct{}
	err    error
	closed chan struct{}
	close  func()
}

// newProcess returns a session that has not started yet. It is closed with its connection.
func (c *Conn) newProcess(ctx context.Context, stderr io.Writer) (*process, error) {
	if err := c.Err(); err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(context.WithoutCancel(ctx), loginShell) // as on another host, the program is never killed
	// Neither Ctrl-C nor a terminal that is closed may end half of a script.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Dir, cmd.Env, cmd.Stderr = "/", loginEnviron(), stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	reader, writer := io.Pipe()
	cmd.Stdout = writer
	p := &process{cmd: cmd, stdin: stdin, stdout: reader, exited: make(chan struct{}), closed: make(chan struct{})}
	p.close = sync.OnceFunc(func() {
		close(p.closed)
		_, _ = stdin.Close(), writer.Close() // the program may have closed them
	})
	c.wg.Go(func() {
		select {
		case <-c.ended:
		case <-p.exited:
		case <-p.closed:
		}
		p.close()
	})
	return p, nil
}

// loginEnviron returns the variables of a login, and those with which sudo finds a way to authenticate. The others may have
// the secrets of the run, or name another store.
func loginEnviron() []string {
	environ := []string{} // nil would pass all
	for _, name := range []string{"PATH", "HOME", "USER", "LOGNAME", "SUDO_ASKPASS", "DISPLAY", "WAYLAND_DISPLAY", "XDG_RUNTIME_DIR", "SSH_AUTH_SOCK"} {
		if value, ok := os.LookupEnv(name); ok {
			environ = append(environ, name+"="+value)
		}
	}
	return environ
}

func (p *process) StdinPipe() (io.WriteCloser, error) { return sessionInput{p.stdin}, nil }

func (p *process) StdoutPipe() (io.Reader, error) { return p.stdout, nil }

// Start starts loginShell.
func (p *process) Start(string) error {
	if err := p.cmd.Start(); err != nil {
		return err
	}
	go func() { // nobody waits for this after Close, because the program may keep running
		p.err = p.cmd.Wait()
		close(p.exited)
	}()
	return nil
}

// Wait waits until the program has ended and its output was read, or until Close.
func (p *process) Wait() error {
	<-p.closed
	select {
	case <-p.exited:
		return p.err
	default:
		return errNoExitCode
	}
}

func (p *process) Close() error {
	p.close()
	return nil
}

var errNoExitCode = errors.New("the session ended without an exit code")

// exitCodeOf returns the exit code of a process as a shell would.
func exitCodeOf(exit *exec.ExitError) int {
	if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return 128 + int(status.Signal())
	}
	return exit.ExitCode()
}

// sessionInput fails with io.EOF once the program has stopped reading, as the input of an SSH session does.
type sessionInput struct{ io.WriteCloser }

func (in sessionInput) Write(b []byte) (int, error) {
	n, err := in.WriteCloser.Write(b)
	if err != nil {
		err = io.EOF
	}
	return n, err
}
