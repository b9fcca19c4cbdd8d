package server_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/backend/store/storetest"
)

func state(serial uint64, text string) string { return string(storetest.State(serial, "l", text)) }

// ci and ops can both use project1, and can both read the ID of a lock.
func TestUserCannotReleaseAnotherUsersLock(t *testing.T) {
	f := newFixture(t, store.FilesConfig{}, server.Config{})
	ci, root := f.as("ci", "pw-ci"), f.as("root", "pw-root")
	f.do("LOCK", path, lockBody("a")).want(t, 200)
	f.do("POST", path+"?ID=a", state(1, "x")).want(t, 200)
	for range 2 {
		var holder api.LockInfo
		if err := json.Unmarshal(ci.do("GET", path+"/lock", "").body, &holder); err != nil || holder.ID != "a" {
			t.Fatalf("holder = %+v, %v", holder, err)
		}
		ci.do("UNLOCK", path, lockBody("a")).want(t, 403)
		ci.do("UNLOCK", path+"?force=1", `{"ID":"a"}`).want(t, 403)
		ci.do("DELETE", path+"/lock?ID=a", "").want(t, 403)
		ci.do("POST", path+"/unlock", lockBody("a")).want(t, 403)
		// The same goes for taking the lock again, and for writing and deleting under it.
		ci.do("LOCK", path, lockBody("a")).want(t, 423)
		ci.do("POST", path+"?ID=a", state(2, "x")).want(t, 423)
		ci.do("DELETE", path+"?ID=a", "").want(t, 423)
		f.restart(t)
	}
	f.do("POST", path+"?ID=a", state(2, "x")).want(t, 200)
	f.do("UNLOCK", path, `{"ID":"a"}`).want(t, 200) // force-unlock by the same user
	ci.do("LOCK", path, lockBody("b")).want(t, 200)
	f.do("UNLOCK", path, `{"ID":"b"}`).want(t, 403)
	root.do("UNLOCK", path, `{"ID":"b"}`).want(t, 200)
	if !strings.Contains(f.log.String(), "released") {
		t.Error("the log does not show that an admin released a lock of another user")
	}
}

// A lock that was taken while the server needed no login has no owner.
func TestLockWithoutAnOwnerCanBeReleased(t *testing.T) {
	f := newFixture(t, store.FilesConfig{}, server.Config{})
	err := f.store.Update(t.Context(), "project1/example", func(tx store.Tx) error {
		return tx.PutLock(store.Lock{Holder: &api.LockInfo{ID: "a"}})
	})
	if err != nil {
		t.Fatal(err)
	}
	f.do("POST", path+"?ID=a", state(1, "x")).want(t, 200)
	f.do("UNLOCK", path, `{"ID":"a"}`).want(t, 200)
}

func TestDeleteDoesNotAllowAnOlderState(t *testing.T) {
	f := newFixture(t, store.FilesConfig{}, server.Config{})
	admin := f.as("root", "pw-root")
	force := http.Header{api.ForceHeader: {"1"}}
	f.header, admin.header = force, force
	f.do("LOCK", path, lockBody("a")).want(t, 200)
	for serial := range uint64(4) {
		f.do("POST", path+"?ID=a", state(serial, "x")).want(t, 200)
	}
	f.do("DELETE", path+"?ID=a", "").want(t, 200)
	f.do("POST", path+"?ID=a", state(2, "x")).want(t, 412)
	f.do("POST", path+"?ID=a", state(3, "another")).want(t, 412)
	f.do("GET", path, "").want(t, 410)
	// The same goes for a state in between that the server does not know.
	f.do("POST", path+"?ID=a", string(storetest.State(1, "new", "x"))).want(t, 200)
	f.do("DELETE", path+"?ID=a", "").want(t, 200)
	f.do("POST", path+"?ID=a", state(2, "x")).want(t, 412)
	// The last state and a newer one are accepted.
	f.do("POST", path+"?ID=a", state(3, "x")).want(t, 200)
	f.do("DELETE", path+"?ID=a", "").want(t, 200)
	f.do("POST", path+"?ID=a", state(4, "x")).want(t, 200)
	f.do("DELETE", path+"?ID=a", "").want(t, 200)
	admin.do("POST", path+"?ID=a", state(2, "x")).want(t, 200)
}

func TestEmptyListOfProjectsMeansNone(t *testing.T) {
	file := filepath.Join(t.TempDir(), "users.json")
	text := `[{"name":"none","password":"p","projects":[]},{"name":"one","password":"p","projects":["project1"]},{"name":"all","password":"p"}]`
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	users, err := server.ReadUsers(file)
	if err != nil {
		t.Fatal(err)
	}
	st := openStore(t, store.FilesConfig{})
	h, err := server.New(server.Config{Store: st, Users: users})
	if err != nil {
		t.Fatal(err)
	}
	for user, want := range map[string][2]int{"none": {403, 403}, "one": {404, 403}, "all": {404, 404}} {
		for i, p := range []string{path, "/state/project2/example"} {
			if got := ask(h, "GET", p, "", user, "p"); got.Code != want[i] {
				t.Errorf("GET %s by %q = %d, want %d", p, user, got.Code, want[i])
			}
		}
	}
}

