package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"fediversity.eu/tf-hosts/internal/resolve"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Dial connects to t and logs in, through its jump host if it has one.
//
// The error wraps ErrUnreachable, ErrAuth, a *HostKeyError or an *OptionError, or is the
// cause of ctx. If a host has refused the login or shown a changed key, the pool returns the
// same error again without another connection, unless t.RetryRefused is set.
func (p *Pool) Dial(ctx context.Context, t Target) (*Conn, error) {
	switch {
	case t.Absent:
		return nil, fmt.Errorf("connecting to %q: %w", t.label(), tfhosts.ErrNoMachine)
	case t.Local:
		return p.openLocal(t)
	case tfhosts.IsNoAddress(t.Host):
		return nil, fmt.Errorf("connecting to %q: %w", t.label(), offError{unreachable{tfhosts.ErrElsewhere}})
	}
	s, err := p.resolve(ctx, t)
	if err != nil {
		return nil, fmt.Errorf("connecting to %q: %w", t.label(), err)
	}
	c, err := p.connect(ctx, route{target: t, settings: s})
	if err != nil {
		return nil, &DialError{Name: t.label(), Login: s.login(), Err: err}
	}
	return c, nil
}

// route is a connection to make: to a target, or to a jump host on the way.
type route struct {
	target    Target
	settings  Settings
	jump      bool
	spareKeys []string // of a jump host: the key files of its node and of the hosts behind it
	behind    []string // of a jump host: the logins that need it
	// These pools have the OpenSSH configurations of a jump host, and of the jump hosts before it.
	resolvedBy, hopsResolvedBy *Pool
}

func (s Settings) address() string { return net.JoinHostPort(s.HostName, strconv.Itoa(s.Port)) }

func (s Settings) login() string {
	if s.HostName == "" {
		return localLogin
	}
	return s.User + "@" + s.address()
}

// key is the same for two routes that lead to the same login by the same keys and hops.
func (r route) key() string {
	s := r.settings
	return fmt.Sprintf("%q %q %q %v %q %q %q %t", s.login(), s.HostKeyAlias, s.ProxyCommand, s.Jumps, s.IdentityFiles, r.spareKeys, r.target.HostKey, r.jump && r.target.NewMachine)
}

func (p *Pool) connect(ctx context.Context, r route) (*Conn, error) {
	p.mu.Lock()
	refused := p.refused[r.key()]
	p.mu.Unlock()
	if refused != nil && !r.target.RetryRefused {
		return nil, refused
	}
	through, err := p.jumpHost(ctx, r)
	if err != nil {
		return nil, err
	}
	c, err := p.logIn(ctx, r, through)

	p.mu.Lock()
	closed := p.closed
	if !r.target.Tentative && (errors.Is(err, ErrAuth) || errors.As(err, new(*HostKeyError))) {
		p.refused[r.key()] = err
	}
	if err == nil && !closed {
		delete(p.refused, r.key())
		p.conns[c] = struct{}{}
	}
	p.mu.Unlock()
	if err == nil && closed {
		_ = c.Close()
		return nil, net.ErrClosed
	}
	return c, err
}

// logIn opens a connection to the host, checks its key and logs in.
func (p *Pool) logIn(ctx context.Context, r route, through *Conn) (*Conn, error) {
	keys, err := p.loadKeys(ctx, r)
	if err != nil {
		return nil, err
	}
	defer keys.close()
	host, err := p.knownKeys(r)
	if err != nil {
		return nil, err
	}
	keys.ofJumpHost = r.jump
	keys.mayAsk = r.jump && host.isVerified() && p.cfg.Person.ask != nil
	if r.settings.ProxyCommand != "" {
		leave, err := p.cfg.Logins.enterAsProxy(ctx)
		defer leave()
		if err != nil {
			return nil, err
		}
	}
	link, err := p.open(ctx, r.settings, through)
	if err != nil {
		return nil, err
	}
	client, err := p.handshake(ctx, r, link, &ssh.ClientConfig{
		Auth: keys.methods(), AuthCallback: keys.noteMethods, HostKeyCallback: host.check, HostKeyAlgorithms: host.algorithms,
	}, keys)
	if err == nil {
		return newSSHConn(p, r, client, link, pinText(plainKey(host.shown))), nil
	}
	_ = link.Close()
	if proxy, ok := link.Conn.(*proxyConn); ok && link.heard.Load() == 0 {
		return nil, proxy.explainSilence(ctx, errors.Is(err, errHungUp))
	}
	var mismatch *ssh.AlgorithmNegotiationError
	reason, hasReason := errors.AsType[bannerError](err)
	if hasReason {
		keys.notes = append(keys.notes, reason.Error())
	}
	switch {
	case host.err != nil:
		return nil, host.err
	case errors.As(err, &mismatch) && mismatch.What == "host key" && len(host.want) > 0:
		return nil, host.changed(nil)
	case errors.Is(err, errHungUp) && keys.typed:
		return nil, fmt.Errorf("%w: the host has not accepted your answers, or has stopped waiting for them", ErrAuth)
	case errors.Is(err, errHungUp) && hasReason && !keys.asked: // the policy of Tailscale SSH, for example
		return nil, fmt.Errorf("%w: %w", ErrAuth, reason)
	case errors.Is(err, errHungUp) && acceptedNoKey(err):
		return nil, fmt.Errorf("%w: %s", ErrAuth, keys.describe())
	case errors.Is(err, errHungUp) && keys.asked:
		return nil, fmt.Errorf("%w: %w (%s)", ErrUnreachable, ErrDropped, keys.describe())
	}
	return nil, err
}

