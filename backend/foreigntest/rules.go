// Package foreigntest has stand-ins for other state servers, for tests: GitLab and
// nimbolus/terraform-backend. A Host runs any server and makes its requests fail.
//
// No setting makes the real servers lose an answer, forget a lock or redirect. The stand-ins
// follow the sources of the servers: gitlabhq/gitlabhq lib/api/terraform/state.rb (18.x) and
// nimbolus/terraform-backend af06f2c. They keep everything in memory.
//
//	host := foreigntest.NewHost(tb, foreigntest.Keep(foreigntest.NewGitLab("ann")))
//	host.Fault(foreigntest.Post, foreigntest.Fault{DropAfter: true})
package foreigntest

import (
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
)

// GitLab has one state, at any address. POST and DELETE to ADDRESS/lock lock and unlock it.
//   - If the state is locked, every lock is refused, even with the same ID. The 409 has the ID, the
//     login and the time of the holder, and the other fields of the request.
//   - An unlock with another ID is refused with 409. An unlock without an ID always succeeds.
//   - A write with another lock than the current one is refused with 500.
//   - A state needs a serial, and each serial is accepted once. Otherwise the answer is 422. A GET
//     returns the state with the highest serial. The lineage does not matter.
type GitLab struct {
	login string

	mu     sync.Mutex
	exists bool
	states map[uint64][]byte
	holder *api.LockInfo
}

// NewGitLab returns a GitLab. login is the holder of its locks.
func NewGitLab(login string) *GitLab {
	return &GitLab{login: login, states: map[uint64][]byte{}}
}

// Forget releases the lock, as people can do in the web interface.
func (g *GitLab) Forget() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.holder = nil
}

func (g *GitLab) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	lock := strings.HasSuffix(r.URL.Path, "/lock")
	switch {
	case lock && r.Method == http.MethodPost:
		g.lock(w, body)
	case lock && r.Method == http.MethodDelete:
		g.unlock(w, body)
	case r.Method == http.MethodGet && !lock:
		g.get(w)
	case r.Method == http.MethodPost:
		g.post(w, r.URL.Query().Get("ID"), body)
	default:
		w.WriteHeader(http.StatusMethodNotAllowed)
	}
}

func (g *GitLab) lock(w http.ResponseWriter, body []byte) {
	info, ok := api.ParseHolder(body)
	if !ok {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	g.exists = true
	status := http.StatusConflict
	if g.holder == nil {
		g.holder = &api.LockInfo{ID: info.ID, Who: g.login, Created: time.Now().UTC()}
		status = http.StatusOK
	}
	info.ID, info.Who, info.Created = g.holder.ID, g.holder.Who, g.holder.Created
	writeJSON(w, status, info)
}

func (g *GitLab) unlock(w http.ResponseWriter, body []byte) {
	info, ok := api.ParseHolder(body)
	if ok && (g.holder == nil || g.holder.ID != info.ID) {
		w.WriteHeader(http.StatusConflict)
		return
	}
	g.holder = nil
	w.WriteHeader(http.StatusOK)
}

func (g *GitLab) get(w http.ResponseWriter) {
	switch {
	case len(g.states) > 0:
		highest := slices.Max(slices.Collect(maps.Keys(g.states)))
		w.Write(g.states[highest])
	case g.exists: // by a lock
		w.WriteHeader(http.StatusNoContent)
	default:
		w.WriteHeader(http.StatusNotFound)
	}
}

func (g *GitLab) post(w http.ResponseWriter, id string, body []byte) {
	held := ""
	if g.holder != nil {
		held = g.holder.ID
	}
	var state struct{ Serial *uint64 }
	switch err := json.Unmarshal(body, &state); {
	case len(body) == 0:
		w.WriteHeader(http.StatusNoContent)
	case err != nil || state.Serial == nil:
		w.WriteHeader(http.StatusUnprocessableEntity)
	case id != held:
		w.WriteHeader(http.StatusInternalServerError)
	case g.states[*state.Serial] != nil:
		w.WriteHeader(http.StatusUnprocessableEntity)
	default:
		g.exists, g.states[*state.Serial] = true, body
		w.WriteHeader(http.StatusOK)
	}
}

// Nimbolus has a state for each pair of path and password. A wrong password leads to another, empty
// state.
//   - A path other than /state/PROJECT/NAME gets 404, with any method.
//   - A request without a login, or of another user than NimbolusUser, gets 403.
//   - The same lock information can lock again. Any other gets 423 with the holder.
//   - An unlock must have all fields of the lock, and not only its ID. Otherwise the answer is 400,
//     also if the state is not locked.
//   - A write without the current lock is refused with 400. The serial, the lineage and the form of a
//     state do not matter.
//   - The locks are in memory.
type Nimbolus struct {
	mu     sync.Mutex
	states map[string][]byte
	locks  map[string]api.LockInfo
}

// NimbolusUser is the user name that selects a login by password. NimbolusPassword is the password that Host.Direct sends.
const (
	NimbolusUser     = "basic"
	NimbolusPassword = "password-of-the-stand-in"
)

// NewNimbolus returns a Nimbolus.
func NewNimbolus() *Nimbolus {
	return &Nimbolus{states: map[string][]byte{}, locks: map[string]api.LockInfo{}}
}

// Forget releases all locks, like a restart.
func (n *Nimbolus) Forget() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.locks = map[string]api.LockInfo{}
}

func (n *Nimbolus) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	if isState, _ := path.Match("/state/?*/?*", r.URL.Path); !isState { // the pattern is valid
		http.NotFound(w, r)
		return
	}
	user, password, _ := r.BasicAuth()
	if user != NimbolusUser {
		w.WriteHeader(http.StatusForbidden)
		return
	}
	key := r.URL.Path + "\x00" + password
	n.mu.Lock()
	defer n.mu.Unlock()
	holder, held := n.locks[key]
	info, ok := api.ParseHolder(body)
	same := held && holder.Created.Equal(info.Created)
	if same {
		info.Created = holder.Created
		same = info == holder
	}
	switch r.Method {
	case http.MethodGet:
		state, ok := n.states[key]
		if !ok {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		w.Write(state)
	case http.MethodPost:
		if !held || holder.ID != r.URL.Query().Get("ID") {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		n.states[key] = body
	case "LOCK":
		switch {
		case !ok:
			w.WriteHeader(http.StatusBadRequest)
		case held && !same:
			writeJSON(w, http.StatusLocked, holder)
		default:
			n.locks[key] = info
		}
	case "UNLOCK":
		if !same {
			if held {
				info = holder
			}
			writeJSON(w, http.StatusBadRequest, info)
			return
		}
		delete(n.locks, key)
	default:
		w.WriteHeader(http.StatusNotImplemented)
	}
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // the client may be gone
}
