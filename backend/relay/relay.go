// Package relay is the server on loopback between OpenTofu and the state backend.
//
// OpenTofu always uses its http backend with the relay. The relay passes its requests on to
// the Upstream: a state server (client.Client) or a local file (store.File).
//
//   - Every state is saved in the journal before it is sent on.
//   - OpenTofu gets a success response only after the upstream has confirmed the state.
//   - If the upstream is unavailable for a while, the relay waits for it. If a response is lost,
//     the relay safely repeats the request.
//   - It refuses what would lose a state: a redirect, a state that has disappeared, a lineage
//     or serial that does not follow.
//
// The relay does not change or log states. Every request needs the credentials of this run, and
// the relay has to show its certificate: otherwise, every user of the machine could read the state.
//
//	r, err := relay.New(relay.Config{Upstream: c, JournalDir: dir, RunID: id})
//	endpoint, err := r.Start(ctx)
//	defer r.Close(ctx)
//	cmd.Env = append(cmd.Env, endpoint.Env()...)
package relay

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Upstream is where the relay sends the requests. It returns the errors of package api. A
// client must not retry, because the relay has to notice every lost response.
type Upstream interface {
	Get(ctx context.Context) ([]byte, error)
	Post(ctx context.Context, lockID string, body []byte) error
	Lock(ctx context.Context, info api.LockInfo) error
	Unlock(ctx context.Context, info api.LockInfo) error
}

// Config configures a Relay. Only Upstream is required.
type Config struct {
	Upstream Upstream
	// JournalDir is the directory of the Journal. If it is empty, there is no journal.
	JournalDir string
	// RunID is the name of the run in the journal.
	RunID string
	// LockInfo is the Info of the lock. OpenTofu leaves it empty.
	LockInfo string
	// InUse is called with the ID of the lock of Hold when a command of OpenTofu begins to use it, and when that has ended. Its error
	// refuses the command. It may be nil.
	InUse func(id string, inUse bool) error
	// OnRead is called with each state before OpenTofu gets it, and its error refuses the request. OnStored is called with each state
	// that the upstream has confirmed, and its error is a warning. Both may be nil.
	OnRead, OnStored func(body []byte) error
	// Events gets waits, recoveries and refusals. It must not block.
	Events tfhosts.Events
	// Fault is for tests. It is called before each try with the name of the operation:
	// relay.get, relay.post, relay.lock, relay.unlock, or one of package durable with the
	// prefix journal. If it returns an error, the try fails with it.
	Fault durable.Fault

	// MaxWait is how long to wait for an upstream that has answered before in this run (default 10
	// min), and MaxWaitInterrupted the same after Interrupted (30 s).
	MaxWait            time.Duration
	MaxWaitInterrupted time.Duration
	// FirstTries and FirstWait limit the tries before the first answer (3 tries in 15 s).
	FirstTries int
	FirstWait  time.Duration
	// RetryWaitMin and RetryWaitMax limit the pause between two tries (500 ms, 10 s).
	RetryWaitMin, RetryWaitMax time.Duration

	// Contacted means that the upstream has answered before in this run.
	Contacted bool
	// Seen is the state that the run has read before. If the upstream has no state then, it is
	// lost. nil if there was none.
	Seen []byte
	// AllowRewind accepts states with a lower serial or another lineage, for "state push
	// -force".
	AllowRewind bool
	// ReadOnly stores no state. OpenTofu sends one even for an interrupted plan.
	ReadOnly bool
	// SkipEmpty does not store a first state without resources. OpenTofu sends one if an apply
	// is interrupted early. An encrypted state is always stored, because the relay cannot see
	// whether it is empty; then there is an event.
	SkipEmpty bool
	// MaxBytes limits the size of a state (default 512 MiB).
	MaxBytes int64

	// Port, Username, Password and Held are for an OpenTofu that has outlived its relay. They
	// are those of the earlier relay.
	Port               int
	Username, Password string
	Held               *api.LockInfo
}

