package remote

import (
	"cmp"
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Config configures a Pool. The zero value works.
type Config struct {
	// KnownHosts is the file in which the pool remembers the keys of hosts that no other
	// known_hosts file contains. If it is empty, only this pool remembers them.
	KnownHosts string
	// OnlyKnownHosts refuses hosts whose key is unknown, as StrictHostKeyChecking=yes does, and jump hosts too. Only
	// Target.NewMachine is accepted.
	OnlyKnownHosts bool
	// HostKeyFlag is the flag for the key of an unknown host, for errors. Without one, they name the setting host_key.
	HostKeyFlag string
	// PasswordFlag is the same for the file with sudo's password, in place of become_password_file.
	PasswordFlag string
	// ConfigFile is the OpenSSH configuration, as for "ssh -F". If it is empty, the files of
	// the user and of the system are used; "none" uses no file.
	ConfigFile string
	// Home replaces the home directory for "~" and the default files.
	Home string
	// Events gets warnings and notices, from several goroutines at once. It may be nil.
	Events tfhosts.Events
	// Person is asked for sudo's password and for the passphrases of keys. By default, nobody is.
	Person *Person
	// Logins limits the simultaneous logins. By default, the pool has a limit of its own.
	Logins *Logins
	// Nodes gives a jump host that is a node the address, login and pinned key of that node. It may be nil.
	Nodes Nodes
	// NodePool is the pool that has Nodes and their OpenSSH configuration, if that is not this pool.
	NodePool *Pool

	// DialTimeout limits the TCP connection (default 15 s), unless ConnectTimeout is
	// configured. HandshakeTimeout limits the key exchange and the login (default 30 s), and
	// CommandTimeout a command without a limit of its own (default 60 s).
	DialTimeout, HandshakeTimeout, CommandTimeout time.Duration
	// DeadAfter is how long a connection may receive nothing before it counts as lost
	// (default 45 s). A slow answer does not end a connection, because it may wait behind an
	// upload.
	DeadAfter time.Duration
	// KeepAlive is the time between probes of a silent host (default 15 s, and at most a
	// third of DeadAfter).
	KeepAlive time.Duration
	// DialInterval is the shortest time between two connections to one address (default
	// 1 s). OpenSSH locks out clients that connect too often (PerSourcePenalties).
	DialInterval time.Duration
	// MaxSessions limits the commands that run at a time on one connection (default 10, like
	// sshd). Further commands wait.
	MaxSessions int
}

// DialTimeout is the default of Config.DialTimeout.
const DialTimeout = 15 * time.Second

func (c Config) withDefaults() Config {
	c.Person = cmp.Or(c.Person, NewPerson(nil))
	c.Logins = cmp.Or(c.Logins, NewLogins())
	c.DialTimeout = cmp.Or(c.DialTimeout, DialTimeout)
	c.HandshakeTimeout = cmp.Or(c.HandshakeTimeout, 30*time.Second)
	c.CommandTimeout = cmp.Or(c.CommandTimeout, 60*time.Second)
	c.DeadAfter = cmp.Or(c.DeadAfter, 45*time.Second)
	c.KeepAlive = cmp.Or(c.KeepAlive, 15*time.Second)
	c.DialInterval = cmp.Or(c.DialInterval, time.Second)
	c.MaxSessions = cmp.Or(c.MaxSessions, 10)
	return c
}

// Pool makes connections. It spaces out the connections to each address, shares the
// connection of a jump host between the hosts behind it, and remembers refused logins. It is
// safe for concurrent use.
type Pool struct {
	cfg    Config
	ctx    context.Context // of shared work; ended by Close
	cancel context.CancelFunc
	keys   *rememberedKeys
	wg     sync.WaitGroup

	warnOnce sync.Once

	mu        sync.Mutex
	closed    bool
	nextDial  map[string]time.Time
	jumpHosts map[string]*shared[*Conn]
	nodes     map[string]*shared[map[string]Node] // by need
	refused   map[string]error
	conns     map[*Conn]struct{}
	answers   map[string]*shared[map[string][]string] // of "ssh -G", by arguments
}

// NewPool returns a Pool. It opens nothing.
func NewPool(cfg Config) *Pool {
	cfg = cfg.withDefaults()
	ctx, cancel := context.WithCancel(context.Background())
	return &Pool{
		cfg: cfg, ctx: ctx, cancel: cancel,
		keys:      &rememberedKeys{path: cfg.KnownHosts},
		nextDial:  make(map[string]time.Time),
		jumpHosts: make(map[string]*shared[*Conn]),
		nodes:     make(map[string]*shared[map[string]Node]),
		refused:   make(map[string]error),
		conns:     make(map[*Conn]struct{}),
		answers:   make(map[string]*shared[map[string][]string]),
	}
}

// Config returns the configuration of the pool.
func (p *Pool) Config() Config { return p.cfg }

// Close closes all connections, those to jump hosts last, and waits for the work on them.
func (p *Pool) Close() error {
	p.mu.Lock()
	p.closed = true
	var direct, jumps []*Conn
	for c := range p.conns {
		if c.jump {
			jumps = append(jumps, c)
		} else {
			direct = append(direct, c)
		}
	}
	p.mu.Unlock()
	p.cancel()
	for _, c := range slices.Concat(direct, jumps) {
		_ = c.Close() // the user of the connection has had its errors
	}
	p.wg.Wait()
	return nil
}

// ForgetRefusals lets the pool try the logins again that hosts have refused so far.
func (p *Pool) ForgetRefusals() {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.refused)
}

// waitForTurn waits until the address may be dialled again.
func (p *Pool) waitForTurn(ctx context.Context, address string) error {
	p.mu.Lock()
	now := time.Now()
	turn := p.nextDial[address]
	if turn.Before(now) {
		turn = now
	}
	p.nextDial[address] = turn.Add(p.cfg.DialInterval)
	p.mu.Unlock()
	return tfhosts.Sleep(ctx, turn.Sub(now))
}

func (p *Pool) emit(kind, node, op, message string) {
	p.cfg.Events.Send(tfhosts.Event{Time: time.Now(), Kind: kind, Node: node, Op: op, Message: message})
}

// shared is the result of work that several callers wait for.
type shared[T any] struct {
	done  chan struct{}
	held  chan struct{} // closed if the work waits for the user
	value T
	err   error
}

// startShared starts such work; p.mu is held. The work belongs to the pool, so that one
// caller can give up without failing the others.
func startShared[T any](p *Pool, do func(context.Context) (T, error)) *shared[T] {
	s := &shared[T]{done: make(chan struct{}), held: make(chan struct{})}
	if p.closed {
		s.err = net.ErrClosed
		close(s.done)
		return s
	}
	held := sync.OnceFunc(func() { close(s.held) })
	p.wg.Go(func() {
		s.value, s.err = do(context.WithValue(p.ctx, holdKey{}, func() func() { held(); return func() {} }))
		close(s.done)
	})
	return s
}

func (s *shared[T]) wait(ctx context.Context) (T, error) {
	select {
	case <-s.held:
		defer hold(ctx)()
	case <-s.done:
	case <-ctx.Done():
	}
	select {
	case <-s.done:
		return s.value, s.err
	case <-ctx.Done():
		var none T
		return none, context.Cause(ctx)
	}
}
