package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// waitLimit is how long to wait for a backend that may have the state, or that a bootstrap has
// deployed.
const waitLimit = 10 * time.Minute

// finder looks for the backend of a setup.
type finder struct {
	setup *tfhosts.Setup
	// localStore is the directory with the state if the setup has no state server.
	localStore string
	// readOnly is set if localStore must not be created.
	readOnly bool
	// forward opens an SSH connection to a node, through which its state server is reached.
	forward func(ctx context.Context, name string) (Forward, error)
	// limit is how long wait waits.
	limit  time.Duration
	events tfhosts.Events
	fault  durable.Fault

	// tried are the places at which find looked last.
	tried []Tried
	// warned is set after the warning about an unencrypted connection.
	warned bool
}

// server is a state server, a bucket or a database that answered.
type server struct {
	client relay.Upstream
	served Served
	// body is the state on the server, nil if there is none.
	body []byte
	// gone is set if the server reports that it lost the state.
	gone  bool
	close func() error
}

// Close ends the connection, if there is one.
func (b *server) Close() error {
	if b == nil {
		return nil
	}
	return b.close()
}

// state returns the state on the server; nil if there is no state or no server.
func (b *server) state() []byte {
	if b == nil {
		return nil
	}
	return b.body
}

// once returns a client that does not retry. With force, it asks the server to accept any state. The clients of
// stores never retry, and a store accepts any state.
func (b *server) once(force bool) relay.Upstream {
	c, ok := b.client.(*client.Client)
	switch {
	case !ok:
		return b.client
	case force:
		return c.Once().Forced()
	}
	return c.Once()
}

// Tried is a place where tf-hosts looked for the backend.
type Tried struct {
	Served
	// Err is why it does not serve the state; nil for the place that does.
	Err error
}

// find asks each place in turn for the backend. before is where the backend answered an earlier run, or nil.
// If no server answers, the error is an api.ErrUnreachable. If a server answers that is not a state
// server, or that refuses the credentials, it is another error: a bootstrap must never start beside a
// server that may hold the state.
func (f *finder) find(ctx context.Context, before *Served) (*server, error) {
	if err := f.fault.At("backend.reach"); err != nil {
		return nil, err
	}
	places, err := f.places(before)
	if err != nil {
		return nil, err
	}
	f.tried = nil
	var unreachable []error
	if f.awaitsMachine() {
		unreachable = []error{fmt.Errorf("%w: node %q: %w", api.ErrUnreachable, f.setup.Self.Node, tfhosts.ErrNoMachine)}
	}
	for _, p := range places {
		b, err := f.try(ctx, p)
		f.tried = append(f.tried, Tried{Served: p.Served, Err: err})
		switch {
		case err == nil:
			return b, nil
		case errors.Is(err, client.ErrPlainHTTP) && len(unreachable) > 0: // a node serves the state, and the first error explains why it does not answer
		case errors.Is(err, api.ErrUnreachable):
			unreachable = append(unreachable, err)
		case errors.Is(err, api.ErrNoState) && f.isPlaceholder(p):
			f.events.Notice(fmt.Sprintf("the server at %s is not a state server; continuing without it", p.Address))
			unreachable = append(unreachable, fmt.Errorf("%w: %w", api.ErrUnreachable, err))
		default:
			return nil, err
		}
	}
	return nil, cmp.Or(errors.Join(unreachable...), api.ErrUnreachable)
}

// isDown reports whether an error means that the state server does not run, or not yet. A proxy answers 502 or 503 for it then.
func isDown(err error) bool {
	return errors.Is(err, api.ErrUnreachable) || errors.Is(err, api.ErrUnavailable)
}

// isNotServing reports whether an error of find is about the server, so that a deploy of its node may fix it. Errors of the setup and
// interrupts are not: they have an exit code already.
func isNotServing(err error) bool {
	if errors.As(err, new(*tfhosts.ExitError)) {
		return false
	}
	return isDown(err) || errors.Is(err, api.ErrTLS) || errors.Is(err, api.ErrNoState) || errors.As(err, new(*client.StatusError))
}

// patience returns how long to wait for a server after an error of find. A proxy that is starting may show a default page or a
// provisional certificate. A wrong setting looks the same, so such answers get only a tenth of the limit. A refused login is not
// repeated, because that can block the account.
func patience(err error, limit time.Duration) time.Duration {
	switch {
	case !isNotServing(err):
		return 0
	case isDown(err):
		return limit
	case errors.Is(err, api.ErrUnauthorized), errors.Is(err, api.ErrForbidden):
		return 0
	}
	return limit / 10
}

// continuesWithout reports whether an error of find counts as "no server answers", instead of ending the run. Any answer may come from a
// server that has a state, so a new bootstrap must not start. But one that has the state must be able to repair the server's node.
func (l *location) continuesWithout(err error, sit situation) bool {
	hasState := l.Bootstrap && sit.local != nil
	switch {
	case hasState && l.records.Mode == ModeBootstrapping && l.records.Sent == nil && isNotServing(err):
		return true
	case hasState && isDown(err):
		return true
	}
	return errors.Is(err, api.ErrUnreachable) && !errors.Is(err, api.ErrUnauthorized)
}

