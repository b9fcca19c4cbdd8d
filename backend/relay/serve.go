package relay

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const (
	statePath     = "/state"
	statelessPath = "/none" // of Endpoint.Stateless
)

func (r *Relay) serve(w http.ResponseWriter, req *http.Request) {
	if !r.authorized(req) {
		w.Header().Set("WWW-Authenticate", `Basic realm="tf-hosts relay"`)
		answer(w, http.StatusUnauthorized, nil)
		return
	}
	if req.URL.Path == statelessPath && req.Method == http.MethodGet {
		answer(w, http.StatusNotFound, nil)
		return
	}
	if req.URL.Path != statePath {
		answer(w, http.StatusBadRequest, nil) // 404 would mean "no state"
		return
	}
	switch req.Method {
	case http.MethodGet:
		r.get(w, req)
	case http.MethodPost:
		r.write(w, req, r.post)
	case "LOCK":
		r.write(w, req, r.lock)
	case "UNLOCK":
		r.write(w, req, r.unlock)
	default:
		answer(w, http.StatusMethodNotAllowed, nil)
	}
}

func (r *Relay) authorized(req *http.Request) bool {
	name, pass, _ := req.BasicAuth()
	got, want := sha256.Sum256([]byte(name+"\x00"+pass)), sha256.Sum256([]byte(r.endpoint.Username+"\x00"+r.endpoint.Password))
	return subtle.ConstantTimeCompare(got[:], want[:]) == 1
}

// write reads the body of a request and serves one request after the other.
func (r *Relay) write(w http.ResponseWriter, req *http.Request, serve func(http.ResponseWriter, *http.Request, []byte)) {
	body, err := api.ReadBody(req, r.cfg.MaxBytes)
	if err != nil {
		r.refuse(w, req, fmt.Errorf("reading the request of OpenTofu: %w", err))
		return
	}
	r.writes.Lock()
	defer r.writes.Unlock()
	serve(w, req, body)
}

// refuse answers OpenTofu with an error and remembers it.
//
// OpenTofu repeats requests that fail with 429 or 5xx. The relay has waited long enough
// already, so it uses other statuses. It does not use 401 and 403 either, because OpenTofu
// would blame the credentials of the relay.
func (r *Relay) refuse(w http.ResponseWriter, req *http.Request, err error) {
	r.mu.Lock()
	if errors.Is(err, api.ErrLocked) {
		r.conflict = err
	} else {
		r.err, r.conflict = err, nil
	}
	r.mu.Unlock()
	var locked *api.LockedError
	if req.Method == "LOCK" && errors.As(err, &locked) {
		var body []byte
		if locked.Holder.ID != "" { // OpenTofu waits (-lock-timeout) only if there is an ID
			body, _ = json.Marshal(locked.Holder) // a plain struct
		}
		answer(w, http.StatusLocked, body)
		return
	}
	status := api.Status(err)
	if isAway(err) || status >= 500 || status == http.StatusUnauthorized || status == http.StatusForbidden || status == http.StatusNotFound {
		status = http.StatusFailedDependency
	}
	if !errors.Is(err, api.ErrLocked) {
		op := map[string]string{http.MethodGet: opGet, http.MethodPost: opPost, "LOCK": opLock, "UNLOCK": opUnlock}[req.Method]
		r.event(tfhosts.EventWarning, op, "%v", err)
	}
	answer(w, status, nil)
}

func answer(w http.ResponseWriter, status int, body []byte) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	_, _ = w.Write(body)
}
