package doctor

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

const (
	testPassword = "pw-that-must-not-show"
	testState    = `{"version":4,"serial":3,"lineage":"l","resources":[{}]}`
)

func byCheck(t *testing.T, results []Result) map[string]Result {
	t.Helper()
	got := map[string]Result{}
	for _, r := range results {
		if strings.Contains(r.Message+r.Hint, testPassword) {
			t.Errorf("the password is in %+v", r)
		}
		if (r.Level == OK) != (r.Hint == "") {
			t.Errorf("%s is %s with the hint %q", r.Check, r.Level, r.Hint)
		}
		got[r.Check] = r
	}
	return got
}

// want is what a Result must have: a level, and texts in its message and hint that are not prose,
// such as names and commands. An empty level means that there must be no result.
type want struct {
	level         Level
	message, hint string
}

func (w want) check(t *testing.T, got map[string]Result, check string) {
	t.Helper()
	r, ok := got[check]
	if w.level == "" {
		if ok {
			t.Errorf("%s = %+v, want none", check, r)
		}
		return
	}
	if r.Level != w.level || !strings.Contains(r.Message, w.message) || !strings.Contains(r.Hint, w.hint) {
		t.Errorf("%s = %+v, want %+v", check, r, w)
	}
}

// ourServer returns the real state server with a state and a lock.
func ourServer(t *testing.T, state string, lock *api.LockInfo) http.Handler {
	t.Helper()
	files, err := store.OpenFiles(t.TempDir(), store.FilesConfig{Init: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { files.Close() })
	srv, err := server.New(server.Config{Store: files, Users: []server.User{{Name: "ops", Password: testPassword}}})
	if err != nil {
		t.Fatal(err)
	}
	hs := httptest.NewServer(srv)
	defer hs.Close()
	c, err := client.New(client.Config{Address: hs.URL + "/state/p/n", Username: "ops", Password: testPassword})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx := context.Background()
	if state != "" {
		info := client.NewLockInfo("test", "")
		if err := c.Lock(ctx, info); err != nil {
			t.Fatal(err)
		}
		if err := c.Post(ctx, info.ID, []byte(state)); err != nil {
			t.Fatal(err)
		}
		if err := c.Unlock(ctx, info); err != nil {
			t.Fatal(err)
		}
	}
	if lock != nil {
		if err := c.Lock(ctx, *lock); err != nil {
			t.Fatal(err)
		}
	}
	return srv
}

// scripted answers each method with its handler, and others with 404.
func scripted(answers map[string]http.HandlerFunc) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if h := answers[r.Method]; h != nil {
			h(w, r)
			return
		}
		w.WriteHeader(http.StatusNotFound)
	})
}

func answer(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		io.WriteString(w, body)
	}
}

// lenient returns a server whose lock breaks the rules.
func lenient(second int, holder bool, unlock int) http.Handler {
	var mu sync.Mutex
	var held []byte
	return scripted(map[string]http.HandlerFunc{
		"GET": answer(http.StatusOK, testState),
		"LOCK": func(w http.ResponseWriter, r *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			body, _ := io.ReadAll(r.Body)
			if held == nil {
				held = body
				return
			}
			w.WriteHeader(second)
			if holder {
				w.Write(held)
			}
		},
		"UNLOCK": answer(unlock, ""),
	})
}

func at(d time.Duration) http.Handler {
	next := lenient(423, true, 200)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Date", time.Now().Add(d).UTC().Format(http.TimeFormat))
		next.ServeHTTP(w, r)
	})
}

// deadRun returns the lock's Info of a run on this machine whose process has ended.
func deadRun(t *testing.T) string {
	t.Helper()
	cmd := exec.Command("true")
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		t.Fatal(err)
	}
	namespace, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		t.Fatal(err)
	}
	info, err := json.Marshal(workdir.Run{
		RunID: "dead", BootID: strings.TrimSpace(string(boot)), PIDNamespace: namespace, PID: cmd.Process.Pid, StartTime: 1,
	})
	if err != nil {
		t.Fatal(err)
	}
	return string(info)
}