// Endpoint is the address and the credentials of a relay.
type Endpoint struct {
	Address            string // https://127.0.0.1:PORT/state
	Stateless          string // an address at which there is never a state
	Port               int
	Username, Password string
	Certificate        string // the only one to trust, in PEM
}

// Env returns the environment in which OpenTofu uses the relay. The login is a part of the addresses, because OpenTofu would send
// TF_HTTP_PASSWORD to the server of a terraform_remote_state too. It hides the password of an address in its errors and logs.
func (e Endpoint) Env() []string {
	address := e.WithLogin(e.Address)
	return []string{
		"TF_HTTP_ADDRESS=" + address,
		"TF_HTTP_LOCK_ADDRESS=" + address,
		"TF_HTTP_UNLOCK_ADDRESS=" + address,
		"TF_HTTP_CLIENT_CA_CERTIFICATE_PEM=" + e.Certificate,
	}
}

// WithLogin returns Address or Stateless in the form https://USER:PASSWORD@127.0.0.1:PORT/PATH.
func (e Endpoint) WithLogin(address string) string {
	return strings.Replace(address, "://", "://"+url.UserPassword(e.Username, e.Password).String()+"@", 1)
}

// Relay is a server on loopback. It is safe for concurrent use.
type Relay struct {
	cfg      Config
	journal  *Journal // may be nil
	endpoint Endpoint

	server *http.Server
	served chan error
	// base is the context of writes. It outlives the requests of OpenTofu and the context of
	// the run, and ends when Close stops waiting.
	base     context.Context
	giveUp   context.CancelFunc
	handlers sync.WaitGroup
	writes   sync.Mutex // held by the POST, LOCK or UNLOCK that is served
	// lockWasLost means that another run may have written since OpenTofu read the state. Until the
	// state proves to be unchanged, no write is safe, even under the lock. writes guards it.
	lockWasLost bool
	// shared means that held may belong to the run, and not to one command: see Hold. writes guards it.
	shared bool

	interrupted chan struct{} // closed by Interrupted

	mu            sync.Mutex // guards the fields below
	interruptedAt time.Time
	contacted     bool
	absent        bool          // the upstream has answered that there is no state
	held          *api.LockInfo // the lock of OpenTofu, or of Hold
	released      string        // the ID of the lock that was released last
	last          []byte        // the state as this run saw it last; nil if there was none
	lastMeta      api.Meta
	refused       []byte
	holder        *api.LockInfo // who held the lock when it was last refused
	err, conflict error         // the last error, and the last lock conflict after it
	stored        int           // how many states the upstream has confirmed
}

// New returns a Relay and opens its journal.
func New(cfg Config) (*Relay, error) {
	if cfg.Upstream == nil {
		return nil, errors.New("starting relay: no upstream")
	}
	cfg.setDefaults()
	r := &Relay{
		cfg: cfg, held: cfg.Held, shared: cfg.Held != nil, contacted: cfg.Contacted || cfg.Held != nil,
		interrupted: make(chan struct{}), served: make(chan error, 1),
	}
	if cfg.JournalDir != "" {
		var err error
		if r.journal, err = OpenJournal(cfg.JournalDir, cfg.RunID, cfg.Fault); err != nil {
			return nil, fmt.Errorf("starting relay: %w", err)
		}
	}
	if meta, err := api.ParseMeta(cfg.Seen); err == nil {
		r.saw(cfg.Seen, meta)
	}
	return r, nil
}

func (c *Config) setDefaults() {
	c.MaxWait = cmp.Or(c.MaxWait, 10*time.Minute)
	c.MaxWaitInterrupted = cmp.Or(c.MaxWaitInterrupted, 30*time.Second)
	c.FirstTries = cmp.Or(c.FirstTries, 3)
	c.FirstWait = cmp.Or(c.FirstWait, 15*time.Second)
	c.RetryWaitMin = cmp.Or(c.RetryWaitMin, 500*time.Millisecond)
	c.RetryWaitMax = cmp.Or(c.RetryWaitMax, 10*time.Second)
	c.MaxBytes = cmp.Or(c.MaxBytes, 512<<20)
}

