package relay_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/backend/store/storetest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// backend is a state server that can fail and lose its lock, and that can behave like other servers.
type backend struct {
	mu     sync.Mutex
	state  []byte
	holder []byte
	// wholeLock compares all fields of a lock for UNLOCK, and answers a write without a lock with 400
	// (nimbolus).
	wholeLock bool
	// onceOnly accepts each serial once, and answers a repetition with 412 (GitLab: 422).
	onceOnly bool
	// grantsAgain lets the holder lock again (tf-hosts).
	grantsAgain bool
	posts       int
}

func (b *backend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.mu.Lock()
	defer b.mu.Unlock()
	body, _ := io.ReadAll(r.Body)
	switch r.Method {
	case http.MethodGet:
		if b.state == nil {
			w.WriteHeader(404)
			return
		}
		_, _ = w.Write(b.state)
	case http.MethodPost:
		info, _ := api.ParseHolder(b.holder)
		if b.holder == nil || info.ID != r.URL.Query().Get("ID") {
			w.WriteHeader(map[bool]int{true: 400, false: 409}[b.wholeLock])
			return
		}
		if b.onceOnly && string(b.state) == string(body) {
			w.WriteHeader(412)
			return
		}
		b.posts++
		b.state = body
	case "LOCK":
		if asked, _ := api.ParseHolder(body); b.grantsAgain && b.holder != nil {
			if info, _ := api.ParseHolder(b.holder); info.ID == asked.ID {
				return
			}
		}
		if b.holder != nil {
			w.WriteHeader(423)
			_, _ = w.Write(b.holder)
			return
		}
		b.holder = body
	case "UNLOCK":
		got, _ := api.ParseHolder(body)
		want, _ := api.ParseHolder(b.holder)
		if b.holder == nil || got.ID != want.ID || b.wholeLock && got != want {
			w.WriteHeader(map[bool]int{true: 400, false: 409}[b.wholeLock])
			return
		}
		b.holder = nil
	}
}

func (b *backend) forget() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.holder = nil
}

func (b *backend) put(state []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.state = state
}

func (b *backend) has() (state, holder string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return string(b.state), string(b.holder)
}

// rig is a relay and its backend.
type rig struct {
	t       *testing.T
	backend *backend
	server  *foreigntest.Host // of the backend
	relay   *relay.Relay
	ep      relay.Endpoint
	journal string
}

func newRig(t *testing.T, b *backend, cfg relay.Config) *rig {
	t.Helper()
	g := &rig{t: t, backend: b, server: foreigntest.NewHost(t, foreigntest.Keep(b)), journal: t.TempDir()}
	g.server.Start()
	cfg.Upstream, cfg.JournalDir = newClient(t, g.server.URL()+"/state"), g.journal
	cfg.RetryWaitMin, cfg.RetryWaitMax = time.Millisecond, 5*time.Millisecond
	g.relay, g.ep = startRelay(t, cfg)
	return g
}

// dropped is a request that is served, but whose answer is lost.
var dropped = foreigntest.Fault{DropAfter: true}

func failed(status int) foreigntest.Fault { return foreigntest.Fault{Status: status} }

func (g *rig) do(want int, method, query, body string) string {
	g.t.Helper()
	req, err := http.NewRequest(method, g.ep.Address+query, strings.NewReader(body))
	if err != nil {
		g.t.Fatal(err)
	}
	req.Close = true // the next relay may use the same port
	req.SetBasicAuth(g.ep.Username, g.ep.Password)
	resp, err := transport(g.t, g.ep).RoundTrip(req)
	if err != nil {
		g.t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		g.t.Fatal(err)
	}
	if resp.StatusCode != want {
		g.t.Fatalf("%s through the relay = %d, want %d; last error: %v", method, resp.StatusCode, want, g.relay.LastError())
	}
	return string(b)
}

// transport trusts only the certificate of the relay, like the OpenTofu of the run.
func transport(t testing.TB, ep relay.Endpoint) *http.Transport {
	t.Helper()
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(ep.Certificate)) {
		t.Fatalf("the relay has the certificate %q", ep.Certificate)
	}
	return &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}, DisableKeepAlives: true}
}