// acceptedNoKey reports whether the host accepted no key. x/crypto has no error type for this.
func acceptedNoKey(err error) bool {
	return strings.Contains(err.Error(), "unable to authenticate") || strings.Contains(err.Error(), "Too many authentication failures")
}

// jumpHost returns the connection to the jump host of r, or nil if r has none.
func (p *Pool) jumpHost(ctx context.Context, r route) (*Conn, error) {
	next, err := p.jumpRoute(ctx, r)
	if err != nil || next == nil {
		return nil, err
	}
	// In a cycle, two shared logins could wait for each other.
	for before := next; before != nil; {
		if before, err = p.jumpRoute(ctx, *before); err != nil {
			return nil, err
		}
	}
	last := r.settings.Jumps[len(r.settings.Jumps)-1]
	key := next.key()
	p.mu.Lock()
	conn := p.jumpHosts[key]
	if conn == nil || hasEnded(conn) {
		conn = startShared(p, func(ctx context.Context) (*Conn, error) { return p.connect(ctx, *next) })
		p.jumpHosts[key] = conn
	}
	p.mu.Unlock()
	c, err := conn.wait(ctx)
	if err != nil {
		return nil, fmt.Errorf("through the jump host %q (%s): %w", last.Host, next.settings.login(), ofJumpHost(err))
	}
	return c, nil
}

// hasEnded reports whether a shared connection has failed or been lost.
func hasEnded(c *shared[*Conn]) bool {
	select {
	case <-c.done:
		return c.err != nil || c.value.Err() != nil
	default:
		return false
	}
}

func joinHops(hops []Hop) string {
	parts := make([]string, len(hops))
	for i, h := range hops {
		host := h.Host
		if strings.Contains(host, ":") {
			host = "[" + host + "]"
		}
		if h.User != "" {
			host = h.User + "@" + host
		}
		if h.Port != 0 {
			host += ":" + strconv.Itoa(h.Port)
		}
		parts[i] = host
	}
	return strings.Join(parts, ",")
}

// open opens a connection to sshd, and tries as often as ConnectionAttempts allows.
func (p *Pool) open(ctx context.Context, s Settings, through *Conn) (*wire, error) {
	var last error
	for attempt := 1; ; attempt++ {
		if err := cmp.Or(p.waitForTurn(ctx, s.address()), context.Cause(ctx)); err != nil {
			return nil, cmp.Or(last, err)
		}
		nc, err := p.openOnce(ctx, s, through)
		if err == nil {
			return newWire(nc), nil
		}
		if attempt >= s.ConnectionAttempts || ctx.Err() != nil {
			return nil, err
		}
		last = err
	}
}

func (p *Pool) openOnce(ctx context.Context, s Settings, through *Conn) (net.Conn, error) {
	limit := cmp.Or(s.ConnectTimeout, p.cfg.DialTimeout)
	dialCtx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var (
		nc  net.Conn
		err error
	)
	switch {
	case s.ProxyCommand != "":
		nc, err = startProxyCommand(s.ProxyCommand, p.cfg.Person.Attend)
	case through != nil:
		nc, err = through.client.DialContext(dialCtx, "tcp", s.address())
	default:
		nc, err = s.dialTCP(dialCtx)
	}
	switch {
	case err == nil:
		return nc, nil
	case ctx.Err() != nil:
		return nil, offError{context.Cause(ctx)}
	case errors.Is(err, context.DeadlineExceeded), os.IsTimeout(err):
		return nil, offError{unreachable{fmt.Errorf("%w within %v", errNoAnswer, limit)}}
	case foundNobody(err):
		return nil, offError{unreachable{err}}
	}
	return nil, unreachable{err}
}