// Start listens on 127.0.0.1 and serves until Close. The end of ctx does not stop it, because
// an interrupted OpenTofu still has to store its last state.
func (r *Relay) Start(ctx context.Context) (Endpoint, error) {
	var lc net.ListenConfig
	ln, err := lc.Listen(ctx, "tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(r.cfg.Port)))
	if err != nil {
		return Endpoint{}, fmt.Errorf("starting relay: %w", err)
	}
	port := ln.Addr().(*net.TCPAddr).Port
	r.endpoint = Endpoint{
		Address: fmt.Sprintf("https://127.0.0.1:%d%s", port, statePath), Port: port,
		Stateless: fmt.Sprintf("https://127.0.0.1:%d%s", port, statelessPath),
		Username:  cmp.Or(r.cfg.Username, rand.Text()), Password: cmp.Or(r.cfg.Password, rand.Text()),
	}
	cert, text, err := certificate(r.endpoint.Password)
	if err != nil {
		return Endpoint{}, errors.Join(fmt.Errorf("starting relay: creating its certificate: %w", err), ln.Close())
	}
	r.endpoint.Certificate = text
	r.base, r.giveUp = context.WithCancel(context.WithoutCancel(ctx))
	r.server = &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			r.handlers.Add(1)
			defer r.handlers.Done()
			r.serve(w, req)
		}),
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       5 * time.Minute,
		ErrorLog:          slog.NewLogLogger(slog.DiscardHandler, slog.LevelError), // every user can cause failed handshakes
		BaseContext:       func(net.Listener) context.Context { return r.base },
	}
	ln = tls.NewListener(ln, &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS13})
	go func() { r.served <- r.server.Serve(ln) }()
	return r.endpoint, nil
}

// Close stops listening and waits for the current requests until ctx ends. Then it cuts them
// off. States that OpenTofu has sent are in the journal in any case.
func (r *Relay) Close(ctx context.Context) error {
	if r.server == nil {
		return nil
	}
	err := r.server.Shutdown(ctx)
	if err != nil {
		err = fmt.Errorf("stopping relay: %w", err)
	}
	err = errors.Join(err, r.server.Close()) // first, because OpenTofu would take the answer to a write that was given up for a refusal
	r.giveUp()
	if served := <-r.served; !errors.Is(served, http.ErrServerClosed) {
		err = errors.Join(err, served)
	}
	r.handlers.Wait()
	r.server = nil
	return err
}

// Interrupted makes the relay wait only for a short time if the upstream is unavailable.
func (r *Relay) Interrupted() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.interruptedAt.IsZero() {
		r.interruptedAt = time.Now()
		close(r.interrupted)
	}
}

// LastState returns the state as this run saw it last: the last one that it read, or that the
// upstream has confirmed. ok is false if there was none.
func (r *Relay) LastState() (body []byte, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last, r.last != nil
}

// Refused returns the last state of OpenTofu if the upstream did not accept it, or nil.
func (r *Relay) Refused() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.refused
}

// LockHolder returns who held the lock when it was last refused. ok is false if the last lock
// succeeded, or if the upstream did not name the holder.
func (r *Relay) LockHolder() (info api.LockInfo, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.holder == nil {
		return api.LockInfo{}, false
	}
	return *r.holder, true
}

// Held returns the lock of Hold, or the one that OpenTofu holds or has left behind.
func (r *Relay) Held() (info api.LockInfo, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.held == nil {
		return api.LockInfo{}, false
	}
	return *r.held, true
}

// StoredCount returns how many states the upstream has confirmed.
func (r *Relay) StoredCount() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stored
}

// LastError returns the last error that OpenTofu got, or nil. A lock conflict does not count
// if the lock was taken later, and a missing state is not an error.
func (r *Relay) LastError() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conflict != nil {
		return r.conflict
	}
	return r.err
}

func (r *Relay) event(kind, op, format string, args ...any) {
	r.cfg.Events.Send(tfhosts.Event{Kind: kind, Op: op, Message: fmt.Sprintf(format, args...)})
}
