package steps

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Config describes how to reach a Host. The zero Config is this machine.
type Config struct {
	// Name is for messages.
	Name string
	// Dial connects. It is called when the first script runs, and again if the connection was lost
	// before a read. After an error, it is not called again. If it is nil, the scripts run on this machine.
	Dial func(ctx context.Context) (*remote.Conn, error)
	// Become runs the scripts as root.
	Become bool
	// Run is a word that the Hosts of one run have in common, so that they do not wait for each other. The default is random.
	Run string
	// Origin is for the history of the host. Without it, no history is written.
	Origin tfhosts.Origin
	// OriginRun returns Origin.Run, which a run gets only with its lock. It can be nil.
	OriginRun func() string
	// Fault is called with the name of each operation, "observe" or "file.create", right before it.
	// An error fails the operation. For tests.
	Fault func(op string) error
	// Events gets warnings and notices. It can be nil.
	Events tfhosts.Events

	// Guard runs changes on trial. If it is nil, they are final, and Unguarded can be the reason, for a warning.
	Guard     *Guard
	Unguarded string
	// LogIn returns a new Host with the login that must still work after a change. A Guard needs it.
	LogIn func() *Host
	// ConfirmAfter is how long the host waits for that login before it rolls back. Default 90 seconds.
	ConfirmAfter time.Duration
}

// Host is a machine that steps run on. It is safe for concurrent use.
type Host struct {
	cfg   Config
	shell []string // runs scripts on this machine; tests replace it
	login string   // who is logged in without a connection; only tests set it

	dialing      turn
	reading      turn // held by the call that reads for all waiting ones
	trips        atomic.Int64
	entered      atomic.Bool                            // this run has an entry in the history
	history      atomic.Pointer[[]tfhosts.HistoryEntry] // nil until it is read
	machineID    atomic.Value                           // a hash of /etc/machine-id
	readReceipts sync.Map                               // the names of the receipts that this run has read

	mu       sync.Mutex
	conn     *remote.Conn
	dialErr  error
	targets  map[string]turn // a target is only changed by one step at a time
	cache    map[string]Reading
	requests []*readRequest
}

// NewHost returns a Host. It does not connect yet.
func NewHost(cfg Config) *Host {
	cfg.Name, cfg.Run = cmp.Or(cfg.Name, "this machine"), cmp.Or(cfg.Run, rand.Text())
	return &Host{cfg: cfg, shell: []string{"/bin/sh"}, dialing: newTurn(), reading: newTurn(), targets: make(map[string]turn)}
}

// Name returns the host's name in messages.
func (h *Host) Name() string { return h.cfg.Name }

// Trips returns how many scripts have run on the host.
func (h *Host) Trips() int { return int(h.trips.Load()) }

// user returns who is logged in, or "" if the connection is not open.
func (h *Host) user() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.conn == nil || h.conn.Err() != nil {
		return h.login
	}
	return h.conn.Settings().User
}

// HostKey returns the key that the host has shown, or "" if there is no connection.
func (h *Host) HostKey() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.conn == nil {
		return ""
	}
	return h.conn.HostKey()
}

// Close closes the connection. The host rolls back a trial that was not confirmed.
func (h *Host) Close() error {
	if h.cfg.Guard != nil {
		h.cfg.Guard.pause()
	}
	h.mu.Lock()
	conn := h.conn
	h.conn = nil
	h.mu.Unlock()
	if conn == nil {
		return nil
	}
	return conn.Close()
}

// turn is a lock for which the end of a context ends the wait.
type turn = *semaphore.Weighted

func newTurn() turn { return semaphore.NewWeighted(1) }

// take waits for a turn. Unlike Acquire, it returns why ctx has ended.
func take(ctx context.Context, t turn) error {
	if t.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}
	return nil
}

// lock waits until no other step changes the same target.
func (h *Host) lock(ctx context.Context, s *Step) (unlock func(), err error) {
	what := cacheKey(s) // a command has no target in common with other steps
	if s.Type.lock != nil {
		what = s.Type.lock(s.Args)
	} else if target := s.Target(); target != "" {
		what = s.Type.Name + "\x00" + target
	}
	h.mu.Lock()
	t, ok := h.targets[what]
	if !ok {
		t = newTurn()
		h.targets[what] = t
	}
	h.mu.Unlock()
	return func() { t.Release(1) }, take(ctx, t)
}

// Connect connects to the host, unless it is connected.
func (h *Host) Connect(ctx context.Context) error {
	if h.cfg.Dial == nil {
		return nil
	}
	_, err := h.connection(ctx)
	return err
}

// CheckLogin runs an empty script, because sudo or the shell can refuse a login that sshd has accepted.
func (h *Host) CheckLogin(ctx context.Context) error {
	_, err := h.run(ctx, script{text: ":", limit: readLimit, again: true})
	return err
}

func (h *Host) connection(ctx context.Context) (*remote.Conn, error) {
	if err := take(ctx, h.dialing); err != nil {
		return nil, err
	}
	defer h.dialing.Release(1)
	h.mu.Lock()
	conn, dialErr := h.conn, h.dialErr
	h.mu.Unlock()
	if dialErr != nil {
		return nil, dialErr
	}
	if conn != nil {
		select {
		case <-conn.Done():
			_ = conn.Close()
		default:
			return conn, nil
		}
	}
	conn, err := h.cfg.Dial(ctx)
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil {
		if ctx.Err() == nil {
			h.dialErr = err
		}
		return nil, err
	}
	h.conn = conn
	return conn, nil
}

// script is a script to run on the host.
type script struct {
	text  string
	input io.Reader // its stdin, or nil
	limit time.Duration
	// ownSession is for a script that can leave a program behind which keeps stderr open.
	ownSession bool
	// again runs the script once more if the connection was lost. It must only read.
	again bool
}

func (h *Host) run(ctx context.Context, s script) (remote.Result, error) {
	h.trips.Add(1)
	if h.cfg.Dial == nil {
		return runHere(ctx, s, h.shell)
	}
	for {
		conn, err := h.connection(ctx)
		if err != nil {
			return remote.Result{}, err
		}
		run := conn.RunInPersistentShell
		if s.ownSession {
			run = conn.Run
		}
		res, err := run(ctx, remote.Command{Script: s.text, Input: s.input, Become: h.cfg.Become, Timeout: s.limit, MaxOutput: longestOutput})
		if !s.again || !errors.Is(err, remote.ErrLost) || ctx.Err() != nil {
			return res, err
		}
		s.again = false
	}
}

// ScriptError means that a script ended with an exit code other than 0.
type ScriptError struct {
	Host, What string
	Code       int
	// Output is the end of what the script printed on stderr.
	Output string
}

// codeRefused is the exit code of a script that did nothing, and printed why.
const codeRefused = 93

func (e *ScriptError) Error() string {
	switch {
	case e.Output == "":
		return fmt.Sprintf("%s on %q: exit code %d", e.What, e.Host, e.Code)
	case e.Code == codeRefused:
		return fmt.Sprintf("%s on %q: %s", e.What, e.Host, e.Output)
	}
	return fmt.Sprintf("%s on %q: %s (exit code %d)", e.What, e.Host, e.Output, e.Code)
}

// longestOutput limits the output of a script, which may contain the files of many steps.
const longestOutput = 64 << 20