func lockJSON(id string) string {
	return fmt.Sprintf(`{"ID":%q,"Operation":"o","Info":"","Who":"ann@box","Version":"v","Created":"2026-11-29T10:00:00Z","Path":""}`, id)
}

func state(serial uint64) string { return string(storetest.State(serial, "l", "x")) }

func TestLostAnswersAreNotSeen(t *testing.T) {
	for _, onceOnly := range []bool{false, true} {
		g := newRig(t, &backend{onceOnly: onceOnly}, relay.Config{LockInfo: `{"run_id":"r1"}`})
		g.server.Fault(foreigntest.Get, failed(502))
		g.do(404, "GET", "", "")
		g.server.Fault(foreigntest.Lock, dropped)
		g.do(200, "LOCK", "", lockJSON("a"))
		g.do(200, "LOCK", "", lockJSON("a"))
		if _, holder := g.backend.has(); !strings.Contains(holder, `run_id\":\"r1`) {
			t.Errorf("the backend's holder is %s, want the run's information in it", holder)
		}
		g.server.Fault(foreigntest.Post, failed(503), dropped, failed(502))
		g.do(200, "POST", "?ID=a", state(1))
		g.server.Fault(foreigntest.Unlock, failed(502), dropped)
		g.do(200, "UNLOCK", "", lockJSON("a"))
		if s, holder := g.backend.has(); s != state(1) || holder != "" || g.server.Left() != 0 {
			t.Errorf("the backend has %q, lock %q, %d faults left", s, holder, g.server.Left())
		}
		if err := g.relay.LastError(); err != nil {
			t.Errorf("LastError() = %v, want nil", err)
		}
	}
}

// F12: a server that only repeats the ID of the request does not name the holder.
func TestEchoedLockIsNotOurs(t *testing.T) {
	g := newRig(t, &backend{holder: []byte(lockJSON("a"))}, relay.Config{})
	g.do(423, "LOCK", "", lockJSON("a"))
	if _, ok := g.relay.LockHolder(); ok {
		t.Error("LockHolder() of an echo = true, want false")
	}
	if _, ok := g.relay.Held(); ok {
		t.Error("Held() after an echo = true, want false")
	}
}

func TestRedirectsFailWithoutRepetition(t *testing.T) {
	for _, status := range []int{301, 302, 303, 307, 308} {
		g := newRig(t, &backend{}, relay.Config{})
		for method, op := range map[string]foreigntest.Op{"GET": foreigntest.Get, "LOCK": foreigntest.Lock, "POST": foreigntest.Post} {
			g.server.Fault(op, foreigntest.Fault{Status: status, Location: "/elsewhere"})
			g.do(424, method, "", map[string]string{"LOCK": lockJSON("a"), "POST": state(1)}[method])
			if !errors.Is(g.relay.LastError(), api.ErrRedirect) || g.server.Left() != 0 {
				t.Errorf("%s answered %d: LastError() = %v, want ErrRedirect", method, status, g.relay.LastError())
			}
		}
	}
}

