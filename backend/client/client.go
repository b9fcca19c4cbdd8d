// Package client is a client for state servers that speak the protocol of OpenTofu's http backend.
//
// Its errors wrap those of package api, so that callers can distinguish "no state" from "no server"
// and from "this is not a state server". The client does not follow redirects. Its errors contain no
// password, no header and no query.
//
//	c, err := client.New(client.Config{Address: "https://state.example.org/state/p/n", Username: "ops", Password: pw})
//	body, err := c.Get(ctx) // api.ErrNotFound if there is no state
package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-retryablehttp"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// maxBody limits the size of a response.
const maxBody = 512 << 20

// Client is a client for one state. It is safe for concurrent use.
type Client struct {
	cfg    Config
	http   *retryablehttp.Client
	shown  string // the address for errors
	state  *url.URL
	lock   *url.URL
	unlock *url.URL
	force  bool
}

// New returns a Client. It does not connect.
func New(cfg Config) (*Client, error) {
	cfg.setDefaults()
	c := &Client{cfg: cfg}
	for _, a := range []struct {
		dst  **url.URL
		text string
		name string
	}{{&c.state, cfg.Address, "address"}, {&c.lock, cfg.LockAddress, "lock address"}, {&c.unlock, cfg.UnlockAddress, "unlock address"}} {
		u, err := parseAddress(a.text)
		if err != nil {
			return nil, fmt.Errorf("invalid %s of the state backend: %w", a.name, err)
		}
		*a.dst = u
	}
	if cfg.IsExposed() && cfg.DialContext == nil {
		return nil, fmt.Errorf("connecting to %q: %w", show(c.state), ErrPlainHTTP)
	}
	for name := range cfg.Headers {
		switch strings.ToLower(name) {
		case "content-type", "content-md5":
			return nil, fmt.Errorf("invalid headers of the state backend: %q is reserved", name)
		case "authorization":
			if cfg.Username != "" {
				return nil, errors.New(`invalid headers of the state backend: use either "Authorization" or a username`)
			}
		}
	}
	c.shown = cmp.Or(cfg.Name, show(c.state))
	transport, err := NewTransport(cfg)
	if err != nil {
		return nil, err
	}
	c.http = newRetryable(cfg, &http.Client{
		Transport: transport,
		Timeout:   cfg.Timeout,
		CheckRedirect: func(*http.Request, []*http.Request) error {
			return http.ErrUseLastResponse
		},
	})
	return c, nil
}

func newRetryable(cfg Config, hc *http.Client) *retryablehttp.Client {
	rc := retryablehttp.NewClient()
	rc.Logger = nil
	rc.RetryMax, rc.RetryWaitMin, rc.RetryWaitMax = cfg.RetryMax, cfg.RetryWaitMin, cfg.RetryWaitMax
	rc.ErrorHandler = retryablehttp.PassthroughErrorHandler
	rc.CheckRetry = retry
	rc.Backoff = func(least, most time.Duration, n int, resp *http.Response) time.Duration {
		return min(retryablehttp.DefaultBackoff(least, most, n, resp), most) // Retry-After may be hours
	}
	rc.HTTPClient = hc
	return rc
}

// Once returns a client that does not retry, for callers that must notice every lost response. It
// shares the connections of c.
func (c *Client) Once() *Client {
	once := *c
	once.cfg.RetryMax = 0
	once.http = newRetryable(once.cfg, c.http.HTTPClient)
	return &once
}

// Forced returns a client that asks the server to accept a state that does not follow the stored one
// (api.ForceHeader). It shares the connections of c.
func (c *Client) Forced() *Client {
	forced := *c
	forced.force = true
	return &forced
}

// Close closes idle connections.
func (c *Client) Close() { c.http.HTTPClient.CloseIdleConnections() }

// Get reads the state. It returns api.ErrNotFound if there is none (404, 204 or an empty body), and
// api.ErrNoState if the response is something else, such as an HTML page.
func (c *Client) Get(ctx context.Context) ([]byte, error) {
	a, err := c.do(ctx, http.MethodGet, c.state, nil)
	for n := 0; errors.Is(err, errCutOff) && n < c.cfg.RetryMax; n++ {
		if tfhosts.Sleep(ctx, c.cfg.RetryWaitMin) != nil {
			return nil, c.fail("reading state from", ctx.Err())
		}
		a, err = c.do(ctx, http.MethodGet, c.state, nil)
	}
	if err != nil {
		return nil, c.fail("reading state from", err)
	}
	if a.status == http.StatusNoContent || a.status == http.StatusOK && len(a.body) == 0 {
		return nil, c.fail("reading state from", api.ErrNotFound)
	}
	if err := a.sentinel(); err != nil {
		return nil, c.fail("reading state from", err)
	}
	if _, err := api.ParseMeta(a.body); err != nil {
		return nil, c.fail("reading state from", fmt.Errorf("%w: %w", api.ErrNoState, err))
	}
	if want := a.header.Get("Content-MD5"); want != "" && want != api.ContentMD5(a.body) {
		return nil, c.fail("reading state from", fmt.Errorf("%w: the response does not match its Content-MD5", api.ErrUnavailable))
	}
	return a.body, nil
}

