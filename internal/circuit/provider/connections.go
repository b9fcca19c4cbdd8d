package provider

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Connections has one connection for each login.
type Connections struct {
	cfg        RuntimeConfig
	configured *configured
	stage      *stage
	warnings   *warnings
	run        string // for steps.Config

	mu       sync.Mutex
	pools    map[string]*remote.Pool // by OpenSSH configuration
	hosts    map[string]*host        // by login
	guards   map[guardKey]*steps.Guard
	arrivals map[string]*arrival // by login.machine

	dials sync.WaitGroup       // of connectAhead
	stops []context.CancelFunc // cancel the connections that connectAhead is opening
}

// arrival is what the logins of a machine share while the apply may be creating it.
type arrival struct{ expected, met atomic.Bool }

// isNew reports whether nobody has logged in to a new machine yet. After that, a refusal is final.
func (a *arrival) isNew() bool { return a.expected.Load() && !a.met.Load() }

// expectNew makes the first login to a machine wait as for a new one.
func (c *Connections) expectNew(l login) {
	a := c.host(l).arrival
	c.mu.Lock()
	defer c.mu.Unlock()
	if a.expected.CompareAndSwap(false, true) {
		a.met.Store(false) // the refresh may have met the machine that had this address before
		// The plan may have tried too early.
		maps.DeleteFunc(c.hosts, func(_ string, one *host) bool { return one.arrival == a && one.failed != nil })
	}
}

// host is one login on one host.
type host struct {
	*steps.Host
	login login
	// failed is the error of the last dial in this walk.
	failed error
	// changing is set before a step changes the host, which may have been created just now.
	changing atomic.Bool
	*arrival
	// previewing is set while a plan reads new steps, whose host or login may not exist yet.
	previewing atomic.Bool
}

// Defaults of timeout. Reading a dead host must not delay the others for long.
const (
	dialTimeout   = 10 * time.Second
	changeTimeout = 3 * time.Minute
)

// dial connects to a host. Before a change it tries again while the host does not answer, because the host may
// still be starting. A new machine may also refuse the login for a while. retrying is called before the second attempt.
func (one *host) dial(ctx context.Context, pool *remote.Pool, target remote.Target, isPatient bool, retrying func(limit time.Duration, err error)) (*remote.Conn, error) {
	if one.previewing.Load() { // a long timeout is meant for the apply; the first option of a name counts
		seconds := math.Ceil(min(one.login.timeout(dialTimeout), dialTimeout).Seconds())
		target.Tentative, target.Options = true, append([]string{fmt.Sprint("ConnectTimeout=", seconds)}, target.Options...)
		return pool.Dial(ctx, target)
	}
	limit := one.login.timeout(changeTimeout)
	if one.isNew() { // RetryRefused would not reach its jump hosts, and would forbid the question for a sudo password
		target.Tentative = true
		pool.ForgetRefusals()
	}
	mayStart := func(err error) bool {
		if one.isNew() {
			return target.MayBeNew(err)
		}
		name, ok := errors.AsType[*net.DNSError](err)
		return isPatient && one.changing.Load() && errors.Is(err, remote.ErrUnreachable) && (!ok || !name.IsNotFound)
	}
	var conn *remote.Conn
	err := remote.Redial{While: mayStart, Until: time.Now().Add(limit), Notice: func(err error) { retrying(limit, err) }}.Do(ctx, func() (err error) {
		conn, err = pool.Dial(ctx, target)
		return err
	})
	if err == nil {
		one.met.Store(true)
	}
	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if errors.As(err, new(*remote.HostKeyError)) && one.isNew() && target.HostKey == "" {
		err = fmt.Errorf("%w. %s", err, pinHint)
	}
	if pool.Config().ConfigFile == "none" && (errors.Is(err, remote.ErrAuth) || errors.As(err, new(*net.DNSError))) {
		err = fmt.Errorf(`%w; if ssh logs in with your OpenSSH configuration, add ssh_config_file = "~/.ssh/config" to the ssh block`, err)
	}
	return conn, err
}

const pinHint = `If your graph creates this machine, add it to the output "machines" as NAME = { id = …, host = … }, ` +
	`and add "machines": "machines.json" to the setup: tf-hosts then pins the key of the first login`