func openStore(t *testing.T, cfg store.FilesConfig) store.Store {
	t.Helper()
	cfg.Init = true
	st, err := store.OpenFiles(t.TempDir(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { st.Close() })
	return st
}

// ask sends a request directly to the handler.
func ask(h http.Handler, method, target, body, name, pass string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, "http://127.0.0.1:8080"+target, strings.NewReader(body))
	if name != "" {
		r.SetBasicAuth(name, pass)
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

func TestOneUserCannotFillTheDisk(t *testing.T) {
	const limit = 512 << 10
	f := newFixture(t, store.FilesConfig{ProjectBytes: limit}, server.Config{})
	// By new versions of one state, all of which are young enough to be kept.
	f.do("LOCK", path, lockBody("a")).want(t, 200)
	serial, refused := uint64(0), answer{}
	for ; serial < 1000 && refused.status == 0; serial++ {
		if a := f.do("POST", path+"?ID=a", state(serial, strings.Repeat("x", maxBytes/2))); a.status != 200 {
			refused = a
		}
	}
	refused.want(t, 507)
	if got := f.do("GET", path, ""); string(got.body) != state(serial-2, strings.Repeat("x", maxBytes/2)) {
		t.Errorf("after the refusal the state is %d %.40q, want the one of serial %d", got.status, got.body, serial-2)
	}
	// By locks of new states.
	f.do("LOCK", "/state/project1/another", lockBody("a")).want(t, 507)
	f.restart(t)
	f.do("POST", path+"?ID=a", state(serial, "x")).want(t, 507)
	// Other projects still work, and the lock can be released.
	f.do("LOCK", "/state/project2/example", lockBody("a")).want(t, 200)
	f.do("POST", "/state/project2/example?ID=a", state(1, "x")).want(t, 200)
	f.do("UNLOCK", path, lockBody("a")).want(t, 200)
	var size int64
	err := filepath.WalkDir(filepath.Join(f.dir, "project1"), func(_ string, d os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		fi, err := d.Info()
		if err == nil {
			size += fi.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return err
	})
	if err != nil || size > limit {
		t.Errorf("the project takes %d bytes, %v, want at most %d", size, err, limit)
	}
}

// A full disk has its own status. If it were a normal server error, clients would retry for minutes,
// with the state only in their memory.
func TestFullDiskHasItsOwnStatus(t *testing.T) {
	var full atomic.Bool
	st := openStore(t, store.FilesConfig{Fault: func(op string) error {
		if full.Load() && op == "store.version.write" {
			return fmt.Errorf("writing: %w", syscall.ENOSPC)
		}
		return nil
	}})
	h, err := server.New(server.Config{Store: st, Insecure: true})
	if err != nil {
		t.Fatal(err)
	}
	if got := ask(h, "LOCK", path, lockBody("a"), "", ""); got.Code != 200 {
		t.Fatalf("LOCK = %d", got.Code)
	}
	full.Store(true)
	if got := ask(h, "POST", path+"?ID=a", state(1, "x"), "", ""); got.Code != 507 || !errors.Is(api.FromStatus(got.Code), api.ErrFull) {
		t.Errorf("POST on a full disk = %d %q, want 507", got.Code, got.Body)
	}
	full.Store(false)
	if got := ask(h, "POST", path+"?ID=a", state(1, "x"), "", ""); got.Code != 200 {
		t.Errorf("POST after that = %d %q, want 200", got.Code, got.Body)
	}
}

func TestPasswordGuessesAreSlowedDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := guarded(t, false)
		login := func(addr, name, pass string) int {
			r := httptest.NewRequest("GET", path, nil)
			r.RemoteAddr = addr
			r.SetBasicAuth(name, pass)
			w := httptest.NewRecorder()
			h.ServeHTTP(w, r)
			return w.Code
		}
		const attacker, user = "192.0.2.1:1000", "192.0.2.2:1000"
		start := time.Now()
		var tried atomic.Int32
		// For a minute, a hundred parallel guesses come from one address.
		for range 100 {
			go func() {
				for time.Since(start) < time.Minute && tried.Load() < 5000 {
					switch code := login(attacker, "ops", "guess"); code {
					case 401:
						tried.Add(1)
					case 429:
						time.Sleep(time.Second)
					default:
						t.Errorf("a wrong password = %d", code)
					}
				}
			}()
		}
		time.Sleep(30 * time.Second)
		// The user at another address does not wait, and other users at this address do not either.
		for _, who := range [][3]string{{user, "ops", "pw"}, {attacker, "ci", "pw"}} {
			before := time.Now()
			if code := login(who[0], who[1], who[2]); code != 404 || time.Since(before) != 0 {
				t.Errorf("the right password of %s from %s = %d after %s, want 404 at once", who[1], who[0], code, time.Since(before))
			}
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		// The first hundred may arrive before any login has failed.
		if n := tried.Load(); n > 100+10*61 {
			t.Errorf("%d passwords were tried in a minute, want at most 10 a second after the first", n)
		}
		// At the address of the attacker, the user can log in after the delay.
		login(attacker, "ops", "guess")
		before := time.Now()
		if code := login(attacker, "ops", "pw"); code != 404 || time.Since(before) != time.Second {
			t.Errorf("the right password from the attacker's address = %d after %s, want 404 after 1 s", code, time.Since(before))
		}
	})
}

func guarded(t *testing.T, behindProxy bool) http.Handler {
	t.Helper()
	h, err := server.New(server.Config{
		Store: openStore(t, store.FilesConfig{}), BehindProxy: behindProxy,
		Users: []server.User{{Name: "ops", Password: "pw"}, {Name: "ci", Password: "pw"}},
	})
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// All clients of a proxy have the address of the proxy. A guesser delays a user only if the proxy saw
// the same address for both, even if the guesser sends other addresses.
func TestGuessesBehindAProxy(t *testing.T) {
	for _, behind := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			h := guarded(t, behind)
			login := func(forwarded, pass string) (waited bool) {
				r := httptest.NewRequest("GET", path, nil)
				r.RemoteAddr = "127.0.0.1:1000"
				r.Header["X-Forwarded-For"] = []string{forwarded}
				r.SetBasicAuth("ops", pass)
				before := time.Now()
				h.ServeHTTP(httptest.NewRecorder(), r)
				return time.Since(before) > 0
			}
			login("2001:db8::1", "guess")
			if !login("198.51.100.7, 2001:db8::2", "guess") {
				t.Errorf("behind a proxy %v: a guesser who made up an address did not wait", behind)
			}
			if waited := login("192.0.2.2", "pw"); waited == behind {
				t.Errorf("behind a proxy %v: the user waited: %v", behind, waited)
			}
		})
	}
}

