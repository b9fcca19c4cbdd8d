package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"fediversity.eu/tf-hosts/internal/resolve"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Conn is a connection to a host, with a user logged in. It is safe for concurrent use. It
// does not reconnect.
type Conn struct {
	pool     *Pool
	target   Target
	settings Settings
	client   *ssh.Client // nil for a local connection, like wire
	wire     *wire
	hostKey  string
	jump     bool // it is shared by the hosts behind a jump host

	deadAfter, keepAlive time.Duration

	sessions chan struct{} // one element for each open session
	root     rootAccess
	agent    sync.Once          // the agent is offered once for all sessions
	shells   [2]persistentShell // of the user, and of root
	wg       sync.WaitGroup
	ended    chan struct{}

	mu     sync.Mutex
	closed bool // Close was called
	cause  error
}

func newConn(p *Pool, r route) *Conn {
	return &Conn{
		pool: p, target: r.target, settings: r.settings, jump: r.jump,
		sessions: make(chan struct{}, p.cfg.MaxSessions),
		root:     rootAccess{turn: make(chan struct{}, 1)},
		ended:    make(chan struct{}),
	}
}

func newSSHConn(p *Pool, r route, client *ssh.Client, w *wire, hostKey string) *Conn {
	c := newConn(p, r)
	c.client, c.wire, c.hostKey = client, w, hostKey
	c.deadAfter, c.keepAlive = p.cfg.DeadAfter, p.cfg.KeepAlive
	if s := r.settings; s.ServerAliveInterval > 0 {
		c.keepAlive = s.ServerAliveInterval
		c.deadAfter = s.ServerAliveInterval * time.Duration(s.ServerAliveCountMax)
	}
	c.keepAlive = min(c.keepAlive, c.deadAfter/3)
	c.wg.Go(c.waitForEnd)
	c.wg.Go(c.watch)
	c.wg.Go(c.probe)
	return c
}

// Target returns the target of the connection.
func (c *Conn) Target() Target { return c.target }

// Settings returns the settings of the connection.
func (c *Conn) Settings() Settings { return c.settings }

// HostKey returns the key that the host has shown, in the form of Target.HostKey. It is "" for a local connection.
func (c *Conn) HostKey() string { return c.hostKey }

// Done is closed when the connection has ended.
func (c *Conn) Done() <-chan struct{} { return c.ended }

// Err returns nil while the connection is up. After that it returns an error that wraps
// ErrLost, or net.ErrClosed after Close.
func (c *Conn) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cause
}

// Close ends the connection and waits for the work on it. Programs on the host may keep running.
func (c *Conn) Close() (err error) {
	c.mu.Lock()
	if c.target.Local && !c.closed {
		c.cause = net.ErrClosed
		close(c.ended)
	}
	c.closed = true
	c.mu.Unlock()
	if !c.target.Local {
		err = c.wire.Close()
	}
	c.wg.Wait()
	c.pool.mu.Lock()
	delete(c.pool.conns, c)
	c.pool.mu.Unlock()
	if err != nil && !errors.Is(err, net.ErrClosed) && c.Err() == nil {
		return fmt.Errorf("closing the connection to %q: %w", c.target.label(), err)
	}
	return nil
}

func (c *Conn) waitForEnd() {
	err := c.client.Wait()
	c.mu.Lock()
	if c.cause == nil {
		if c.closed {
			c.cause = net.ErrClosed
		} else {
			c.cause = fmt.Errorf("%w: %w", ErrLost, err)
		}
	}
	c.mu.Unlock()
	_ = c.wire.Close()
	close(c.ended)
}

// watch ends the connection if nothing has arrived for deadAfter. It counts short waits instead of comparing times:
// after the program was suspended (Ctrl-Z), the last byte is old, although the host is fine.
func (c *Conn) watch() {
	const waits = 10
	for silent := 0; silent < waits; silent++ {
		heard := c.wire.heard.Load()
		select {
		case <-time.After(c.deadAfter / waits):
		case <-c.ended:
			return
		}
		if c.wire.heard.Load() != heard {
			silent = -1
		}
	}
	c.mu.Lock()
	if c.cause == nil {
		c.cause = fmt.Errorf("%w: nothing received for %v", ErrLost, c.deadAfter)
	}
	c.mu.Unlock()
	_ = c.wire.Close()
}