func TestBackendThatForgetsLocks(t *testing.T) {
	for _, wholeLock := range []bool{false, true} {
		start := func(t *testing.T) *rig {
			g := newRig(t, &backend{wholeLock: wholeLock}, relay.Config{})
			g.do(404, "GET", "", "")
			g.do(200, "LOCK", "", lockJSON("a"))
			g.do(200, "POST", "?ID=a", state(1))
			g.backend.forget()
			return g
		}
		t.Run(fmt.Sprintf("state unchanged, whole lock %v", wholeLock), func(t *testing.T) {
			g := start(t)
			g.do(200, "POST", "?ID=a", state(2))
			g.do(200, "UNLOCK", "", lockJSON("a"))
			if s, holder := g.backend.has(); s != state(2) || holder != "" {
				t.Errorf("the backend has %q, lock %q", s, holder)
			}
		})
		t.Run(fmt.Sprintf("nothing to write, whole lock %v", wholeLock), func(t *testing.T) {
			g := start(t)
			g.do(200, "UNLOCK", "", lockJSON("a"))
			if _, holder := g.backend.has(); holder != "" {
				t.Errorf("the backend's lock is %q, want none", holder)
			}
		})
		t.Run(fmt.Sprintf("another wrote, whole lock %v", wholeLock), func(t *testing.T) {
			g := start(t)
			g.backend.put(storetest.State(2, "l", "other"))
			g.do(412, "POST", "?ID=a", state(3))
			g.do(412, "POST", "?ID=a", state(4)) // the relay has the lock again, and OpenTofu sends its final state
			if s, _ := g.backend.has(); s != string(storetest.State(2, "l", "other")) {
				t.Errorf("the backend has %q, want the other's state", s)
			}
		})
		t.Run(fmt.Sprintf("another holds it, whole lock %v", wholeLock), func(t *testing.T) {
			g := start(t)
			g.backend.mu.Lock()
			g.backend.holder = []byte(lockJSON("b"))
			g.backend.mu.Unlock()
			g.do(423, "POST", "?ID=a", state(2))
			if !errors.Is(g.relay.LastError(), api.ErrLocked) {
				t.Errorf("LastError() = %v, want ErrLocked", g.relay.LastError())
			}
		})
		t.Run(fmt.Sprintf("state is gone too, whole lock %v", wholeLock), func(t *testing.T) {
			g := start(t)
			g.backend.put(nil)
			g.do(410, "POST", "?ID=a", state(2))
			g.do(410, "GET", "", "")
			if s, _ := g.backend.has(); s != "" {
				t.Errorf("the backend has %q, want nothing written", s)
			}
		})
	}
}

// GitLab answers with 500 if it has lost the lock, but also if its disk is full.
func TestBackendThatCannotWriteKeepsItsLock(t *testing.T) {
	for _, grantsAgain := range []bool{false, true} {
		var events []tfhosts.Event
		g := newRig(t, &backend{grantsAgain: grantsAgain}, relay.Config{Events: func(e tfhosts.Event) { events = append(events, e) }})
		g.do(200, "LOCK", "", lockJSON("a"))
		g.server.Fault(foreigntest.Post, foreigntest.Times(5, failed(500))...)
		g.do(200, "POST", "?ID=a", state(1))
		if slices.ContainsFunc(events, func(e tfhosts.Event) bool { return e.Op == "relay.lock" }) {
			t.Errorf("grantsAgain %t: the lock was taken again: %+v", grantsAgain, events)
		}
	}
}

func TestForceUnlockOfWholeLockServer(t *testing.T) {
	g := newRig(t, &backend{wholeLock: true, holder: []byte(lockJSON("b"))}, relay.Config{})
	idOnly := func(id string) string { return fmt.Sprintf(`{"ID":%q,"Created":"0001-01-01T00:00:00Z"}`, id) }
	g.do(400, "UNLOCK", "", idOnly("c"))
	g.do(200, "UNLOCK", "", idOnly("b"))
	if _, holder := g.backend.has(); holder != "" {
		t.Errorf("the backend's lock is %s, want none", holder)
	}
	g.do(409, "UNLOCK", "", idOnly("b"))
	if _, holder := g.backend.has(); holder != "" {
		t.Errorf("the trial lock %s was left behind", holder)
	}
}

func TestStateThatGoesBackIsRefused(t *testing.T) {
	g := newRig(t, &backend{state: []byte(state(5))}, relay.Config{})
	g.do(200, "GET", "", "")
	g.do(200, "LOCK", "", lockJSON("a"))
	g.do(412, "POST", "?ID=a", state(4))
	g.do(412, "POST", "?ID=a", string(storetest.State(6, "other", "x")))
	g.do(200, "POST", "?ID=a", state(6))
	for _, s := range [][]byte{[]byte(state(5)), storetest.State(9, "other", "x"), nil} {
		g.backend.put(s)
		g.do(410, "GET", "", "")
	}
	if api.ExitCode(g.relay.LastError()) != 3 {
		t.Errorf("ExitCode(%v) = %d, want 3", g.relay.LastError(), api.ExitCode(g.relay.LastError()))
	}
	g.backend.put([]byte("<html>"))
	g.do(424, "GET", "", "")
	if n := len(entries(t, g.journal)); n != 3 {
		t.Errorf("the journal has %d entries, want all 3 states that tofu posted", n)
	}
}

