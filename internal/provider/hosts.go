package provider

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// HostsConfig configures the connections to hosts. The zero value works.
type HostsConfig struct {
	// KnownHosts is the file for the keys of unknown hosts. Default known_hosts in the user's state directory of
	// tf-hosts.
	KnownHosts string
	// Events receives messages. It can be nil.
	Events func(tfhosts.Event)
	// Person is asked for passwords. It can be nil.
	Person *remote.Person
	// Getenv reads the variables of the HMAC key. Default os.Getenv.
	Getenv func(string) string
	// Home is what ~ stands for. Default the user's home directory.
	Home string
	// Dir is the directory where relative paths in ssh blocks start. Default the working directory.
	Dir string
	// Node returns the node of the setup with this address, if there is one. What the ssh block of a step does not set
	// is taken from that node. Nil means that there are no nodes.
	Node func(host string, port int64, jumps []string) (Node, bool)
	// Nodes are those of the setup. A removal can try their users and keys on a host that has left the configuration.
	Nodes []tfhosts.Node
	// Machines are those of the setup. A step without a host_key uses the one of the machine at its address.
	Machines map[string]tfhosts.Machine
	// Origin is that of steps.Config.
	Origin tfhosts.Origin
	// Fault is that of steps.Config, for tests.
	Fault func(op string) error
}

// Node describes how to connect to a node of the setup. Its owner closes the pool.
type Node struct {
	Target remote.Target
	Pool   *remote.Pool
}

// Hosts are the hosts of a run: one connection for each login. configured has what the
// configuration contains about them, and stored what the states contain. It is safe for concurrent
// use.
type Hosts struct {
	cfg            HostsConfig
	configured     configured
	stored         stored
	handlers       handlers
	settled        settled
	removals       removals
	moves          moves
	run            string   // for steps.Config
	written        sync.Map // by address and path: the SHA-256 that this walk plans for a file, or ""
	units          serialUnits
	order          serialOrder
	keys           hmacKeys
	stage          stage
	warned         sync.Map     // what was printed in this walk
	imports        sync.Map     // the revisions of instances that this process has imported, until they are read
	left, unproven atomic.Int64 // see LeftOnHosts

	checks func(address, machine, node string) bool // see OnlyCheck

	mu         sync.Mutex
	pools      map[string]*remote.Pool // by OpenSSH configuration
	hosts      map[string]*host        // by login
	tofuDir    string                  // see SetTofuDir
	unrecorded map[string]instance     // see Adopt
	guards     map[guardKey]*steps.Guard
	warnings   diagnostics // see keepWarning

	dials sync.WaitGroup       // of connectAhead
	slots chan struct{}        // of connectAhead
	stops []context.CancelFunc // cancel the connections that connectAhead is opening
}

// host is one login on one host.
type host struct {
	*steps.Host
	login login
	// failed is the error of the last dial in this walk.
	failed error
	// changing is set before a step changes the host, which may have been created just now.
	changing atomic.Bool
	// previewing is set while a plan reads new steps, whose host or login may not exist yet.
	previewing atomic.Bool
}

// NewHosts returns Hosts. It does not connect yet.
func NewHosts(cfg HostsConfig) *Hosts {
	if cfg.Home == "" {
		cfg.Home, _ = os.UserHomeDir() // "" if it is not known
	}
	if cfg.Getenv == nil {
		cfg.Getenv = os.Getenv
	}
	if cfg.KnownHosts == "" {
		base := cfg.Getenv("XDG_STATE_HOME")
		if !filepath.IsAbs(base) {
			base = filepath.Join(cfg.Home, ".local/state")
		}
		cfg.KnownHosts = filepath.Join(base, "tf-hosts", "known_hosts")
	}
	h := &Hosts{cfg: cfg, run: newRevision(), slots: make(chan struct{}, hostsAtOnce), pools: make(map[string]*remote.Pool), hosts: make(map[string]*host)}
	h.guards, h.unrecorded = make(map[guardKey]*steps.Guard), make(map[string]instance)
	h.configured = configured{
		scopes: make(map[string][]string),
		node:   cfg.Node, logins: make(map[string][]login), checks: make(map[string]bool), declared: make(map[string]steps.Values), secrets: make(map[string]bool),
	}
	h.stored = stored{
		steps: make(map[string][]storedStep), ahead: make(map[string]login), data: make(map[string]steps.Values), fetches: make(map[string]*fetch),
	}
	h.keys = hmacKeys{getenv: cfg.Getenv, home: cfg.Home, events: cfg.Events}
	return h
}

