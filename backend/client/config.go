package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/resolve"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Config configures a Client. Only Address is required.
type Config struct {
	Address       string
	LockAddress   string // default Address
	LockMethod    string // default LOCK
	UnlockAddress string // default Address
	UnlockMethod  string // default UNLOCK
	UpdateMethod  string // default POST
	Username      string
	Password      string
	// Headers are sent with every request.
	Headers map[string]string
	// AllowPlainHTTP allows plain HTTP to another machine. Otherwise New returns ErrPlainHTTP.
	AllowPlainHTTP bool
	// CAPEM has CAs to trust in addition to those of the system.
	CAPEM string
	// CertPEM and KeyPEM are the client certificate and its key.
	CertPEM, KeyPEM string
	// RetryMax is the number of retries after 408, 429, 5xx and connection errors. The pauses between them
	// grow from RetryWaitMin to RetryWaitMax (default 1 s and 30 s).
	RetryMax     int
	RetryWaitMin time.Duration
	RetryWaitMax time.Duration
	// DialContext replaces the dialer, for example with a forward through SSH. It must encrypt the
	// connection. Then no proxy is used.
	DialContext func(ctx context.Context, network, addr string) (net.Conn, error)
	// Transport replaces the network: it answers the requests itself. Name is then used in errors
	// instead of the address.
	Transport http.RoundTripper
	Name      string
	// Host is the Host header (default: the host of the address).
	Host string
	// DialTimeout limits a connection (default 10 s), and Timeout a whole try (default 2 min).
	DialTimeout time.Duration
	Timeout     time.Duration
}

// FromBackend returns the Config for the backend of a setup.
func FromBackend(b tfhosts.HTTPBackend) Config {
	return Config{
		Address:     b.Address,
		LockAddress: b.LockAddress, LockMethod: b.LockMethod,
		UnlockAddress: b.UnlockAddress, UnlockMethod: b.UnlockMethod,
		UpdateMethod: b.UpdateMethod,
		Username:     b.Username, Password: b.Password,
		Headers: b.Headers, Host: b.HostHeader(), AllowPlainHTTP: b.AllowPlainHTTP,
		CAPEM: b.CAPEM, CertPEM: b.CertPEM, KeyPEM: b.KeyPEM,
		RetryMax: b.RetryMax, RetryWaitMin: b.RetryWaitMin, RetryWaitMax: b.RetryWaitMax,
	}
}

// At returns the Config for another address of the same server. Lock addresses on that server move along: ADDRESS/lock stays
// below the state, and any other keeps its path.
func (c Config) At(address string) Config {
	c.LockAddress = moved(c.LockAddress, c.Address, address)
	c.UnlockAddress = moved(c.UnlockAddress, c.Address, address)
	c.Address = address
	return c
}

// moved returns the lock address for a state whose address changes.
func moved(lock, from, to string) string {
	if lock == from {
		return to
	}
	for _, prefixOf := range []func(string) string{upToPath, upToHost} {
		rest, ok := strings.CutPrefix(lock, prefixOf(from))
		if ok && (rest == "" || rest[0] == '/' || rest[0] == '?') {
			return prefixOf(to) + rest
		}
	}
	return lock
}

func upToPath(address string) string {
	address, _, _ = strings.Cut(address, "?")
	return strings.TrimRight(address, "/")
}

func upToHost(address string) string {
	scheme, rest, _ := strings.Cut(upToPath(address), "://")
	host, _, _ := strings.Cut(rest, "/")
	return scheme + "://" + host
}

// HasCredentials reports whether requests carry a password, or headers that may
// hold a token.
func (c Config) HasCredentials() bool { return c.Username != "" || len(c.Headers) > 0 }

// IsExposed reports whether the route to one of the addresses is not trusted, if no DialContext encrypts the connection.
func (c Config) IsExposed() bool {
	return slices.ContainsFunc([]string{c.Address, c.LockAddress, c.UnlockAddress}, func(address string) bool {
		u, err := parseAddress(address) // New refuses an invalid address
		return err == nil && !RouteTo(u, c.AllowPlainHTTP).IsTrusted()
	})
}