func TestReadOnlyRunStoresNoState(t *testing.T) {
	g := newRig(t, &backend{state: []byte(state(5))}, relay.Config{ReadOnly: true})
	g.do(200, "GET", "", "")
	g.do(200, "POST", "", state(6)) // a plan sends it without a lock
	if got, _ := g.backend.has(); got != state(5) || len(entries(t, g.journal)) > 0 || g.relay.LastError() != nil {
		t.Errorf("the backend has %s, the journal %d entries, the last error is %v; want the state as it was", got, len(entries(t, g.journal)), g.relay.LastError())
	}
}

func TestEmptyFirstStateIsNotStored(t *testing.T) {
	const empty = `{"version":4,"serial":1,"lineage":"l","outputs":{},"resources":[]}`
	b := &backend{}
	g := newRig(t, b, relay.Config{SkipEmpty: true})
	g.do(404, "GET", "", "")
	g.do(200, "LOCK", "", lockJSON("a"))
	g.do(200, "POST", "?ID=a", empty)
	if have, _ := b.has(); have != "" || len(entries(t, g.journal)) > 0 {
		t.Errorf("the backend has %q, the journal %d entries, want nothing", have, len(entries(t, g.journal)))
	}
	if _, ok := g.relay.LastState(); ok {
		t.Error("LastState() returned a state")
	}
	g.do(200, "POST", "?ID=a", strings.Replace(empty, `"resources":[]`, `"resources":[{}]`, 1))
	last := strings.Replace(empty, `"serial":1`, `"serial":2`, 1)
	g.do(200, "POST", "?ID=a", last) // everything was destroyed
	if have, _ := b.has(); have != last {
		t.Errorf("the backend has %q after the destroy", have)
	}
}

// OpenTofu was interrupted after the outputs, at the start of a resource.
func TestFirstStateOfAnInterruptedApplyIsNotStored(t *testing.T) {
	const nothing, one = `{"version":4,"serial":1,"lineage":"l","outputs":{"nodes":{}},"resources":[{"instances":[]}]}`,
		`{"version":4,"serial":2,"lineage":"l","outputs":{},"resources":[{"instances":[]},{"instances":[{}]}]}`
	for _, interrupted := range []bool{false, true} {
		b := &backend{}
		g := newRig(t, b, relay.Config{SkipEmpty: true})
		g.do(404, "GET", "", "")
		g.do(200, "LOCK", "", lockJSON("a"))
		if interrupted {
			g.relay.Interrupted()
		}
		g.do(200, "POST", "?ID=a", nothing)
		if have, _ := b.has(); (have == "") != interrupted {
			t.Errorf("interrupted: %v; the backend has %q", interrupted, have)
		}
		g.do(200, "POST", "?ID=a", one)
		if have, _ := b.has(); have != one {
			t.Errorf("interrupted: %v; the backend has %q, want the state with an instance", interrupted, have)
		}
	}
}

func TestEncryptedFirstStateOfAnInterruptedRunIsReported(t *testing.T) {
	const encrypted = `{"serial":1,"lineage":"l","encrypted_data":"x"}`
	for _, interrupted := range []bool{false, true} {
		var events []tfhosts.Event
		b := &backend{}
		g := newRig(t, b, relay.Config{SkipEmpty: true, Events: func(e tfhosts.Event) { events = append(events, e) }})
		g.do(404, "GET", "", "")
		g.do(200, "LOCK", "", lockJSON("a"))
		if interrupted {
			g.relay.Interrupted()
		}
		g.do(200, "POST", "?ID=a", encrypted)
		if have, _ := b.has(); have != encrypted || (len(events) > 0) != interrupted {
			t.Errorf("interrupted: %v; the backend has %q, events: %v", interrupted, have, events)
		}
	}
}

func entries(t *testing.T, dir string) []relay.Entry {
	t.Helper()
	list, err := relay.ReadJournal(dir)
	if err != nil {
		t.Fatal(err)
	}
	return list
}