// noteRetries prints one notice for each host that does not answer.
func (c *Connections) noteRetries(address string, limit time.Duration, err error) {
	if !c.warnings.isFirst(address + " retries") {
		return
	}
	what, why := "does not answer", err.Error()
	if remote.Denied(err) {
		what = "does not let us in yet"
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		why = errno.Error()
	} else if _, detail, ok := strings.Cut(why, remote.ErrUnreachable.Error()+": "); ok {
		why = detail
	}
	upTo := limit.String()
	if limit%time.Minute == 0 {
		upTo = english.Plural(int(limit/time.Minute), "minute", "")
	}
	tfhosts.Events(c.cfg.Events).Notice(fmt.Sprintf("%s %s (%s); retrying for up to %s. To go on without it, press Ctrl-C and add --skip-unreachable.", address, what, why, upTo))
}

// pool returns the pool for an OpenSSH configuration file. Without such a file, only known_hosts is read. The caller
// holds c.mu.
func (c *Connections) pool(file string) *remote.Pool {
	p, ok := c.pools[file]
	if !ok {
		config := "none"
		if file == sshDefaults {
			config = ""
		} else if file != "" {
			config = localPath(file, c.cfg.Home, c.cfg.Dir)
		}
		p = remote.NewPool(remote.Config{
			KnownHosts: c.cfg.KnownHosts, OnlyKnownHosts: true, ConfigFile: config, Home: c.cfg.Home, NodePool: c.cfg.NodePool,
			Events: c.cfg.Events, Person: c.cfg.Person, Logins: c.cfg.Logins, DialTimeout: dialTimeout,
		})
		c.pools[file] = p
	}
	return p
}

// host returns the host of a login. It does not connect yet.
func (c *Connections) host(l login) *host {
	c.mu.Lock()
	defer c.mu.Unlock()
	key := l.key()
	if known, ok := c.hosts[key]; ok {
		return known
	}
	c.arrivals[l.endpoint()] = cmp.Or(c.arrivals[l.endpoint()], &arrival{})
	made := &host{login: l, arrival: c.arrivals[l.endpoint()]}
	pool, target := c.reachLocked(l)
	cfg := steps.Config{
		Name: l.address(), Become: l.become(), Fault: c.cfg.Fault, Run: c.run, Origin: c.cfg.Origin, OriginRun: c.cfg.OriginRun,
		Dial: func(ctx context.Context) (*remote.Conn, error) {
			conn, err := made.dial(ctx, pool, target, !c.stage.givesUp(l), func(limit time.Duration, err error) { c.noteRetries(l.address(), limit, err) })
			if err == nil || ctx.Err() == nil {
				c.mu.Lock()
				made.failed = err // also after a restart, when it answers again
				c.mu.Unlock()
			}
			return conn, err
		},
	}
	c.guard(&cfg, l)
	made.Host = steps.NewHost(cfg)
	c.hosts[key] = made
	return made
}

// Reach returns how an apply connects to a host, given the ssh blocks of its steps in the JSON of a plan. It prefers a login
// that is or becomes root.
func (c *Connections) Reach(blocks []any) (*remote.Pool, remote.Target) {
	asRoot := slices.IndexFunc(blocks, func(ssh any) bool { return jsonLogin(ssh).actsAs() == "" })
	return c.reach(jsonLogin(blocks[max(asRoot, 0)]))
}

// reach returns how to connect with a login.
func (c *Connections) reach(l login) (*remote.Pool, remote.Target) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reachLocked(l)
}