// ErrNoWrites means that the server does not know the method or the address of a request that stores a state.
var ErrNoWrites = errors.New("the server does not support this write request")

// Post writes the state under the lock lockID, or without a lock if it is empty. After
// api.ErrUnavailable, the state may have been stored.
func (c *Client) Post(ctx context.Context, lockID string, body []byte) error {
	u := *c.state
	if lockID != "" {
		q := u.Query()
		q.Set("ID", lockID)
		u.RawQuery = q.Encode()
	}
	a, err := c.do(ctx, c.cfg.UpdateMethod, &u, body)
	switch {
	case err != nil:
	case a.isUnsupported():
		err = a.unsupported(ErrNoWrites)
	default:
		err = a.sentinel()
	}
	return c.fail("writing state to", err)
}

// Lock takes the lock. It returns an *api.LockedError if somebody else holds it.
func (c *Client) Lock(ctx context.Context, info api.LockInfo) error {
	body, err := json.Marshal(info)
	if err != nil {
		return err
	}
	a, err := c.do(ctx, c.cfg.LockMethod, c.lock, body)
	switch {
	case err != nil:
	case a.status == http.StatusOK && strings.HasPrefix(http.DetectContentType(a.body), "text/html"):
		err = fmt.Errorf("%w: the answer to a lock request is a web page", api.ErrNoState)
	case a.status == http.StatusOK:
		return nil
	case a.status == http.StatusLocked, a.status == http.StatusConflict: // 409: GitLab, Gitea, terraform-backend-git
		err = a.locked()
		if a.ours(info.ID) {
			return nil
		}
	case a.status == http.StatusCreated || a.status == http.StatusNoContent:
		err = fmt.Errorf("%w: unexpected status %d for a lock request", api.ErrNoState, a.status)
	case a.isUnsupported():
		err = a.unsupported(api.ErrNoLocks)
	default:
		err = a.sentinel()
	}
	return c.fail("locking state at", err)
}

// Unlock releases the lock. info must have all fields of the lock, because some servers compare them.
// It returns api.ErrNotLocked if the lock is not held.
func (c *Client) Unlock(ctx context.Context, info api.LockInfo) error {
	body, err := json.Marshal(info)
	if err != nil {
		return err
	}
	a, err := c.do(ctx, c.cfg.UnlockMethod, c.unlock, body)
	switch {
	case err != nil:
	case a.status == http.StatusConflict || a.status == http.StatusLocked:
		// Another lock is held.
		if a.again {
			return nil
		}
		err = api.ErrNotLocked
		if holder, ok := api.ParseHolder(a.body); ok && holder.ID != info.ID {
			err = errors.Join(api.ErrNotLocked, &api.LockedError{Holder: holder})
		}
	case a.again && a.status == http.StatusBadRequest: // nimbolus returns this status if the lock has already been released
		return nil
	case a.isUnsupported():
		err = a.unsupported(api.ErrNoLocks)
	default:
		err = a.sentinel()
	}
	return c.fail("unlocking state at", err)
}

// Holder returns who has the lock, without taking it. It returns nil if nobody does, or if the server cannot tell: only that
// of tf-hosts can.
func (c *Client) Holder(ctx context.Context) (*api.LockInfo, error) {
	a, err := c.Once().do(ctx, http.MethodGet, c.state.JoinPath("lock"), nil)
	if holder, ok := api.ParseHolder(a.body); err == nil && a.status == http.StatusOK && ok {
		return &holder, nil
	}
	return nil, c.fail("reading the lock at", err)
}

// Versions returns the versions of the state that the server keeps, newest first. Only the server of tf-hosts lists them; for other
// servers, there are none. The error is for a request that got no answer.
func (c *Client) Versions(ctx context.Context) ([]api.Version, error) {
	a, err := c.do(ctx, http.MethodGet, c.state.JoinPath("versions"), nil)
	if err != nil {
		return nil, c.fail("listing the versions at", err)
	}
	var versions []api.Version
	if a.status != http.StatusOK || json.Unmarshal(a.body, &versions) != nil {
		return nil, nil
	}
	return slices.DeleteFunc(versions, func(v api.Version) bool { return v.Digest == "" }), nil
}

// ServerTime returns the time on the server, with a precision of a second. It is zero if the server does
// not send the time.
func (c *Client) ServerTime(ctx context.Context) (time.Time, error) {
	a, err := c.do(ctx, http.MethodGet, c.state, nil)
	if err != nil {
		return time.Time{}, c.fail("asking", err)
	}
	date, _ := http.ParseTime(a.header.Get("Date"))
	return date, nil
}

// errCutOff means that the connection was lost within the body of a response. The HTTP library does
// not retry then.
var errCutOff = errors.New("the response is incomplete")