// wait looks for the backend until it answers, or the patience for its error is over.
func (f *finder) wait(ctx context.Context, before *Served) (*server, error) {
	start := time.Now()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	reported := -time.Minute
	var downFor time.Duration // a slow start does not use up the patience for the answers after it
	for {
		b, err := f.find(ctx, before)
		if err == nil {
			return b, nil
		}
		waited := time.Since(start)
		limit := min(f.limit, downFor+patience(err, f.limit))
		if waited >= limit {
			return nil, err
		}
		if isDown(err) {
			downFor = waited
		}
		if waited-reported >= 5*time.Second {
			reported = waited
			text := fmt.Sprintf("for the backend to answer (%s of %s)", waited.Round(time.Second), limit.Round(time.Second))
			if !errors.Is(err, api.ErrUnreachable) {
				text += ": " + err.Error()
			}
			f.events.Phase("wait", text)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil, interrupted("waiting for the backend")
		}
	}
}

// place is an address where the backend may be, and the way to connect to it.
type place struct {
	Served
	// guess is set if the setup does not name this place. The server there then gets no
	// credentials.
	guess bool
}

// places returns the places where the backend may be, in the order in which find tries them. If a
// node of the setup serves the state, its SSH connection comes first: any user of this machine can
// listen on its loopback, and anybody on the network path can answer plain HTTP. Only a pinned
// address on loopback is used directly.
//
// If the backend answered at one of these places before, only that one is used: another one would
// have another state, or none.
func (f *finder) places(before *Served) ([]place, error) {
	b := f.setup.Backend
	self := f.setup.Self
	if self == nil {
		return []place{{Served: Served{Address: b.Address}}}, nil
	}
	var all []place
	if b.Pinned {
		all = []place{{Served: Served{b.Address, self.Node}}, {Served: Served{Address: b.Address}}}
	} else {
		derived, err := derivedAddress(self, f.setup.Nodes[self.Node].Host)
		if err != nil {
			return nil, err
		}
		all = []place{{Served: Served{derived, self.Node}}}
		for _, address := range slices.Compact([]string{b.Address, derived}) {
			if u, err := url.Parse(address); err == nil && !client.IsLoopback(u.Hostname()) {
				all = append(all, place{Served: Served{Address: address}})
			}
		}
	}
	if f.awaitsMachine() { // the node has no address yet
		all = slices.DeleteFunc(all, func(p place) bool { return p.Through != "" || p.Address != b.Address })
	}
	if before != nil {
		again := slices.DeleteFunc(slices.Clone(all), func(p place) bool { return p.Address != before.Address })
		if len(again) > 0 {
			return again, nil
		}
	}
	return all, nil
}

// awaitsMachine reports whether the machine of the state server does not exist yet.
func (f *finder) awaitsMachine() bool {
	return f.setup.Self != nil && f.setup.Nodes[f.setup.Self.Node].AwaitsMachine
}

// derivedAddress returns the address of a backend that the graph itself deploys.
func derivedAddress(self *tfhosts.SelfBackend, host string) (string, error) {
	address := self.Address(host)
	if _, err := url.Parse(address); err != nil {
		return "", fmt.Errorf("deriving the address of the backend from node %q: %w", self.Node, err)
	}
	return address, nil
}

// isPlaceholder reports whether the address of a place may have been set for its path only, because
// the self_backend node serves the state.
func (f *finder) isPlaceholder(p place) bool {
	b := f.setup.Backend
	return f.setup.Self != nil && !b.Pinned && p.Through == "" && p.Address == b.Address
}

// try asks the server at one place for the state.
func (f *finder) try(ctx context.Context, p place) (*server, error) {
	if tfhosts.IsStore(p.Address) {
		return tryStore(ctx, p.Address, f.setup.Backend.AllowPlainHTTP)
	}
	b := &server{served: p.Served, close: func() error { return nil }}
	if f.setup.IsLocal() && f.readOnly {
		if _, err := os.Stat(f.localStore); errors.Is(err, fs.ErrNotExist) {
			return b, nil
		}
	}
	cfg, disconnect, err := f.connect(ctx, p)
	if err != nil {
		return nil, err
	}
	c, err := client.New(cfg)
	if err != nil {
		return nil, errors.Join(tfhosts.WithExit(tfhosts.ExitUsage, "correct http_backend in the setup file", err), disconnect())
	}
	b.client = c
	b.close = func() error { c.Close(); return disconnect() }
	b.body, err = f.ask(ctx, c)
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, errors.Join(interrupted("asking the backend for the state"), b.Close())
	case errors.Is(err, api.ErrGone):
		// the state server of tf-hosts then accepts a new state only with the header that Forced sets
		b.gone = true
		b.client = c.Forced()
		return b, nil
	case err != nil:
		if p.Through != "" && strings.Contains(err.Error(), "onnection refused") {
			err = &stoppedError{p.Through, err}
		}
		return nil, errors.Join(err, b.Close())
	}
	return b, nil
}