// The requests are those of Firefox 140 for a page of evil.example: a form that posts to loopback, and
// a script whose own name now resolves to loopback.
func TestWebPageCannotWriteAState(t *testing.T) {
	st := openStore(t, store.FilesConfig{})
	send := func(h http.Handler, method, host, body string, header map[string]string) int {
		r := httptest.NewRequest(method, "http://"+host+path, strings.NewReader(body))
		for k, v := range header {
			r.Header.Set(k, v)
		}
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		return w.Code
	}
	open, err := server.New(server.Config{Store: st, Insecure: true, AllowUnlockedWrites: true})
	if err != nil {
		t.Fatal(err)
	}
	form := map[string]string{
		"Origin": "http://evil.example", "Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "no-cors",
		"Sec-Fetch-Dest": "empty", "Content-Type": "text/plain;charset=UTF-8",
	}
	old := map[string]string{"Origin": "http://evil.example"} // a browser without Sec-Fetch-Site
	rebound := map[string]string{"Origin": "http://evil.example:8080", "Sec-Fetch-Site": "same-origin", "Sec-Fetch-Mode": "cors"}
	for _, tt := range []struct {
		name, method, host string
		header             map[string]string
	}{
		{"a form", "POST", "127.0.0.1:8080", form},
		{"a form to localhost", "POST", "localhost:8080", form},
		{"an old browser", "POST", "127.0.0.1:8080", old},
		{"a rebound name writes", "POST", "evil.example:8080", rebound},
		{"a rebound name locks", "LOCK", "evil.example:8080", rebound},
		{"a rebound name reads", "GET", "evil.example:8080", map[string]string{"Sec-Fetch-Site": "same-origin"}},
		{"a name that begins like loopback", "GET", "127.0.0.1.evil.example:8080", nil},
	} {
		if got := send(open, tt.method, tt.host, state(1, "x"), tt.header); got != 403 {
			t.Errorf("%s: %s to %s = %d, want 403", tt.name, tt.method, tt.host, got)
		}
	}
	if _, err := st.Get(t.Context(), "project1/example"); !errors.Is(err, api.ErrNotFound) {
		t.Errorf("a web page wrote a state: %v", err)
	}
	for _, host := range []string{"127.0.0.1:8080", "localhost:8080", "[::1]:8080", "127.0.0.2", "LOCALHOST", "[::1]"} {
		if got := send(open, "GET", host, "", nil); got != 404 {
			t.Errorf("OpenTofu to %s = %d, want 404", host, got)
		}
	}
	// A browser may remember the password of a user who looked at a state. With credentials, the server
	// answers to every name.
	withUsers, err := server.New(server.Config{Store: st, AllowUnlockedWrites: true, Users: []server.User{{Name: "ops", Password: "pw"}}})
	if err != nil {
		t.Fatal(err)
	}
	form["Authorization"] = "Basic b3BzOnB3"
	if got := send(withUsers, "POST", "states.example.org", state(1, "x"), form); got != 403 {
		t.Errorf("a form with the remembered password = %d, want 403", got)
	}
	if got := send(withUsers, "POST", "states.example.org", state(1, "x"), map[string]string{"Authorization": "Basic b3BzOnB3"}); got != 200 {
		t.Errorf("OpenTofu with the password = %d, want 200", got)
	}
}