// Defaults of timeout. Reading a dead host must not delay the others for long.
const (
	dialTimeout   = 10 * time.Second
	changeTimeout = 3 * time.Minute
)

// dial connects to a host. Before a change it tries again while the host does not answer, because the host may
// still be starting. Other errors would not go away. retrying is called before the second attempt.
func (one *host) dial(ctx context.Context, pool *remote.Pool, target remote.Target, isPatient bool, retrying func(limit time.Duration, err error)) (*remote.Conn, error) {
	if one.previewing.Load() { // a long timeout is meant for the apply; the first option of a name counts
		seconds := math.Ceil(min(one.login.timeout(dialTimeout), dialTimeout).Seconds())
		target.Tentative, target.Options = true, append([]string{fmt.Sprint("ConnectTimeout=", seconds)}, target.Options...)
		return pool.Dial(ctx, target)
	}
	limit := one.login.timeout(changeTimeout)
	mayStart := func(err error) bool {
		name, ok := errors.AsType[*net.DNSError](err)
		return isPatient && one.changing.Load() && errors.Is(err, remote.ErrUnreachable) && (!ok || !name.IsNotFound)
	}
	var conn *remote.Conn
	err := remote.Redial{While: mayStart, Until: time.Now().Add(limit), Notice: func(err error) { retrying(limit, err) }}.Do(ctx, func() (err error) {
		conn, err = pool.Dial(ctx, target)
		return err
	})
	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return conn, err
}

// noteRetries prints one notice for each host that does not answer.
func (h *Hosts) noteRetries(address string, limit time.Duration, err error) {
	if !h.firstWarning(address + " retries") {
		return
	}
	why := err.Error()
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		why = errno.Error()
	} else if _, detail, ok := strings.Cut(why, remote.ErrUnreachable.Error()+": "); ok {
		why = detail
	}
	upTo := limit.String()
	if limit%time.Minute == 0 {
		upTo = english.Plural(int(limit/time.Minute), "minute", "")
	}
	tfhosts.Events(h.cfg.Events).Notice(fmt.Sprintf("%s does not answer (%s); retrying for up to %s. Press Ctrl-C to stop.", address, why, upTo))
}

// pool returns the pool for an OpenSSH configuration file. Without such a file, only known_hosts is read. The caller
// holds h.mu.
func (h *Hosts) pool(file string) *remote.Pool {
	p, ok := h.pools[file]
	if !ok {
		config := "none"
		if file == sshDefaults {
			config = ""
		} else if file != "" {
			config = localPath(file, h.cfg.Home, h.cfg.Dir)
		}
		p = remote.NewPool(remote.Config{
			KnownHosts: h.cfg.KnownHosts, OnlyKnownHosts: true, ConfigFile: config, Home: h.cfg.Home,
			Events: h.cfg.Events, Person: h.cfg.Person, DialTimeout: dialTimeout,
		})
		h.pools[file] = p
	}
	return p
}

// host returns the host of a login. It does not connect yet.
func (h *Hosts) host(l login) *host {
	h.mu.Lock()
	defer h.mu.Unlock()
	key := l.key()
	if known, ok := h.hosts[key]; ok {
		return known
	}
	made := &host{login: l}
	pool, target := h.reach(l)
	cfg := steps.Config{
		Name: l.address(), Become: l.become(), Fault: h.cfg.Fault, Run: h.run, Origin: h.cfg.Origin,
		Dial: func(ctx context.Context) (*remote.Conn, error) {
			if err := os.MkdirAll(filepath.Dir(h.cfg.KnownHosts), 0o700); err != nil {
				return nil, fmt.Errorf("creating the directory of the known hosts: %w", err)
			}
			conn, err := made.dial(ctx, pool, target, !h.stage.givesUp(l), func(limit time.Duration, err error) { h.noteRetries(l.address(), limit, err) })
			if err == nil || ctx.Err() == nil {
				h.mu.Lock()
				made.failed = err // also after a restart, when it answers again
				h.mu.Unlock()
			}
			return conn, err
		},
	}
	h.guard(&cfg, l)
	made.Host = steps.NewHost(cfg)
	h.hosts[key] = made
	return made
}