// ask returns the state on a server, or nil if there is none. If any web server could give that answer,
// it also tries the lock.
func (f *finder) ask(ctx context.Context, c *client.Client) ([]byte, error) {
	if f.setup.IsLocal() {
		body, err := c.Get(ctx)
		if errors.Is(err, api.ErrNotFound) {
			return nil, nil
		}
		return body, err
	}
	return c.Probe(ctx)
}

// connect returns the client settings for a place. disconnect closes the connection that they use.
func (f *finder) connect(ctx context.Context, p place) (cfg client.Config, disconnect func() error, err error) {
	if f.setup.IsLocal() {
		return openLocalStore(f.localStore, f.events, f.fault)
	}
	cfg = client.FromBackend(f.setup.Backend).At(p.Address)
	if p.guess {
		cfg.Username = ""
		cfg.Password = ""
		cfg.Headers = nil
	}
	if p.Through == "" {
		err = f.checkExposure(&cfg)
		return cfg, func() error { return nil }, err
	}
	forward, err := f.openForward(ctx, p.Through)
	if err != nil {
		return cfg, nil, fmt.Errorf("%w: %w", api.ErrUnreachable, &forwardError{err})
	}
	// Beyond the node the connection is no longer encrypted.
	beyond := !cfg.IsExposed()
	cfg.DialContext = onNode(forward.Dial, f.setup.Nodes[p.Through].Host, beyond)
	cfg.DialTimeout = forward.ConnectLimit
	if !cfg.HasCredentials() && strings.HasPrefix(cfg.Address, "http://") {
		cfg.Host = "localhost" // a server without users accepts no other host name
	}
	return cfg, forward.Close, nil
}

// forwardError is returned if there is no connection to the node of a place.
type forwardError struct{ error }

func (e *forwardError) Unwrap() error { return e.error }

func (f *finder) openForward(ctx context.Context, name string) (Forward, error) {
	_, ok := f.setup.Nodes[name]
	switch {
	case f.forward == nil:
		return Forward{}, fmt.Errorf("no connection through node %q", name)
	case !ok:
		return Forward{}, fmt.Errorf("node %q is not in the setup", name)
	}
	forward, err := f.forward(ctx, name)
	if err != nil {
		return forward, fmt.Errorf("connecting through node %q: %w", name, err)
	}
	return forward, nil
}

// checkExposure refuses to send credentials to the default address, where any user of this machine can
// listen, and to send anything to another machine over plain HTTP. For an address in TF_HTTP_ADDRESS
// there is only a warning, since spec 004 requires it to work.
func (f *finder) checkExposure(cfg *client.Config) error {
	b := f.setup.Backend
	if b.Unconfigured && cfg.Address == b.Address && cfg.HasCredentials() {
		return tfhosts.WithExit(tfhosts.ExitUsage,
			"set http_backend.address or TF_HTTP_ADDRESS; if the server really is at the default address, set TF_HTTP_ADDRESS="+shellescape.Quote(b.Address),
			fmt.Errorf("the setup has a password for the state backend, but no address: not sending the password to the default address %s, where any user of this machine can listen", b.Address))
	}
	if !cfg.IsExposed() {
		return nil
	}
	if b.FromVariable {
		cfg.AllowPlainHTTP = true
		if !f.warned {
			f.warned = true
			f.events.Warn("backend.reach", fmt.Sprintf("the credentials and the state are sent to %s unencrypted: anybody on the network path can read them. Use https, or set self_backend to the node of the server", b.Address))
		}
		return nil
	}
	if f.setup.Self != nil { // it is reached through SSH
		return fmt.Errorf("%w: not connecting directly to %s: %w", api.ErrUnreachable, cfg.Address, client.ErrPlainHTTP)
	}
	return tfhosts.WithExit(tfhosts.ExitUsage,
		"use https; or set self_backend to the node of the server, so that it is reached through SSH; or allow plain HTTP with http_backend.allow_plain_http or TF_HOSTS_ALLOW_PLAIN_HTTP=1",
		fmt.Errorf("connecting to the state backend at %s: %w", cfg.Address, client.ErrPlainHTTP))
}

// onNode first dials the port of an address on the loopback of the node, because many state servers listen only
// there, and then the address itself. Unless beyond is set, it stays on the node.
func onNode(dial func(context.Context, string, string) (net.Conn, error), host string, beyond bool) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		h, port, err := net.SplitHostPort(addr)
		if err != nil {
			return nil, err
		}
		conn, err := dial(ctx, network, net.JoinHostPort("localhost", port))
		if err == nil || h != host && !beyond {
			return conn, err
		}
		other, oerr := dial(ctx, network, addr)
		if oerr != nil {
			return nil, errors.Join(err, oerr)
		}
		return other, nil
	}
}
