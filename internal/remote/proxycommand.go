package remote

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// proxyConn is the connection to a ProxyCommand. Closing it ends the command.
type proxyConn struct {
	net.Conn
	cmd    *exec.Cmd
	stderr *output
	once   sync.Once
	err    error
	// isAsking is set while the user answers a question of the command. detach ends its terminal.
	isAsking atomic.Bool
	detach   func()
}

// startProxyCommand runs command with a socket as its stdin and stdout. The command gets a
// session of its own, so that an interrupt at the terminal does not end it. Without attend, it cannot ask.
func startProxyCommand(command string, attend tfhosts.Attend) (net.Conn, error) {
	syscall.ForkLock.RLock() // macOS has no SOCK_CLOEXEC
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err == nil {
		syscall.CloseOnExec(fds[0])
		syscall.CloseOnExec(fds[1])
	}
	syscall.ForkLock.RUnlock()
	if err != nil {
		return nil, fmt.Errorf("creating a socket for ProxyCommand: %w", err)
	}
	ours, theirs := os.NewFile(uintptr(fds[0]), "proxy"), os.NewFile(uintptr(fds[1]), "proxy")
	defer ours.Close()
	defer theirs.Close()
	nc, err := net.FileConn(ours)
	if err != nil {
		return nil, fmt.Errorf("creating a socket for ProxyCommand: %w", err)
	}
	p := &proxyConn{Conn: nc, stderr: &output{max: 4 << 10, keepEnd: true}}
	p.cmd = exec.Command("/bin/sh", "-c", "exec "+command)
	p.cmd.Stdin, p.cmd.Stdout, p.cmd.Stderr = theirs, theirs, p.stderr
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	p.detach = func() {}
	if attend != nil {
		p.detach = attend(p.cmd, func() func() {
			p.isAsking.Store(true)
			return func() { p.isAsking.Store(false) }
		})
	}
	p.cmd.WaitDelay = time.Second // a descendant that left the group may hold stderr
	if err := p.cmd.Start(); err != nil {
		p.detach()
		_ = nc.Close()
		return nil, fmt.Errorf("starting ProxyCommand: %w", err)
	}
	return p, nil
}

func (p *proxyConn) Read(b []byte) (int, error) {
	n, err := p.Conn.Read(b)
	if err != nil && n == 0 {
		if message := lastLine(p.stderr.bytes()); message != "" {
			err = fmt.Errorf("%w (ProxyCommand: %s)", err, message)
		}
	}
	return n, err
}

func (p *proxyConn) Close() error {
	p.once.Do(func() {
		p.err = p.Conn.Close()
		_ = syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL)
		_ = p.cmd.Wait() // it was killed
		p.detach()
	})
	return p.err
}

// asksToOpen matches a request to open a link. A link alone may be a part of a bastion's banner.
var asksToOpen = regexp.MustCompile(`(?is)\b(open|opened|visit|browser)\b.*https?://`)

// invitation returns what the command has printed if that asks the user to open a link, and otherwise "".
func (p *proxyConn) invitation() string {
	text := string(p.stderr.bytes())
	if !asksToOpen.MatchString(text) {
		return ""
	}
	return tfhosts.Printable(strings.Join(strings.Fields(text), " "))
}

// explainSilence returns the error for a command that has passed on no byte until it ended, or until the time was up. Call it
// after Close, which waits for the rest of stderr.
func (p *proxyConn) explainSilence(ctx context.Context, hasEnded bool) error {
	stderr := strings.TrimSpace(strings.ReplaceAll(string(p.stderr.bytes()), "\r", ""))
	message := cmp.Or(tfhosts.Printable(strings.Join(tfhosts.LastLines(stderr, 2), "; ")), "it has printed nothing")
	switch {
	case hasEnded && proxyFoundNobody(stderr):
		return offError{unreachable{fmt.Errorf("ProxyCommand has ended without a connection: %s", message)}}
	case hasEnded:
		return unreachable{fmt.Errorf("ProxyCommand has failed: %s", message)}
	case ctx.Err() != nil:
		return offError{context.Cause(ctx)}
	}
	return offError{unreachable{fmt.Errorf("ProxyCommand has not connected in time: %s", message)}}
}