func TestBackend(t *testing.T) {
	foreign := client.NewLockInfo("apply", "")
	foreign.Who = "ann@elsewhere"
	bare, own := client.NewLockInfo("apply", ""), client.NewLockInfo("apply", deadRun(t))
	const lock, stored, clock, place = "backend lock", "backend state", "backend clock", "state server"
	good := map[string]want{
		place: {level: OK}, stored: {level: OK}, clock: {level: OK}, lock: {level: OK},
	}
	lost := t.TempDir()
	for _, tt := range []struct {
		name     string
		handler  http.Handler
		password string
		limit    time.Duration
		ledger   bool
		local    bool
		want     map[string]want
	}{
		{name: "no state yet", handler: ourServer(t, "", nil), want: good},
		{name: "a state", handler: ourServer(t, testState, nil), want: good},
		{name: "state is gone", handler: ourServer(t, "", nil), ledger: true, want: map[string]want{
			place: {level: OK}, stored: {Fail, "7", "tf-hosts state restore"},
		}},
		{name: "bootstrap stopped before the migration", handler: ourServer(t, "", nil), local: true, want: map[string]want{
			place: {level: OK}, stored: {Fail, "", "BOOTSTRAP=1 tf-hosts apply"},
		}},
		{name: "locked by another user", handler: ourServer(t, testState, &foreign), want: map[string]want{
			lock: {Warn, "ann@elsewhere", "tf-hosts force-unlock " + foreign.ID},
		}},
		{name: "locked by a tofu without tf-hosts", handler: ourServer(t, testState, &bare), want: map[string]want{
			lock: {Warn, bare.ID, "tf-hosts force-unlock " + bare.ID},
		}},
		{name: "locked by our own dead run", handler: ourServer(t, testState, &own), want: map[string]want{
			lock: {Warn, own.ID, "TF_RECLAIM_OWN_LOCK=1"},
		}},
		{name: "wrong password", handler: ourServer(t, testState, nil), password: "wrong", want: map[string]want{
			place: {Fail, "", "password_file"}, lock: {}, stored: {}, clock: {},
		}},
		{name: "redirect", handler: http.RedirectHandler("https://real.example/state/p/n?token="+testPassword, http.StatusMovedPermanently), want: map[string]want{
			place: {Fail, "https://real.example/state/p/n", ""}, lock: {},
		}},
		{name: "a web page", handler: scripted(map[string]http.HandlerFunc{"GET": answer(200, "<html>welcome</html>")}), want: map[string]want{
			place: {Fail, "", "http_backend.address"}, lock: {},
		}},
		{name: "404 to everything", handler: scripted(nil), want: map[string]want{
			place: {Fail, "", "http_backend.address"}, lock: {},
		}},
		{name: "502", handler: scripted(map[string]http.HandlerFunc{"GET": answer(502, "")}), want: map[string]want{
			place: {Fail, "502", "TF_HTTP_ADDRESS"},
		}},
		{name: "410", handler: scripted(map[string]http.HandlerFunc{"GET": answer(410, "")}), want: map[string]want{
			place: {level: OK}, stored: {Fail, "410", "state restore"},
		}},
		{name: "no answer", handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }), limit: 100 * time.Millisecond, want: map[string]want{
			place: {Fail, "100ms", "curl -i"}, lock: {},
		}},
		{name: "clock ahead", handler: at(150 * time.Second), want: map[string]want{clock: {Warn, "2m", "timedatectl"}, lock: {level: OK}}},
		{name: "clock far behind", handler: at(-90 * time.Minute), want: map[string]want{clock: {Fail, "1h", "timedatectl"}}},
		{name: "GitLab's lock", handler: lenient(409, true, 200), want: map[string]want{lock: {level: OK}}},
		{name: "holder is not reported", handler: lenient(423, false, 200), want: map[string]want{lock: {Warn, "", "tf-hosts backend serve"}}},
		{name: "two holders get the lock", handler: lenient(200, false, 200), want: map[string]want{lock: {Fail, "", "tf-hosts backend serve"}}},
		{name: "the lock is not released", handler: lenient(423, true, 500), want: map[string]want{lock: {Fail, "", "tf-hosts force-unlock "}}},
		{name: "no lock", handler: scripted(map[string]http.HandlerFunc{"GET": answer(200, testState), "LOCK": answer(405, "")}), want: map[string]want{
			lock: {Fail, "405", "lock_address"},
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			hs := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method != "GET" && r.Method != "LOCK" && r.Method != "UNLOCK" {
					t.Errorf("%s of the state, want only reads and locks", r.Method)
				}
				tt.handler.ServeHTTP(w, r)
			}))
			defer hs.Close()
			address := hs.URL + "/state/p/n"
			if tt.ledger {
				writeLedger(t, lost, address, state.Ledger{Mode: state.ModeRemote, State: api.Meta{Lineage: "l", Serial: 7}})
			}
			if tt.local {
				write(t, filepath.Join(workdir.Path(lost, address), "terraform.tfstate"), testState, 0o600)
			}
			backend := tfhosts.HTTPBackend{Address: address, Pinned: true, Username: "ops", Password: cmp.Or(tt.password, testPassword)}
			got := byCheck(t, Run(t.Context(), Config{
				Setup: &tfhosts.Setup{Backend: backend}, StateDir: lost, SelfBackend: true, Limit: tt.limit,
				Engine: tofu.FindConfig{Explicit: "/nonexistent"}, Nix: nix.New(nix.Config{BinDir: "/nonexistent"}),
			}))
			for check, w := range tt.want {
				w.check(t, got, check)
			}
		})
	}
}