func (c *Config) setDefaults() {
	c.LockAddress = cmp.Or(c.LockAddress, c.Address)
	c.UnlockAddress = cmp.Or(c.UnlockAddress, c.Address)
	c.LockMethod = cmp.Or(c.LockMethod, "LOCK")
	c.UnlockMethod = cmp.Or(c.UnlockMethod, "UNLOCK")
	c.UpdateMethod = cmp.Or(c.UpdateMethod, http.MethodPost)
	c.RetryWaitMin = cmp.Or(c.RetryWaitMin, time.Second)
	c.RetryWaitMax = max(cmp.Or(c.RetryWaitMax, 30*time.Second), c.RetryWaitMin)
	c.DialTimeout = cmp.Or(c.DialTimeout, 10*time.Second)
	c.Timeout = cmp.Or(c.Timeout, 2*time.Minute)
}

// parseAddress parses an address. The error does not quote it, because it may contain a password.
func parseAddress(s string) (*url.URL, error) {
	u, err := url.Parse(s)
	if err != nil {
		return nil, errors.New("not a valid URL")
	}
	switch {
	case u.Scheme != "http" && u.Scheme != "https":
		return nil, errors.New("must begin with http:// or https://")
	case u.Host == "":
		return nil, errors.New("the host is missing")
	case u.User != nil:
		return nil, errors.New("must not contain a user or password; set the username and the password file instead")
	}
	return u, nil
}

func show(u *url.URL) string { return u.Scheme + "://" + u.Host + u.EscapedPath() }

// NewTransport returns the transport for the TLS and dial settings of cfg. Classify explains its errors.
func NewTransport(cfg Config) (http.RoundTripper, error) {
	cfg.setDefaults()
	if cfg.Transport != nil {
		return cfg.Transport, nil
	}
	tlsConfig, err := newTLSConfig(cfg)
	if err != nil {
		return nil, err
	}
	dial, proxy := cfg.DialContext, (func(*http.Request) (*url.URL, error))(nil)
	if dial == nil {
		dial, proxy = resolve.Dialer{}.DialContext, proxyUnlessLoopback
	}
	return &http.Transport{
		Proxy:                  proxy,
		OnProxyConnectResponse: checkTunnel,
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, cfg.DialTimeout)
			defer cancel()
			conn, err := dial(ctx, network, addr)
			if err != nil {
				return nil, &dialError{err}
			}
			return conn, nil
		},
		TLSClientConfig:       tlsConfig,
		TLSHandshakeTimeout:   cfg.DialTimeout,
		MaxIdleConnsPerHost:   2,
		IdleConnTimeout:       90 * time.Second,
		ExpectContinueTimeout: time.Second,
	}, nil
}

// newTLSConfig returns the trusted CAs and the client certificate.
func newTLSConfig(cfg Config) (*tls.Config, error) {
	tc := &tls.Config{MinVersion: tls.VersionTLS12}
	if cfg.CAPEM != "" {
		var err error
		if tc.RootCAs, err = x509.SystemCertPool(); err != nil {
			tc.RootCAs = x509.NewCertPool()
		}
		if !tc.RootCAs.AppendCertsFromPEM([]byte(cfg.CAPEM)) {
			return nil, errors.New("reading the CA of the state backend: there is no certificate in ca_file or TF_HTTP_CLIENT_CA_CERTIFICATE_PEM; it must be in PEM format")
		}
	}
	if cfg.CertPEM != "" || cfg.KeyPEM != "" {
		cert, err := tls.X509KeyPair([]byte(cfg.CertPEM), []byte(cfg.KeyPEM))
		if err != nil {
			return nil, fmt.Errorf("reading the client certificate of the state backend: %w", err)
		}
		tc.Certificates = []tls.Certificate{cert}
	}
	return tc, nil
}

func proxyUnlessLoopback(r *http.Request) (*url.URL, error) {
	if IsLoopback(r.URL.Hostname()) {
		return nil, nil
	}
	return http.ProxyFromEnvironment(r)
}