// Reach returns how an apply connects to a host, given the ssh blocks of its steps in the JSON of a plan. It prefers a login
// that is or becomes root.
func (h *Hosts) Reach(blocks []any) (*remote.Pool, remote.Target) {
	asRoot := slices.IndexFunc(blocks, func(ssh any) bool { return jsonLogin(ssh).actsAs() == "" })
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.reach(jsonLogin(blocks[max(asRoot, 0)]))
}

// reach returns how to connect with a login. The caller holds h.mu.
func (h *Hosts) reach(l login) (*remote.Pool, remote.Target) {
	target := l.target(h.cfg.Home, h.cfg.Dir)
	target.Untrusted = l.fromState
	if h.cfg.Node == nil || l.values.Has("ssh_config_file") {
		return h.pool(l.values.Text("ssh_config_file")), target
	}
	node, ok := h.cfg.Node(l.values.Text("host"), l.port(), l.values.List("jump_hosts"))
	if !ok {
		target.HostKey = cmp.Or(target.HostKey, h.cfg.Machines[h.machineAt(l)].HostKey)
		return h.pool(""), target
	}
	if !l.values.Has("user") {
		target.User = node.Target.User
	}
	target.Absent = node.Target.Absent
	target.KeyFile = cmp.Or(target.KeyFile, node.Target.KeyFile)
	target.HostKey = cmp.Or(target.HostKey, node.Target.HostKey)
	if len(target.Become.Argv) == 0 {
		target.Become.Argv = node.Target.Become.Argv
	}
	target.Become.PasswordFile = cmp.Or(target.Become.PasswordFile, node.Target.Become.PasswordFile)
	target.Options = append(target.Options, node.Target.Options...) // the first option of a name counts
	return node.Pool, target
}

// machineAt returns the name of the machine at the address of a login, or "".
func (h *Hosts) machineAt(l login) string {
	for name, m := range h.cfg.Machines {
		if MachineAddress(m) == l.address() {
			return name
		}
	}
	return ""
}

// MachineAddress returns the result of Address for the steps on a machine.
func MachineAddress(m tfhosts.Machine) string { return address(m.Host, int64(m.Port)) }

// mayBeSame reports whether a host that now has another port can be the same one. If one of the ports has no recorded
// key, it can.
func (h *Hosts) mayBeSame(planned, stored login) bool {
	if planned.unknown {
		return false
	}
	old := planned.with(stored, "port", "host_key") // the rest of a login is never taken from the state
	now, errNow := h.lookUpKeys(context.Background(), planned)
	was, errWas := h.lookUpKeys(context.Background(), old)
	return errNow == nil && errWas == nil && (len(now) == 0 || len(was) == 0 || shareAny(now, was))
}

// SetTofuDir sets the working directory of the OpenTofu process that is served next, where the relative paths of local
// files start. The default is the working directory of this process.
func (h *Hosts) SetTofuDir(dir string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.tofuDir = dir
}

// inTofuDir returns the path of a local file as this process can open it.
func (h *Hosts) inTofuDir(path string) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	if path == "" || h.tofuDir == "" || filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(h.tofuDir, path)
}

// Connect connects to a host by the ssh block of a plan or a state in JSON, and
// returns its address.
func (h *Hosts) Connect(ctx context.Context, ssh any) (address string, err error) {
	l := jsonLogin(ssh)
	return l.address(), h.forRemoval(ctx, l, func(one *host) error { return one.CheckLogin(ctx) })
}

