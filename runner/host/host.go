// Package host is the connection to the host of one node during a deploy. It logs in again
// when the connection breaks, and it names, limits and times the steps of the deploy.
package host

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Config describes one deploy of one node.
type Config struct {
	// Name is the dotted name of the node.
	Name     string
	Node     tfhosts.Node
	Settings tfhosts.NodeSettings
	// PinFile is the file of the machines, if the host key comes from there. It is for hints.
	PinFile string
	// Keys are the keys of the node.
	Keys []tfhosts.KeyFile
	// Entry is that of the deploy in the history of the host. Its verdict is the one that the host has written.
	Entry tfhosts.HistoryEntry
	// RunID names the run in the records that it leaves on the host.
	RunID string
	// Dial opens a connection, as remote.Pool.Dial does.
	Dial func(ctx context.Context, target remote.Target) (*remote.Conn, error)
	// Kept has an open connection for each name of a node, from Keep until Close. Several Hosts may use it at once. Their pool closes
	// those that are left. It may be nil.
	Kept *sync.Map
	// Check can refuse a deploy to a host that does not run the system Expected. It may be nil.
	Expected string
	Check    func(tfhosts.Observed) error
	// Events is called from several goroutines.
	Events tfhosts.Events
	// FollowsLog reports each line of a switch at once, which costs a round trip each.
	FollowsLog bool
	// Fault is called before each step, and its error fails the step. It is for tests.
	Fault func(op string) error
	// HintFlags is for the commands in hints.
	HintFlags tfhosts.HintFlags
}

// Host is the host of a node during one deploy.
type Host struct {
	Config
	Limits Limits
	// ID names this deploy on the host, in records and units.
	ID string
	// Seconds is how long the steps took, by the keys of tfhosts.Verdict.Seconds.
	Seconds map[string]float64

	// asUser is set while Ask runs its scripts without root; see ConnectToRead.
	asUser bool

	mu   sync.Mutex
	conn *remote.Conn
}

// New returns a host that is not connected yet.
func New(cfg Config) *Host {
	return &Host{Config: cfg, Limits: limitsOf(cfg.Settings.Limits), ID: newID(cfg.Name, cfg.RunID), Seconds: map[string]float64{}}
}

// NewID gives the deploy a new ID, for a further activation.
func (h *Host) NewID() { h.ID = newID(h.Name, h.RunID) }

var notInUnits = regexp.MustCompile(`[^A-Za-z0-9_.-]`)

// newID returns a new name that can be part of a unit's name, which has at most 255 bytes.
func newID(node, run string) string {
	return notInUnits.ReplaceAllString(fmt.Sprintf("%.100s-%.60s-%s", node, run, rand.Text()[:8]), "_")
}

// Connect logs in to the host, and becomes root.
func (h *Host) Connect(ctx context.Context) error {
	target, err := remote.TargetOf(h.Name, h.Node, h.Settings)
	if err != nil {
		return &StepError{Op: "connect", Err: err}
	}
	return h.ConnectTo(ctx, target)
}

// ConnectTo connects with another login than the node's. It closes the current connection.
func (h *Host) ConnectTo(ctx context.Context, target remote.Target) error {
	if err := h.logIn(ctx, target); err != nil {
		return err
	}
	return h.BecomeRoot(ctx)
}

// ConnectToRead logs in to the host, and becomes root only if nobody has to type a password for that.
func (h *Host) ConnectToRead(ctx context.Context) error {
	target, err := remote.TargetOf(h.Name, h.Node, h.Settings)
	if err != nil {
		return &StepError{Op: "connect", Err: err}
	}
	if err := h.logIn(ctx, target); err != nil {
		return err
	}
	limited, cancel := remote.WithLimit(ctx, h.Limits.Command, remote.ErrTimeout)
	defer cancel()
	err = h.WithConn(limited, func(conn *remote.Conn) error {
		isRoot, err := conn.TryRoot(limited)
		h.asUser = !isRoot
		return err
	})
	if ctx.Err() != nil {
		return Interrupted(ctx)
	}
	return err
}

