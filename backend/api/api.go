// Package api defines what a state server and its clients have in common: the lock
// information, the errors with their HTTP status and exit code, and the rule for which
// state may follow which. It reads no files and opens no connections.
//
// The protocol is that of OpenTofu's http backend: GET, POST (or the configured update
// method), LOCK, UNLOCK and DELETE on one address.
//
// The packages of this module are not an API, and change without notice.
package api

import (
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// ForceHeader set to "1" asks the state server of tf-hosts to store a state that does not follow
// the stored one. Only an admin may do so, or everybody if the state is lost. Other servers
// ignore the header.
const ForceHeader = "Tf-Hosts-Force"

// LockInfo is OpenTofu's lock information, with the fields that are sent.
type LockInfo struct {
	ID        string    `json:"ID"`
	Operation string    `json:"Operation"`
	Info      string    `json:"Info"`
	Who       string    `json:"Who"`
	Version   string    `json:"Version"`
	Created   time.Time `json:"Created"`
	Path      string    `json:"Path"`
}

// The errors of the protocol. Other packages wrap them, so use errors.Is.
var (
	// ErrNotFound: there never was a state with this name.
	ErrNotFound = errors.New("no state")
	// ErrGone: there was a state, and it is missing, damaged or deleted.
	ErrGone = errors.New("state is lost")
	// ErrLocked: somebody else holds the lock. The response contains the holder.
	ErrLocked = errors.New("state is locked")
	// ErrNotLocked: the request needs a lock that the client does not hold.
	ErrNotLocked = errors.New("lock is not held")
	// ErrStale: the state has another lineage, or its serial is not higher.
	ErrStale = errors.New("state conflicts with the stored one")
	// ErrBadRequest: the body is not a state or a lock, or does not match its Content-MD5.
	ErrBadRequest = errors.New("bad request")
	// ErrTooLarge: the state is larger than the server allows.
	ErrTooLarge = errors.New("state is too large")
	// ErrFull: the project has used up its space on the server, or the disk is full.
	ErrFull = errors.New("state server has no space left")
	// ErrUnauthorized: the credentials are missing or wrong.
	ErrUnauthorized = errors.New("the user name or password is missing or wrong")
	// ErrForbidden: the user has no access to this state.
	ErrForbidden = errors.New("access is denied")
	// ErrUnavailable: the server runs, but cannot answer at the moment.
	ErrUnavailable = errors.New("state server is unavailable")
	// ErrUnreachable: no server answered.
	ErrUnreachable = errors.New("state server is unreachable")
	// ErrRedirect: the server answered with a redirect. tf-hosts never follows one, because
	// a redirected POST becomes a GET and the state is lost without an error.
	ErrRedirect = errors.New("state server redirects")
	// ErrNoState: the response is not a state but, for example, an HTML page.
	ErrNoState = errors.New("response is not from a state server")
	// ErrNoLocks: the server does not know the method or the address of a lock request.
	ErrNoLocks = errors.New("the server does not support this lock request")
	// ErrTLS: the certificate of the server is not trusted or does not match.
	ErrTLS = errors.New("TLS error")
)

// table maps each error to its HTTP status and exit code. If an error wraps several of
// them, the first row counts: a wrong lock ID is ErrNotLocked and has the holder, too.
var table = []struct {
	err    error
	status int
	exit   int
}{
	{ErrNotFound, http.StatusNotFound, 3},
	{ErrGone, http.StatusGone, 3},
	{ErrNotLocked, http.StatusConflict, 4},
	{ErrLocked, http.StatusLocked, 4},
	{ErrStale, http.StatusPreconditionFailed, 7},
	{ErrBadRequest, http.StatusBadRequest, 1},
	{ErrTooLarge, http.StatusRequestEntityTooLarge, 7},
	{ErrFull, http.StatusInsufficientStorage, 7},
	{ErrUnauthorized, http.StatusUnauthorized, 1},
	{ErrForbidden, http.StatusForbidden, 1},
	{ErrUnavailable, http.StatusServiceUnavailable, 5},
	{ErrUnreachable, 0, 5},
	{ErrRedirect, 0, 1},
	{ErrNoState, 0, 1},
	{ErrTLS, 0, 1},
}

// Status returns the HTTP status for an error, or 500 for one that is not in the table.
func Status(err error) int {
	for _, r := range table {
		if r.status != 0 && errors.Is(err, r.err) {
			return r.status
		}
	}
	return http.StatusInternalServerError
}

// FromStatus returns the error for an HTTP status, or nil for 200, 201 and 204. It returns
// ErrUnavailable if a retry may help: for 408, 429 and 5xx, except for 501 and 507. For a status
// that is not in the table, it returns ErrBadRequest.
func FromStatus(status int) error {
	switch {
	case status == http.StatusOK || status == http.StatusCreated || status == http.StatusNoContent:
		return nil
	case status >= 300 && status < 400:
		return ErrRedirect
	case status == http.StatusRequestTimeout || status == http.StatusTooManyRequests ||
		status >= 500 && status != http.StatusNotImplemented && status != http.StatusInsufficientStorage:
		return ErrUnavailable
	}
	for _, r := range table {
		if r.status == status {
			return r.err
		}
	}
	return ErrBadRequest
}

// ExitCode returns the exit code of the program for an error, or 1 for one that is not in
// the table.
func ExitCode(err error) int {
	for _, r := range table {
		if errors.Is(err, r.err) {
			return r.exit
		}
	}
	return 1
}

// ContentMD5 returns the value of the header Content-MD5. It detects damage, not an attack;
// the protocol has no other checksum.
func ContentMD5(body []byte) string {
	sum := md5.Sum(body)
	return base64.StdEncoding.EncodeToString(sum[:])
}

// ReadBody reads the body of a request, up to limit bytes, and checks its Content-MD5.
func ReadBody(r *http.Request, limit int64) ([]byte, error) {
	if r.ContentLength > limit {
		return nil, fmt.Errorf("%w: the limit is %d bytes", ErrTooLarge, limit)
	}
	body, err := io.ReadAll(io.LimitReader(r.Body, limit+1))
	if err != nil {
		return nil, fmt.Errorf("%w: reading body: %w", ErrBadRequest, err)
	}
	if int64(len(body)) > limit {
		return nil, fmt.Errorf("%w: the limit is %d bytes", ErrTooLarge, limit)
	}
	if want := r.Header.Get("Content-MD5"); want != "" && want != ContentMD5(body) {
		return nil, fmt.Errorf("%w: the body does not match its Content-MD5", ErrBadRequest)
	}
	return body, nil
}

// StateKey returns the name of the working directory for a backend address (FR-012). It
// replaces each of / : ? & = # @ and the space with _. A name of more than 200 bytes is cut
// and ends in a hash of the address.
func StateKey(address string) string {
	key := strings.Map(func(r rune) rune {
		if strings.ContainsRune("/:?&=#@ ", r) {
			return '_'
		}
		return r
	}, address)
	if len(key) <= 200 {
		return key
	}
	sum := sha256.Sum256([]byte(address))
	return key[:200-33] + "_" + hex.EncodeToString(sum[:16])
}