// Unreachable returns the addresses of the hosts that have not answered in this walk, sorted. A host that
// refused the login, or has another key, did answer.
func (h *Hosts) Unreachable() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	var all []string
	for _, one := range h.hosts {
		if errors.Is(one.failed, remote.ErrUnreachable) {
			all = append(all, one.login.address())
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// beginWalk drops what was read, and which hosts did not answer, because OpenTofu walks through the configuration again.
// Connections stay open.
func (h *Hosts) beginWalk() {
	h.warned.Clear()
	if !h.stage.get().Continues { // only a refresh shows what the failed apply has written
		h.written.Clear()
	}
	h.moves.found.Clear()
	h.moves.same.Clear()
	h.handlers.beginWalk()
	h.units.beginWalk()
	h.stored.beginWalk()
	h.mu.Lock()
	defer h.mu.Unlock()
	for key, one := range h.hosts {
		if one.failed != nil {
			if !h.maySkip(one.login) {
				delete(h.hosts, key) // it holds no connection
			}
			continue
		}
		one.DropCache()
	}
}

// connectAhead connects to a host that a refresh is going to read. If the host cannot be
// reached, the error is reported when it is read.
func (h *Hosts) connectAhead(l login) {
	h.mu.Lock()
	ctx, stop := context.WithCancel(context.Background()) // the connection outlives the caller
	h.stops = append(h.stops, stop)
	h.mu.Unlock()
	h.dials.Go(func() {
		h.slots <- struct{}{}
		defer func() { <-h.slots }()
		_ = h.host(l).Connect(ctx)
	})
}

// Close closes all connections.
func (h *Hosts) Close() error {
	h.mu.Lock()
	for _, stop := range h.stops {
		stop()
	}
	h.mu.Unlock()
	h.dials.Wait()
	h.mu.Lock()
	hosts, pools := h.hosts, h.pools
	h.hosts, h.pools = make(map[string]*host), make(map[string]*remote.Pool)
	h.mu.Unlock()
	var errs []error
	for _, one := range hosts {
		errs = append(errs, one.Close())
	}
	for _, p := range pools {
		errs = append(errs, p.Close())
	}
	return errors.Join(errs...)
}

// Trips returns how many scripts have run on all hosts. Each is a round trip.
func (h *Hosts) Trips() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := 0
	for _, one := range h.hosts {
		n += one.Trips()
	}
	return n
}

// firstWarning returns true once in each walk for a host.
func (h *Hosts) firstWarning(address string) bool {
	_, warned := h.warned.LoadOrStore(address, true)
	return !warned
}

// nameLogin records a login that the configuration has. If the state has steps with exactly
// this login, it connects to their host at once, while tofu still checks the configuration.
func (h *Hosts) nameLogin(l login) {
	if l.unknown || l.values.Text("host") == "" {
		return
	}
	h.configured.addLogin(l)
	if expected, ahead := h.stored.takeAhead(l.key()); ahead {
		h.connectAhead(expected)
	}
}

// read returns what is on the host of a stored step. The first read of a walk reads all steps that the state has on
// this host, in one round trip.
func (h *Hosts) read(ctx context.Context, stored login, s *steps.Step) (reading steps.Reading, err error) {
	err = h.withLogin(ctx, stored, func(one *host) error {
		permitted, err := h.configured.permit(one.login, s)
		if err != nil {
			reading = steps.Reading{Err: err}
			return one.Connect(ctx)
		}
		h.fetch(ctx, stored.key(), one)
		reading, err = one.Read(ctx, permitted)
		return err
	})
	return reading, err
}

// fetch reads all steps that the state has with this login, and the facts of the host, if nobody has done so in
// this walk.
func (h *Hosts) fetch(ctx context.Context, storedLogin string, one *host) {
	f := h.stored.fetch(storedLogin, one.login.key())
	if len(f.steps)+len(f.facts) < 2 {
		return
	}
	f.once.Do(func() {
		all := slices.Clip(f.facts)
		for _, s := range f.steps {
			if permitted, err := h.configured.permit(one.login, s.step); err == nil {
				all = append(all, permitted)
			} else {
				f.refused = append(f.refused, s)
			}
		}
		// If this fails, each step is read on its own, and has its own error.
		_ = one.Prefetch(ctx, all)
		f.done.Store(true)
	})
}

// isUnreachable reports whether a host could not be read because of its connection or login.
func isUnreachable(err error) bool {
	return isSilent(err) || remote.Refused(err) || errors.Is(err, remote.ErrTimeout)
}

// isSilent reports whether a host did not answer, or stopped answering.
func isSilent(err error) bool {
	return errors.Is(err, remote.ErrUnreachable) && !errors.Is(err, remote.ErrDropped) || errors.Is(err, remote.ErrLost)
}