func (c *Connections) reachLocked(l login) (*remote.Pool, remote.Target) {
	target := l.target(c.cfg.Home, c.cfg.Dir)
	target.Untrusted = l.fromState
	node, ok := c.configured.nodeAt(l)
	if !ok || l.values.Has("ssh_config_file") {
		target.HostKey = cmp.Or(target.HostKey, c.cfg.Machines[c.machineAt(l)].HostKey)
		return c.pool(l.values.Text("ssh_config_file")), target
	}
	if !l.values.Has("user") {
		target.User = node.Target.User
	}
	target.Absent = node.Target.Absent
	target.Node = node.Target.Node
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
func (c *Connections) machineAt(l login) string {
	for name, m := range c.cfg.Machines {
		if MachineAddress(m) == l.address() {
			return name
		}
	}
	return ""
}

// MachineAddress returns the address at which steps log in to a machine.
func MachineAddress(m tfhosts.Machine) string { return address(m.Host, int64(m.Port)) }

// mayBeSame reports whether a host that now has another port can be the same one. If one of the ports has no recorded
// key, it can.
func (c *Connections) mayBeSame(planned, stored login) bool {
	if planned.unknown {
		return false
	}
	old := planned.with(stored, "port", "host_key") // the rest of a login is never taken from the state
	now, errNow := c.lookUpKeys(context.Background(), planned)
	was, errWas := c.lookUpKeys(context.Background(), old)
	return errNow == nil && errWas == nil && (len(now) == 0 || len(was) == 0 || shareAny(now, was))
}

// Unreachable returns the addresses of the hosts that have not answered in this walk, sorted. A host that
// refused the login, or has another key, did answer.
func (c *Connections) Unreachable() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var all []string
	for _, one := range c.hosts {
		if errors.Is(one.failed, remote.ErrUnreachable) {
			all = append(all, one.login.address())
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// all returns the hosts that were used, in a fixed order.
func (c *Connections) all() (all []*host) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, key := range tfhosts.SortedNames(c.hosts) {
		all = append(all, c.hosts[key])
	}
	return all
}

// drop makes the next use of a login connect again.
func (c *Connections) drop(one *host) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.hosts, one.login.key())
}

// forgetFailures drops what was read, and lets the hosts that have failed be tried again.
func (c *Connections) forgetFailures() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, one := range c.hosts {
		if one.failed != nil {
			if !c.stage.maySkip(one.login) {
				delete(c.hosts, key) // it holds no connection
			}
			continue
		}
		one.DropCache()
	}
}

// connectAhead connects to a host that a refresh is going to read. If the host cannot be
// reached, the error is reported when it is read.
func (c *Connections) connectAhead(l login) {
	c.mu.Lock()
	ctx, stop := context.WithCancel(context.Background()) // the connection outlives the caller
	c.stops = append(c.stops, stop)
	c.mu.Unlock()
	c.dials.Go(func() {
		_ = c.host(l).Connect(ctx)
	})
}

func (c *Connections) close() error {
	c.mu.Lock()
	for _, stop := range c.stops {
		stop()
	}
	c.mu.Unlock()
	c.dials.Wait()
	c.mu.Lock()
	hosts, pools := c.hosts, c.pools
	c.hosts, c.pools = make(map[string]*host), make(map[string]*remote.Pool)
	c.mu.Unlock()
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
func (c *Connections) Trips() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := 0
	for _, one := range c.hosts {
		n += one.Trips()
	}
	return n
}

// isUnreachable reports whether a host could not be read because of its connection or login.
func isUnreachable(err error) bool {
	return isSilent(err) || remote.Refused(err) || errors.Is(err, remote.ErrTimeout)
}

// isSilent reports whether a host did not answer, or stopped answering.
func isSilent(err error) bool {
	return errors.Is(err, remote.ErrUnreachable) && !errors.Is(err, remote.ErrDropped) || errors.Is(err, remote.ErrLost)
}

// withMachineOf returns p with the host key and the machine ID that the host of a step has shown, if it was contacted.
func (c *Connections) withMachineOf(step object, p private) private {
	if l, err := readLogin(step); step != nil && err == nil {
		p.hostKey = cmp.Or(c.host(l).HostKey(), p.hostKey)
		p.machineID = cmp.Or(c.host(l).MachineID(), p.machineID)
	}
	return p
}

// recordedKeys returns the fingerprints that are pinned or known for a login. An invalid login has none, and fails when it
// is used.
func (c *Connections) recordedKeys(ctx context.Context, l login) []string {
	keys, _ := c.lookUpKeys(ctx, l)
	return keys
}

// lookUpKeys is recordedKeys for callers that conclude something from a login without keys.
func (c *Connections) lookUpKeys(ctx context.Context, l login) ([]string, error) {
	pool, target := c.reach(l)
	return pool.RecordedKeys(ctx, target)
}
