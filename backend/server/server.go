// Package server is the state server of tf-hosts. It speaks the protocol of OpenTofu's http
// backend and keeps the states in a store.
//
// It follows the rules SRV1 to SRV12 of the conformance tests. It never redirects, because a
// client turns a redirected POST into a GET and loses the state. It never answers "no state"
// for a state that existed, because the next apply would create everything again. It logs no
// states and no credentials.
//
//	GET            /state/PROJECT/NAME                the state
//	POST, PUT      /state/PROJECT/NAME?ID=LOCK        a new state
//	LOCK, UNLOCK   /state/PROJECT/NAME                or POST, DELETE …/lock
//	DELETE         /state/PROJECT/NAME?ID=LOCK        marks the state as deleted
//	GET            /state/PROJECT/NAME/lock           the holder, or 204
//	GET            /state/PROJECT/NAME/versions       serial, digest, size and time of each, newest first
//	GET            /state/PROJECT/NAME/versions/SERIAL
//	GET            /healthz                           200 if the server runs; no login
//	GET            /readyz                            200 if states can be stored; no login
package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"fediversity.eu/tf-hosts/backend/store"
)

const (
	shutdownGrace  = 30 * time.Second // how long Serve waits at the end for current requests
	requestTimeout = 2 * time.Minute  // limits the time to read a request and to write an answer
)

// Config configures a Server. Store is required, and either Users or Insecure.
type Config struct {
	Store store.Store
	// Users are the users who can log in; see ReadUsers.
	Users []User
	// Insecure serves without a login if Users is empty. Then the server listens only on a
	// loopback address, and requests must use a loopback name, as in http://localhost:8080.
	Insecure bool
	// Logger gets one line for each request. It may be nil.
	Logger *slog.Logger
	// MaxBytes limits the size of a state (default 64 MiB).
	MaxBytes int64
	// AllowUnlockedWrites accepts a POST without a lock ("-lock=false") if nobody holds the
	// lock. Otherwise the answer is 409.
	AllowUnlockedWrites bool
	// TLS is for HTTPS; see LoadTLS.
	TLS *tls.Config
	// LoginDelay is how long a login waits after a failed one with the same name from the same
	// address (default 1 s).
	LoginDelay time.Duration
	// BehindProxy takes the address of the client from X-Forwarded-For. Then only the proxy may
	// be able to connect.
	BehindProxy bool
}

// Server is the http.Handler of the state server.
type Server struct {
	cfg   Config
	creds []credential
	// anybody is the user of all requests if there are no creds.
	anybody credential
	// draining is set when Serve is about to end. New requests get 503 with Retry-After.
	draining  atomic.Bool
	readiness readiness
	guesses   guesses
	browsers  *http.CrossOriginProtection
}

// ErrNoCredentials is returned if neither Users nor Insecure is set, or if Insecure is set and
// the address is not a loopback address.
var ErrNoCredentials = errors.New("credentials are required to serve states")

// New returns a Server. The caller closes the store.
func New(cfg Config) (*Server, error) {
	if cfg.Store == nil {
		return nil, errors.New("starting state server: no store")
	}
	if len(cfg.Users) == 0 && !cfg.Insecure {
		return nil, ErrNoCredentials
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.MaxBytes = cmp.Or(cfg.MaxBytes, 64<<20)
	cfg.LoginDelay = cmp.Or(cfg.LoginDelay, time.Second)
	creds, err := digest(cfg.Users)
	if err != nil {
		return nil, err
	}
	return &Server{
		cfg: cfg, creds: creds, anybody: credential{everything: true, admin: true, memory: newMemory()},
		guesses: guesses{delay: cfg.LoginDelay}, browsers: http.NewCrossOriginProtection(),
	}, nil
}

// call is one request and its answer.
type call struct {
	http.ResponseWriter
	r      *http.Request
	name   string // PROJECT/NAME
	sub    string // the rest of the path: "", "lock", "versions" or "versions/7"
	user   credential
	status int
}

func (c *call) WriteHeader(status int) {
	c.status = status
	c.ResponseWriter.WriteHeader(status)
}

// ServeHTTP implements http.Handler. It does not use http.ServeMux, which redirects paths that
// are not clean.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	start := time.Now()
	c := &call{ResponseWriter: w, r: r}
	s.serve(c)
	s.cfg.Logger.Info("request", "method", r.Method, "path", r.URL.Path, "status", c.status,
		"user", c.user.name, "remote", r.RemoteAddr, "bytes", r.ContentLength, "ms", time.Since(start).Milliseconds())
}