// A state is saved in the journal before it is sent. If the disk is full, it is sent without a copy:
// OpenTofu could not save it either, and the state would be lost.
func TestJournalComesFirst(t *testing.T) {
	var ops []string
	failing := ""
	g := newRig(t, &backend{}, relay.Config{Fault: func(op string) error {
		ops = append(ops, op)
		if op == failing {
			return errors.New("disk full")
		}
		return nil
	}})
	g.do(200, "LOCK", "", lockJSON("a"))
	failing, ops = "relay.post", nil
	g.do(424, "POST", "?ID=a", state(1))
	if got := strings.Join(ops, " "); got != "journal.write journal.sync journal.rename journal.dirsync relay.post" {
		t.Errorf("ops of a POST = %q", got)
	}
	if s, _ := g.backend.has(); s != "" || len(entries(t, g.journal)) == 0 {
		t.Errorf("the backend has %q, want nothing; the journal has %d entries", s, len(entries(t, g.journal)))
	}
	failing = ""
	g.do(200, "POST", "?ID=a", state(1))
	for i, op := range []string{"journal.write", "journal.sync", "journal.rename", "journal.dirsync"} {
		failing = op
		g.do(200, "POST", "?ID=a", state(uint64(2+i)))
		if s, _ := g.backend.has(); s != state(uint64(2+i)) {
			t.Errorf("the backend has %q after a failed %s, want serial %d", s, op, 2+i)
		}
	}
	failing = ""
	g.do(200, "POST", "?ID=a", state(9))
	list := entries(t, g.journal)
	b, err := os.ReadFile(list[len(list)-1].Path)
	if err != nil || string(b) != state(9) {
		t.Errorf("the last journal entry is %q, %v", b, err)
	}
	if fi, err := os.Stat(list[0].Path); err != nil || fi.Mode().Perm() != 0o600 {
		t.Errorf("mode of an entry = %v, %v, want 0600", fi.Mode(), err)
	}
}

// An OpenTofu that was interrupted twice may do this. GitLab would answer with 500, which means "try again" elsewhere.
func TestStateAfterTheUnlockIsOnlyInTheJournal(t *testing.T) {
	g := newRig(t, &backend{}, relay.Config{})
	g.do(200, "LOCK", "", lockJSON("a"))
	g.do(200, "POST", "?ID=a", state(1))
	g.do(200, "UNLOCK", "", lockJSON("a"))
	g.server.Fault(foreigntest.Post, failed(http.StatusInternalServerError))
	g.do(409, "POST", "?ID=a", state(2))
	if g.server.Left() != 1 {
		t.Error("the backend got the state")
	}
	g.server.Calm()
	list := entries(t, g.journal)
	if b, err := os.ReadFile(list[len(list)-1].Path); err != nil || string(b) != state(2) {
		t.Errorf("the last journal entry is %q, %v", b, err)
	}
	g.do(200, "LOCK", "", lockJSON("b"))
	g.do(200, "POST", "?ID=b", state(2))
}

func TestJournalKeepsTheNewest(t *testing.T) {
	dir := t.TempDir()
	j, err := relay.OpenJournal(dir, "run_1/x", nil)
	if err != nil {
		t.Fatal(err)
	}
	for n := range uint64(relay.JournalEntries + 5) {
		if _, err := j.Write("journal", n, []byte(state(n))); err != nil {
			t.Fatal(err)
		}
	}
	if err := j.Prune(); err != nil {
		t.Fatal(err)
	}
	list := entries(t, dir)
	if len(list) != relay.JournalEntries || list[0].Serial != 5 || list[0].RunID != "run-1-x" {
		t.Errorf("journal = %d entries from %+v, want %d from serial 5", len(list), list[0], relay.JournalEntries)
	}
}