func (h *Host) logIn(ctx context.Context, target remote.Target) error {
	h.Close()
	return h.step(ctx, "connect", h.Limits.Connect, remote.WithLimit, func(ctx context.Context) (err error) {
		if h.conn, err = h.open(ctx, target); err == nil {
			h.Node.Username = h.conn.Settings().User // for hints, if ssh has chosen it
		}
		return err
	})
}

// BecomeRoot makes Ask run its scripts as root. Only here can the user be asked for the sudo password, because all steps have deadlines.
func (h *Host) BecomeRoot(ctx context.Context) error {
	limited, cancel := remote.WithLimit(ctx, h.Limits.Command, remote.ErrTimeout)
	defer cancel()
	// A kept connection may have died since it was used to read, and the next command could not ask.
	err := h.WithConn(limited, func(conn *remote.Conn) error { return conn.BecomeRoot(limited) })
	if ctx.Err() != nil {
		return Interrupted(ctx)
	}
	if err == nil {
		h.asUser = false
	}
	return err
}

// IsRoot reports whether Ask runs its scripts as root.
func (h *Host) IsRoot() bool { return !h.asUser }

// open returns the kept connection if it still leads to the target, and otherwise a new one.
func (h *Host) open(ctx context.Context, target remote.Target) (*remote.Conn, error) {
	if h.Kept != nil {
		kept, _ := h.Kept.Load(h.Name)
		if conn, ok := kept.(*remote.Conn); ok && conn.Err() == nil && reflect.DeepEqual(conn.Target(), target) {
			return conn, nil
		}
	}
	return h.Dial(ctx, target)
}

// Keep is like Close, but leaves the connection to the next Host of the node.
func (h *Host) Keep() {
	if conn := h.Conn(); conn != nil && h.Kept != nil {
		h.Kept.Store(h.Name, conn)
		return
	}
	h.Close()
}

// Close closes the connection, if there is one.
func (h *Host) Close() {
	if conn := h.Conn(); conn != nil {
		_ = conn.Close() // every answer was read, or is lost
	}
}

// Conn returns the current connection, or nil before Connect.
func (h *Host) Conn() *remote.Conn {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.conn
}

// LogInAgain replaces the connection with a new one, to prove that people can log in and become root. It tries that even if
// the host has refused a login before, because it may have another system now. On this machine, a login would prove nothing.
//
// If it fails, the old connection stays. Its root shell can still ask for a rollback.
func (h *Host) LogInAgain(ctx context.Context) error {
	old := h.Conn()
	target := old.Target()
	if target.Local {
		return nil
	}
	target.RetryRefused = true
	return h.replace(ctx, old, target, remote.Redial{While: remote.Temporary}, (*remote.Conn).BecomeRoot)
}

// Reconnect logs in again and closes the connection old, unless another caller has already replaced it. It keeps trying until ctx
// ends, but only if the host cannot be reached.
func (h *Host) Reconnect(ctx context.Context, old *remote.Conn) error {
	return h.replace(ctx, old, old.Target(), remote.Redial{While: remote.Temporary}, nil)
}

// AwaitLogin replaces a lost connection to a host that changes its system. Such a host may refuse logins for a while, or until it
// has rolled back, so AwaitLogin also waits that out, up to a time.
func (h *Host) AwaitLogin(ctx context.Context, until time.Time) error {
	old := h.Conn()
	target := old.Target()
	target.RetryRefused = true
	return h.replace(ctx, old, target, remote.Redial{While: remote.Starting, Until: until}, nil)
}