func writeLedger(t *testing.T, stateDir, address string, l state.Ledger) string {
	t.Helper()
	l.Version, l.Address = 1, address
	dir := workdir.Path(stateDir, address)
	b, err := json.Marshal(l)
	if err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "ledger.json"), b, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestPlaces(t *testing.T) {
	away := fmt.Errorf(`reading state from "http://a": %w`, api.ErrUnreachable)
	direct := state.Served{Address: "http://a"}
	through := state.Served{Address: "http://b", Through: "prod.state"}
	for _, tt := range []struct {
		name  string
		tried []state.Tried
		err   error
		want  map[string]want
	}{
		{"detached", nil, nil, map[string]want{"backend": {level: OK}}},
		{"nowhere to look", nil, tfhosts.WithExit(64, "correct it", away), map[string]want{"backend": {Fail, "http://a", "correct it"}}},
		{
			"the node serves it",
			[]state.Tried{{Served: direct, Err: away}, {Served: through}},
			nil,
			map[string]want{"state server": {level: OK}, "state server on prod.state": {OK, "http://b through node prod.state", ""}},
		},
		{
			"unreachable",
			[]state.Tried{{Served: direct, Err: away}, {Served: through, Err: away}},
			tfhosts.WithExit(5, "BOOTSTRAP=1 tf-hosts apply", away),
			map[string]want{"state server": {Fail, "http://a", "BOOTSTRAP=1"}, "state server on prod.state": {Fail, "through node prod.state", "BOOTSTRAP=1"}},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			r := &run{}
			subject{run: r}.addPlaces(context.Background(), &state.Examination{Tried: tt.tried}, tt.err)
			got := byCheck(t, r.results)
			for check, w := range tt.want {
				w.check(t, got, check)
			}
			if len(got) != len(tt.want) {
				t.Errorf("results = %+v, want %d", got, len(tt.want))
			}
		})
	}
}

// The states of groups that nobody uses cannot fail.
func TestBackendOfGroups(t *testing.T) {
	up := lenient(423, true, 200)
	hs := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "-core") {
			up.ServeHTTP(w, r)
			return
		}
		w.WriteHeader(http.StatusBadGateway)
	}))
	defer hs.Close()
	address := hs.URL + "/s"
	const plain, core, web = "state server", "group core state server", "group web state server"
	holds := state.Ledger{Mode: state.ModeRemote, State: api.Meta{Lineage: "l", Resources: 1}}
	for name, tt := range map[string]struct {
		spoil func(t *testing.T, stateDir string)
		want  map[string]want
	}{
		"groups are in use": {
			func(t *testing.T, d string) {
				writeLedger(t, d, address+"-core", holds)
				write(t, filepath.Join(writeLedger(t, d, address, state.Ledger{}), "groups.json"), fmt.Sprintf(`{"version":1,"groups":{"core":%q}}`, address+"-core"), 0o600)
			}, map[string]want{"backend": {level: OK}, plain: {}, core: {level: OK}, web: {level: Fail}},
		},
		"groups are not in use": {
			func(t *testing.T, d string) { writeLedger(t, d, address, holds) },
			map[string]want{"backend groups": {level: OK}, plain: {level: Fail}, core: {}, web: {}},
		},
		"nothing is known": {func(*testing.T, string) {}, map[string]want{plain: {level: Fail}, core: {level: OK}, web: {level: Warn}}},
	} {
		t.Run(name, func(t *testing.T) {
			stateDir := t.TempDir()
			tt.spoil(t, stateDir)
			r := &run{Config: Config{StateDir: stateDir, Setup: &tfhosts.Setup{
				Backend: tfhosts.HTTPBackend{Address: address, Pinned: true},
				Nodes:   map[string]tfhosts.SetupNode{"a": {Group: "core"}, "b": {Group: "web"}},
			}}}
			r.checkBackend(t.Context())
			got := byCheck(t, r.results)
			for check, w := range tt.want {
				w.check(t, got, check)
			}
		})
	}
}