// The clock was wrong when the old entries were written. The new entry must still be the last one to
// be removed.
func TestJournalKeepsANewEntryAfterTheClockWentBack(t *testing.T) {
	dir := t.TempDir()
	for n := range relay.JournalEntries {
		name := fmt.Sprintf("20991231T235959.%09dZ_ahead_%010d.tfstate", n, n)
		if err := os.WriteFile(filepath.Join(dir, name), []byte(state(uint64(n))), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	j, err := relay.OpenJournal(dir, "now", nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := j.Write("journal", 100, []byte(state(100))); err != nil {
		t.Fatal(err)
	}
	if err := j.Prune(); err != nil {
		t.Fatal(err)
	}
	if list := entries(t, dir); list[len(list)-1].Serial != 100 {
		t.Errorf("the journal ends with serial %d, want the state that was written last, 100", list[len(list)-1].Serial)
	}
}

// upstream is an Upstream of two functions.
type upstream struct {
	get  func() ([]byte, error)
	post func() error
}

func (u upstream) Get(context.Context) ([]byte, error)        { return u.get() }
func (u upstream) Post(context.Context, string, []byte) error { return u.post() }
func (u upstream) Lock(context.Context, api.LockInfo) error   { return nil }
func (u upstream) Unlock(context.Context, api.LockInfo) error { return nil }

func TestRelayNeedsCredentials(t *testing.T) {
	g := newRig(t, &backend{state: []byte(state(1))}, relay.Config{})
	good := g.ep
	if len(good.Password) < 26 || !strings.HasPrefix(good.Address, "https://127.0.0.1:") {
		t.Errorf("endpoint %q with a password of %d characters", good.Address, len(good.Password))
	}
	for _, c := range [][2]string{{"", ""}, {good.Username, ""}, {good.Username, "x"}, {"x", good.Password}} {
		g.ep.Username, g.ep.Password = c[0], c[1]
		for _, method := range []string{"GET", "POST", "LOCK", "UNLOCK"} {
			g.do(401, method, "", lockJSON("a"))
		}
	}
	g.ep = good
	g.ep.Address = strings.TrimSuffix(good.Address, "state")
	g.do(400, "GET", "other", "")
}

// A new relay for an OpenTofu that is still running has the same address, and can release its lock.
func TestRelayStartsAgain(t *testing.T) {
	b := &backend{wholeLock: true}
	g := newRig(t, b, relay.Config{LockInfo: "the run r1"})
	g.do(200, "LOCK", "", lockJSON("a"))
	held, ok := g.relay.Held()
	if !ok {
		t.Fatal("Held() = false")
	}
	if err := g.relay.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	again := newRig(t, b, relay.Config{Port: g.ep.Port, Username: g.ep.Username, Password: g.ep.Password, Held: &held})
	if again.ep != g.ep {
		t.Errorf("endpoint = %+v, want %+v", again.ep, g.ep)
	}
	again.do(200, "POST", "?ID=a", state(1))
	again.do(200, "UNLOCK", "", lockJSON("a"))
	if _, holder := b.has(); holder != "" {
		t.Errorf("the backend's lock is %s, want none", holder)
	}
	if held.Info != "the run r1" {
		t.Errorf("the lock's Info = %q, want the run's", held.Info)
	}
}

// Close does not wait forever for a write to a backend that is away.
func TestCloseGivesUp(t *testing.T) {
	away := make(chan struct{})
	var once sync.Once
	r, ep := startRelay(t, relay.Config{
		RetryWaitMin: time.Hour, RetryWaitMax: time.Hour,
		Upstream: upstream{get: func() ([]byte, error) { return []byte(state(1)), nil }, post: func() error {
			once.Do(func() { close(away) })
			return api.ErrUnreachable
		}},
	})
	g := &rig{t: t, relay: r, ep: ep}
	g.do(200, "GET", "", "")
	posted, tofu := make(chan struct{}), transport(t, ep)
	go func() {
		defer close(posted)
		req, err := http.NewRequest(http.MethodPost, ep.Address, strings.NewReader(state(2)))
		if err != nil {
			t.Error(err)
			return
		}
		req.SetBasicAuth(ep.Username, ep.Password)
		if resp, err := tofu.RoundTrip(req); err == nil {
			defer resp.Body.Close()
			t.Errorf("a POST that was given up = %d, want a broken connection", resp.StatusCode)
		}
	}()
	<-away
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := r.Close(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Close() = %v, want the end of its context", err)
	}
	<-posted
}