// probe sends keepalive requests to a silent host. It waits for each reply, however long it takes.
func (c *Conn) probe() {
	tick := time.NewTicker(c.keepAlive)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-c.ended:
			return
		}
		if c.wire.silence() < c.keepAlive/2 {
			continue
		}
		if _, _, err := c.client.SendRequest("keepalive@openssh.com", true, nil); err != nil {
			return // the connection has ended
		}
	}
}

// forwardAgent lets the host use the agent. Like ssh, it does not fail if the host refuses.
func (c *Conn) forwardAgent(session *ssh.Session) {
	c.agent.Do(func() {
		if err := agent.ForwardToRemote(c.client, c.settings.ForwardAgent); err != nil {
			c.pool.emit(tfhosts.EventWarning, c.target.Name, "connect.agent", "cannot forward the agent: "+err.Error())
		}
	})
	_, _ = session.SendRequest("auth-agent-req@openssh.com", false, nil) // the next request reports a lost connection
}

// orLost returns the error of the connection if it has ended, and err otherwise. A session can see the end before the connection has recorded it.
func (c *Conn) orLost(err error) error {
	if err != nil && !c.target.Local && isCutOff(err) {
		c.awaitLoss()
	}
	return cmp.Or(c.Err(), err)
}

// isCutOff reports whether package ssh returns an error if the connection ends under a session.
func isCutOff(err error) bool {
	causes := []error{io.EOF, io.ErrUnexpectedEOF, io.ErrClosedPipe, os.ErrClosed, net.ErrClosed, syscall.EPIPE, syscall.ECONNRESET}
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) }) || strings.HasSuffix(err.Error(), "channel open: <nil>")
}

// lossFollowsWithin is how long a connection may outlive its programs if the service that carries it stops, as tailscaled does in a restart.
const lossFollowsWithin = time.Second

// awaitLoss returns when the connection has ended, or has answered after lossFollowsWithin.
func (c *Conn) awaitLoss() {
	select {
	case <-c.ended:
	case <-time.After(lossFollowsWithin):
		if _, _, err := c.client.SendRequest("keepalive@openssh.com", true, nil); err != nil {
			<-c.ended
		}
	}
}

// DialContext connects from the host to addr: "host:port" for the network "tcp", or a path
// for "unix". It needs no session. The result has no deadlines. The error wraps ErrLost if
// the connection has ended, and ErrForward if sshd does not allow the forward.
func (c *Conn) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	dial := resolve.Dialer{}.DialContext
	if !c.target.Local {
		dial = c.client.DialContext
	}
	nc, err := dial(ctx, network, addr)
	if err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		if refused, ok := errors.AsType[*ssh.OpenChannelError](err); ok {
			switch {
			case refused.Reason == ssh.Prohibited:
				err = fmt.Errorf("%w: %w", ErrForward, err)
			case refused.Message != "":
				err = errors.New(strings.ToLower(refused.Message)) // such as "connection refused"
			}
		}
		return nil, fmt.Errorf("connecting from %q to %s: %w", c.target.label(), addr, c.orLost(err))
	}
	return nc, nil
}

// wire is the network connection below SSH. It records when the last byte arrived, which is
// the only way to tell a dead connection from a busy one: an answer may wait behind megabytes
// of an upload, while the host keeps confirming what it received.
type wire struct {
	net.Conn
	start time.Time
	heard atomic.Int64 // nanoseconds since start
	once  sync.Once
	err   error
	// onFirstByte can delay the login. It may be nil.
	onFirstByte func()
}

func newWire(nc net.Conn) *wire { return &wire{Conn: nc, start: time.Now()} }

func (w *wire) Read(b []byte) (int, error) {
	n, err := w.Conn.Read(b)
	if n == 0 {
		return n, err
	}
	isFirst := w.heard.Swap(int64(time.Since(w.start))) == 0
	if isFirst && w.onFirstByte != nil {
		w.onFirstByte()
	}
	return n, err
}

// silence returns the time since the last byte arrived.
func (w *wire) silence() time.Duration {
	return time.Since(w.start) - time.Duration(w.heard.Load())
}

func (w *wire) Close() error {
	w.once.Do(func() { w.err = w.Conn.Close() })
	return w.err
}