// response is the response of a server.
type response struct {
	method   string // of the request
	status   int
	header   http.Header
	body     []byte
	location string // the target of a redirect, without its query
	// again means that the server may have served an earlier try whose response was lost.
	again bool
}

// ours reports whether a refused lock belongs to an earlier try of the same request. If there was no
// such try, the server only repeats the ID of the request.
func (a response) ours(id string) bool {
	holder, ok := api.ParseHolder(a.body)
	return a.again && ok && holder.ID == id
}

// isUnsupported reports whether the server, or a proxy, does not know the method or the address of a request other than GET.
func (a response) isUnsupported() bool {
	return a.status == http.StatusNotFound || a.status == http.StatusMethodNotAllowed || a.status == http.StatusNotImplemented
}

// unsupported returns the error for such a response. It is never api.ErrNotFound, because the state may exist.
func (a response) unsupported(kind error) error {
	return &StatusError{Method: a.method, Status: a.status, err: fmt.Errorf("%w: %s", kind, a.method)}
}

// sentinel returns the error of package api for a response, or nil.
func (a response) sentinel() error {
	switch err := api.FromStatus(a.status); {
	case err == nil:
		return nil
	case errors.Is(err, api.ErrLocked):
		return a.locked()
	case a.status == http.StatusProxyAuthRequired:
		return &StatusError{Method: a.method, Status: a.status, err: ErrProxy}
	default:
		return &StatusError{Method: a.method, Status: a.status, RetryAfter: retryAfter(a.header), Location: a.location, err: err}
	}
}

func (a response) locked() error {
	holder, _ := api.ParseHolder(a.body)
	return &api.LockedError{Holder: holder}
}

func retryAfter(h http.Header) time.Duration {
	d, _ := time.ParseDuration(h.Get("Retry-After") + "s") // 0 unless it is a number
	return max(d, 0)
}

// StatusError is a response with an error status. It wraps ErrNoWrites, ErrProxy or an error of package api.
type StatusError struct {
	// Method is the HTTP method of the request.
	Method string
	Status int
	// RetryAfter is the pause that the server asked for, or 0.
	RetryAfter time.Duration
	// Location is the target of a redirect, without its query.
	Location string
	err      error
}

func (e *StatusError) Error() string {
	if e.Location != "" {
		return fmt.Sprintf("%v (status %d to %s)", e.err, e.Status, e.Location)
	}
	return fmt.Sprintf("%v (status %d)", e.err, e.Status)
}

func (e *StatusError) Unwrap() error { return e.err }

func (c *Client) request(ctx context.Context, method string, u *url.URL, body []byte) (*retryablehttp.Request, error) {
	var rd any
	if body != nil {
		rd = bytes.NewReader(body)
	}
	req, err := retryablehttp.NewRequestWithContext(ctx, method, u.String(), rd)
	if err != nil {
		return nil, err
	}
	req.Host = c.cfg.Host // if empty, the host of the address
	for name, value := range c.cfg.Headers {
		req.Header.Set(name, value)
	}
	if c.cfg.Username != "" {
		req.SetBasicAuth(c.cfg.Username, c.cfg.Password)
	}
	if c.force && method == c.cfg.UpdateMethod {
		req.Header.Set(api.ForceHeader, "1")
	}
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
		req.Header.Set("Content-MD5", api.ContentMD5(body))
	}
	return req, nil
}

func (c *Client) do(ctx context.Context, method string, u *url.URL, body []byte) (response, error) {
	doubtful := false
	req, err := c.request(context.WithValue(ctx, doubtKey{}, &doubtful), method, u, body)
	if err != nil {
		return response{}, Classify(ctx, err)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		if resp != nil {
			err = errors.Join(err, resp.Body.Close())
		}
		return response{}, Classify(ctx, err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxBody+1))
	if err != nil {
		if ctx.Err() != nil {
			return response{}, ctx.Err()
		}
		if resp.StatusCode != http.StatusOK {
			return response{method: method, status: resp.StatusCode, header: resp.Header, location: redirectTo(u, resp)}, nil
		}
		return response{}, fmt.Errorf("%w: %w after %d bytes", api.ErrUnavailable, errCutOff, len(b))
	}
	if len(b) > maxBody {
		return response{}, fmt.Errorf("%w: the limit is %d bytes", api.ErrTooLarge, maxBody)
	}
	return response{method: method, status: resp.StatusCode, header: resp.Header, body: b, location: redirectTo(u, resp), again: doubtful}, nil
}

func redirectTo(asked *url.URL, resp *http.Response) string {
	text := resp.Header.Get("Location")
	if text == "" || resp.StatusCode < 300 || resp.StatusCode > 399 {
		return ""
	}
	to, err := asked.Parse(text)
	if err != nil {
		return ""
	}
	return show(to)
}

func (c *Client) fail(doing string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %q: %w", doing, c.shown, err)
}