// replace takes the first new connection that passes the test, which may be nil.
func (h *Host) replace(ctx context.Context, old *remote.Conn, target remote.Target, wait remote.Redial, test func(*remote.Conn, context.Context) error) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.conn != old {
		return nil
	}
	return wait.Do(ctx, func() error {
		limited, cancel := remote.WithLimit(ctx, h.Limits.Connect, context.DeadlineExceeded)
		defer cancel()
		conn, err := h.Dial(limited, target)
		if err != nil {
			return err
		}
		if test != nil {
			if err := test(conn, ctx); err != nil {
				_ = conn.Close() // nothing has run on it
				return err
			}
		}
		_ = old.Close() // it is lost, or has nothing under way
		h.conn = conn
		return nil
	})
}

// WaitForRestart waits until the host has started again. wait is remote.Conn.WaitForRestart or WaitForLogin.
func (h *Host) WaitForRestart(ctx context.Context, bootID string, wait func(*remote.Conn, context.Context, string) (*remote.Conn, error)) error {
	conn, err := wait(h.Conn(), ctx, bootID)
	if err == nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.conn = conn
	}
	return err
}

// Lost reports whether err means that conn has ended.
func Lost(conn *remote.Conn, err error) bool {
	return errors.Is(err, remote.ErrLost) || conn != nil && conn.Err() != nil
}

// findTools is for hosts where a session without a login shell does not find Nix.
const findTools = `PATH=/run/current-system/sw/bin:/nix/var/nix/profiles/default/bin:$PATH:/usr/sbin:/usr/bin:/sbin:/bin
export PATH
`

// Command returns a command that runs a script as root, with the tools of NixOS on its PATH.
func Command(script string, args ...string) remote.Command {
	return remote.Command{Script: findTools + WithoutComments(remote.LineFunctions+"\n"+script), IsCode: true, Args: args, Become: true}
}

// WithoutComments returns a script without the comments that begin in the first column. They are a third of what a deploy would send.
// Indented ones stay, because here-documents have some.
func WithoutComments(script string) string {
	var code strings.Builder
	for line := range strings.Lines(script) {
		if line[0] != '#' || strings.HasPrefix(line, "#!") {
			code.WriteString(line)
		}
	}
	return code.String()
}

// WithConn calls do with the connection, and again with a new one if that is lost.
func (h *Host) WithConn(ctx context.Context, do func(*remote.Conn) error) error {
	for {
		conn := h.Conn()
		if err := do(conn); err == nil || ExitCode(err) != 0 || !Lost(conn, err) || ctx.Err() != nil {
			return err
		}
		if err := h.Reconnect(ctx, conn); err != nil {
			return err
		}
	}
}

// RunsDeployer reports whether this process runs on the host, or in one of its containers.
func (h *Host) RunsDeployer(ctx context.Context) (own bool, err error) {
	err = h.WithConn(ctx, func(conn *remote.Conn) (err error) {
		own, err = conn.RunsDeployer(ctx, true)
		return err
	})
	return own, err
}

// Remaining returns the time until ctx ends, or 0 if it has no deadline.
func Remaining(ctx context.Context) time.Duration {
	if end, ok := ctx.Deadline(); ok {
		return time.Until(end)
	}
	return 0
}

// Pause waits. It returns false if ctx ends first.
func Pause(ctx context.Context, d time.Duration) bool {
	if end, ok := ctx.Deadline(); ok && time.Until(end) <= d {
		return false
	}
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// TimeoutSeconds returns a limit for the program "timeout" on the host: the time until ctx
// ends, without the time that the answer needs.
func TimeoutSeconds(ctx context.Context) int {
	return max(1, int((Remaining(ctx) - time.Second/2).Seconds()))
}

// TimedOut reports whether an exit code means that "timeout" ended the program: coreutils
// uses 124, BusyBox 143, and both use 137 for a program that ignored SIGTERM.
func TimedOut(code int) bool { return code == 124 || code == 137 || code == 143 }

// Tail returns the last n lines of what a program printed, as one line.
func Tail(text []byte, n int) string {
	return strings.Join(tfhosts.LastLines(string(text), n), " | ")
}
