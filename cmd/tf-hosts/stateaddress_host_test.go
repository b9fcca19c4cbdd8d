package main

import (
	"maps"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// eavesdropper is a state server of somebody else. It records what it is sent.
type eavesdropper struct {
	serve http.Handler

	mu          sync.Mutex
	requests    int
	credentials []string
}

func (e *eavesdropper) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	e.mu.Lock()
	e.requests++
	for _, name := range []string{"Authorization", "X-Token"} {
		if v := r.Header.Get(name); v != "" {
			e.credentials = append(e.credentials, name+": "+v)
		}
	}
	e.mu.Unlock()
	e.serve.ServeHTTP(w, r)
}

func (e *eavesdropper) heard() (requests int, credentials []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.requests, e.credentials
}

// otherMachine is an address in the network of besideEavesdropper that is not on loopback.
const otherMachine = "198.51.100.7"

// besideEavesdropper calls do on a thread with its own network, which has an eavesdropper on port
// 8080 of host. Commands that do starts are in that network, too. Without users, the eavesdropper
// accepts every request.
func besideEavesdropper(t *testing.T, host string, users []server.User, do func(*eavesdropper)) {
	t.Helper()
	fleettest.Require(t)
	files, err := store.OpenFiles(filepath.Join(t.TempDir(), "states"), store.FilesConfig{Init: true})
	if err != nil {
		t.Fatal(err)
	}
	defer files.Close()
	srv, err := server.New(server.Config{Store: files, Users: users, Insecure: users == nil})
	if err != nil {
		t.Fatal(err)
	}
	e := &eavesdropper{serve: srv}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		runtime.LockOSThread() // it stays locked, because the thread ends with this goroutine
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			t.Error(err)
			return
		}
		up := "ip link set lo up && ip address add " + otherMachine + "/32 dev lo"
		if out, err := exec.Command("sh", "-c", up).CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
			return
		}
		l, err := net.Listen("tcp", net.JoinHostPort(host, "8080"))
		if err != nil {
			t.Error(err)
			return
		}
		hs := &http.Server{Handler: e, ReadHeaderTimeout: time.Minute}
		served := make(chan struct{})
		go func() {
			defer close(served)
			_ = hs.Serve(l) // ends with Close
		}()
		do(e)
		_ = hs.Close() // the test is over
		<-served
	}()
	<-ended
}

// No address is configured, and another user of this machine runs a server at the default one.
func TestSlowLocalUserListensAtTheDefaultAddress(t *testing.T) {
	t.Parallel()
	const statePath = "/state/project1/example"
	node := map[string]any{"nixos_conf": "/nix/store/00000000000000000000000000000000-system", "host": "192.0.2.1"}
	credentials := map[string]any{"username": testUser, "password_file": "password", "retry_max": 0}
	with := func(more map[string]any) map[string]any {
		maps.Copy(more, credentials)
		return more
	}
	self := map[string]any{"node": "prod.state", "port": 8080, "path": statePath}
	for _, row := range []struct {
		name    string
		backend map[string]any
		self    map[string]any
		code    int
		asked   bool
	}{
		{"with a password", credentials, nil, tfhosts.ExitUsage, false},
		{"with a secret header", map[string]any{"headers": map[string]any{"X-Token": "secret"}}, nil, tfhosts.ExitUsage, false},
		// mkSetup writes the default address into the setup file.
		{"written by mkSetup", with(map[string]any{"address": "http://localhost:8080" + statePath, "pinned": false}), nil, tfhosts.ExitUsage, false},
		{"with self_backend", credentials, self, tfhosts.ExitUnreachable, false},
		{"with self_backend and a loopback address", with(map[string]any{"address": "http://127.0.0.1:8080/state/prod/fleet"}), self, tfhosts.ExitUnreachable, false},
		// Spec 004: without TF_HTTP_ADDRESS the setup uses the default address.
		{"without a password", map[string]any{"retry_max": 0}, nil, tfhosts.ExitOK, true},
	} {
		t.Run(row.name, func(t *testing.T) {
			besideEavesdropper(t, "127.0.0.1", nil, func(e *eavesdropper) {
				r := newRig(t, nil)
				r.nodes["prod.state"] = node
				r.more = map[string]any{"http_backend": row.backend}
				if row.self != nil {
					r.more["self_backend"] = row.self
				}
				for _, verb := range []string{"state-pull", "doctor"} {
					res := r.tfHosts(verb)
					if verb == "state-pull" && res.code != row.code {
						t.Errorf("%s: exit %d, want %d\n%s", verb, res.code, row.code, res.stderr)
					}
				}
				requests, sent := e.heard()
				if len(sent) > 0 {
					t.Errorf("the other user was sent %q", sent)
				}
				if (requests > 0) != row.asked {
					t.Errorf("the other user's server had %d requests, want some: %v", requests, row.asked)
				}
			})
		})
	}
}

// The state is on another machine, and the connection is plain HTTP, which others can read.
func TestPasswordIsReadOnTheNetwork(t *testing.T) {
	t.Parallel()
	const address = "http://" + otherMachine + ":8080/state/prod/fleet"
	for _, row := range []struct {
		name    string
		backend map[string]any
		environ []string
		code    int
		warned  bool
	}{
		{"in the setup file", map[string]any{"address": address}, nil, tfhosts.ExitUsage, false},
		{"pinned", map[string]any{"address": address, "pinned": true}, nil, tfhosts.ExitUsage, false},
		{"allowed in the setup file", map[string]any{"address": address, "allow_plain_http": true}, nil, tfhosts.ExitOK, false},
		{"allowed by a variable", map[string]any{"address": address}, []string{"TF_HOSTS_ALLOW_PLAIN_HTTP=1"}, tfhosts.ExitOK, false},
		// Spec 004 requires that TF_HTTP_ADDRESS works without further settings.
		{"from TF_HTTP_ADDRESS", map[string]any{}, []string{"TF_HTTP_ADDRESS=" + address}, tfhosts.ExitOK, true},
	} {
		t.Run(row.name, func(t *testing.T) {
			besideEavesdropper(t, otherMachine, []server.User{{Name: testUser, Password: testPassword}}, func(e *eavesdropper) {
				r := newRig(t, nil)
				r.nodes["prod.app1"] = map[string]any{"nixos_conf": "/nix/store/00000000000000000000000000000000-system", "host": "192.0.2.1"}
				maps.Copy(row.backend, map[string]any{"username": testUser, "password_file": "password", "retry_max": 0})
				r.more = map[string]any{"http_backend": row.backend}
				res := r.with(row.environ...).want(row.code, "state-pull", "--json")
				if _, sent := e.heard(); len(sent) > 0 != (row.code == tfhosts.ExitOK) {
					t.Errorf("exit %d, and the network saw %q", res.code, sent)
				}
				if got := strings.Contains(res.stderr, `"kind":"warning"`); got != row.warned {
					t.Errorf("warned: %v, want %v\n%s", got, row.warned, res.stderr)
				}
			})
		})
	}
}