func (s Settings) dialTCP(ctx context.Context) (net.Conn, error) {
	network := map[string]string{"any": "tcp", "inet": "tcp4", "inet6": "tcp6"}[s.AddressFamily]
	var d resolve.Dialer
	if s.BindAddress != "" {
		local, err := net.ResolveTCPAddr(network, net.JoinHostPort(s.BindAddress, "0"))
		if err != nil {
			return nil, err
		}
		d.LocalAddr = local
	}
	return d.DialContext(ctx, network, s.address())
}

var errHungUp = fmt.Errorf("%w: the host accepted the connection and closed it again; its sshd may be blocking this address for a while", ErrUnreachable)

// handshake exchanges keys and logs in. ssh.ClientConfig has no time limit for this, and a silent
// host would block it forever, so a timer closes the link.
func (p *Pool) handshake(ctx context.Context, r route, link *wire, conf *ssh.ClientConfig, keys *keys) (*ssh.Client, error) {
	s, limit := r.settings, p.cfg.HandshakeTimeout
	handshakeCtx, cancel := WithLimit(ctx, limit, nil)
	defer cancel()
	stop := context.AfterFunc(handshakeCtx, func() {
		_ = link.Close()
		keys.close() // the agent may wait for a person
	})
	if s.ProxyCommand == "" {
		link.onFirstByte = func() {
			leave, _ := p.cfg.Logins.enter(handshakeCtx, 1) // the end of that context also closes the link
			context.AfterFunc(handshakeCtx, leave)
		}
	}
	var b banner
	defer b.clear()
	conf.BannerCallback = func(text string) error {
		b.add(handshakeCtx, p, r.target.label(), text)
		return nil
	}
	if next := conf.AuthCallback; next != nil {
		conf.AuthCallback = func(c *ssh.ClientAuthContext) (ssh.AuthMethod, error) {
			if len(c.AllowedMethods) > 0 { // otherwise the banner may be the reason for the refusal
				b.clear()
			}
			return next(c)
		}
	}
	firstByte, endWait := WithLimit(handshakeCtx, cmp.Or(s.ConnectTimeout, limit), nil) // as with ssh
	defer endWait()
	defer context.AfterFunc(firstByte, func() {
		if link.heard.Load() == 0 {
			cancel()
		}
	})()
	defer p.holdForProxy(firstByte, r.target.label(), link)()
	defer holdWhile(handshakeCtx, keys.isSigning.Load, p.reportAgent)()
	if keys.mayAsk {
		conf.Auth = append(conf.Auth, p.cfg.Person.typedLogins(handshakeCtx, s.login(), func() { keys.typed = true })...)
	}
	conf.User = s.User
	conf.ClientVersion = "SSH-2.0-tf-hosts"
	conf.Config = ssh.Config{KeyExchanges: s.KexAlgorithms, Ciphers: s.Ciphers, MACs: s.MACs}
	conn, chans, reqs, err := ssh.NewClientConn(link, s.address(), conf)
	inTime := stop()
	if err == nil && inTime {
		return ssh.NewClient(conn, chans, reqs), nil
	}
	if err == nil {
		_ = conn.Close()
	}
	if s.ConnectTimeout > 0 && link.heard.Load() == 0 {
		limit = min(limit, s.ConnectTimeout)
	}
	if err = handshakeError(ctx, err, inTime, limit); b.text != "" {
		err = fmt.Errorf("%w; %w", err, bannerError(tfhosts.Printable(b.text)))
	}
	return nil, err
}

func handshakeError(ctx context.Context, err error, inTime bool, limit time.Duration) error {
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case !inTime || errors.Is(err, os.ErrDeadlineExceeded):
		return fmt.Errorf("%w: the host accepted the connection, but the SSH handshake did not finish within %v", ErrUnreachable, limit)
	case errors.As(err, new(*ssh.AlgorithmNegotiationError)):
		return fmt.Errorf("agreeing on algorithms: %w", err)
	}
	return fmt.Errorf("%w: %w", errHungUp, err)
}