func (s *Server) serve(c *call) {
	if c.r.URL.Path == "/healthz" {
		c.text(http.StatusOK, "ok")
		return
	}
	if c.r.URL.Path == "/readyz" {
		s.ready(c)
		return
	}
	if s.draining.Load() {
		c.Header().Set("Retry-After", "1")
		c.fail(http.StatusServiceUnavailable, "state server is shutting down")
		return
	}
	if err := s.checkBrowser(c.r); err != nil {
		c.fail(http.StatusForbidden, err.Error())
		return
	}
	var err error
	c.user, err = s.authenticate(c.r)
	switch {
	case errors.Is(err, errTooManyLogins):
		c.Header().Set("Retry-After", "1")
		c.fail(http.StatusTooManyRequests, err.Error())
		return
	case err != nil:
		c.Header().Set("WWW-Authenticate", `Basic realm="tf-hosts state"`)
		s.error(c, err)
		return
	}
	s.serveState(c)
}

// serveState serves a request about a state, whose user is known.
func (s *Server) serveState(c *call) {
	rest, ok := strings.CutPrefix(c.r.URL.Path, "/state/")
	if !ok {
		// A client with a wrong address would take 404 for "no state".
		c.fail(http.StatusBadRequest, "states are at /state/PROJECT/NAME")
		return
	}
	parts := strings.SplitN(rest, "/", 3)
	if len(parts) == 3 && parts[2] != "" { // a slash at the end is refused
		c.sub = parts[2]
		parts = parts[:2]
	}
	c.name = strings.Join(parts, "/")
	if err := store.CheckName(c.name); err != nil {
		s.error(c, err)
		return
	}
	if !c.user.may(parts[0]) {
		c.fail(http.StatusForbidden, "this user has no access to this project")
		return
	}
	release, err := s.reserve(c)
	if err != nil {
		s.error(c, err)
		return
	}
	defer release()
	s.route(c)
}

// reserve waits until there is enough memory for the state of a request.
func (s *Server) reserve(c *call) (release func(), err error) {
	var size int64
	switch c.r.Method {
	case http.MethodPost, http.MethodPut:
		if size = c.r.ContentLength; size < 0 {
			size = s.cfg.MaxBytes
		}
	case http.MethodGet, http.MethodHead:
		versions, err := s.cfg.Store.Versions(c.r.Context(), c.name)
		if err != nil {
			return nil, err
		}
		for _, v := range versions {
			size = max(size, v.Size)
		}
	default:
		return func() {}, nil
	}
	ctx, cancel := context.WithTimeout(c.r.Context(), requestTimeout/2)
	defer cancel()
	return c.user.memory.take(ctx, size, s.cfg.MaxBytes)
}

func (s *Server) route(c *call) {
	switch method := c.r.Method; {
	case c.sub == "" && (method == http.MethodGet || method == http.MethodHead):
		s.get(c)
	case c.sub == "" && (method == http.MethodPost || method == http.MethodPut):
		s.post(c)
	case c.sub == "" && method == http.MethodDelete:
		s.remove(c)
	case (c.sub == "" || c.sub == "lock") && method == "LOCK",
		c.sub == "lock" && (method == http.MethodPost || method == http.MethodPut):
		s.lock(c)
	case (c.sub == "" || c.sub == "lock" || c.sub == "unlock") && method == "UNLOCK",
		c.sub == "lock" && method == http.MethodDelete,
		c.sub == "unlock" && method == http.MethodPost:
		s.unlock(c)
	case c.sub == "lock" && method == http.MethodGet:
		s.holder(c)
	case c.sub == "versions" && method == http.MethodGet:
		s.versions(c)
	case strings.HasPrefix(c.sub, "versions/") && method == http.MethodGet:
		s.version(c)
	default:
		c.fail(http.StatusMethodNotAllowed, "a state does not support this operation")
	}
}
