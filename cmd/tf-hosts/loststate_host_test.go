package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/statekey"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Situations that once lost a state, in a fleet that serves its own state. Each row checks the exit code
// and the hint.
func TestSlowNoStateIsLost(t *testing.T) {
	t.Parallel()
	st := buildStage(t)
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(2)})
	s := newSelfRig(t, st, fleet, fleet.Hosts)
	s.listen = fmt.Sprintf("0.0.0.0:%d", statePort) // a proxy below needs it
	s.version("1")
	s.with("BOOTSTRAP=1").want(0, "apply")
	var system *fleettest.Closure
	deploy := func(version string) {
		system = s.system("prod.app1", fleettest.ClosureSpec{Version: version})
	}
	// wantDone requires that nothing is left to deploy, and that nobody holds the lock.
	wantDone := func(t *testing.T, r *rig) {
		t.Helper()
		before := r.historyFile(s.apps[0])
		res := r.want(0, "apply", "-lock-timeout=0s")
		if r.historyFile(s.apps[0]) != before {
			t.Errorf("the next apply deployed again:\n%s", res.stderr)
		}
	}

	// wantKept requires exit 7, and an error that names the file with the state of the apply.
	wantKept := func(t *testing.T, res result) {
		t.Helper()
		if res.code != tfhosts.ExitSalvage {
			t.Errorf("the apply: exit %d, want 7", res.code)
		}
		_, file, _ := strings.Cut(res.stderr, "error: the state in ")
		file, _, _ = strings.Cut(file, " ")
		if state, err := os.ReadFile(file); err != nil || !strings.Contains(string(state), system.Drv) {
			t.Errorf("%q does not hold the state of the apply: %v", file, err)
		}
	}

	s.row(t, "a script plans over a lost state", func(t *testing.T, r *rig) {
		s.onState("rm -r " + statesDir + "/test/fleet")
		res := r.want(tfhosts.ExitLostState, "plan", "--", "-detailed-exitcode")
		wantHint(t, res.stderr, "tf-hosts state restore")
		r.want(0, "state-restore")
		r.want(0, "plan", "--", "-detailed-exitcode")
	})

	s.row(t, "the first apply is interrupted", func(t *testing.T, r *rig) {
		r = r.elsewhere("first").with("BOOTSTRAP_ALLOW_LOST_STATE=1") // the host knows another state
		r.nodes = map[string]map[string]any{"prod.app1": r.nodes["prod.app1"]}
		target, err := url.Parse(r.address)
		if err != nil {
			t.Fatal(err)
		}
		target.Path = ""
		var cmd *exec.Cmd
		var once sync.Once
		stderr := &watched{}
		proxy := httputil.NewSingleHostReverseProxy(target)
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			if req.Method == http.MethodGet && strings.Contains(stderr.String(), "tf-hosts: applying") {
				once.Do(func() {
					if err := cmd.Process.Signal(syscall.SIGINT); err != nil {
						t.Error(err)
					}
				})
				eventually(t, time.Minute, "tofu to be interrupted", func() bool { return strings.Contains(stderr.String(), "Interrupt received") })
			}
			proxy.ServeHTTP(w, req)
		}))
		defer server.Close()
		r.more, r.address = map[string]any{"root_module": t.TempDir()}, server.URL+"/state/test/first" // --verbose then has OpenTofu's text
		cmd, _, _ = r.command("apply", "--verbose")
		cmd.Stderr = stderr
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		wantExit(t, tfhosts.ExitInterrupted, cmd, stderr)
		wantHint(t, stderr.String(), "")
		// Tofu may have begun with the node before it stopped. The node is then in the state, tainted.
		if state := r.backendState(); state.Exists() && state.Get("resources.0.instances.0.status").Str != "tainted" {
			t.Errorf("the server stored %s", state)
		}
	})

	s.row(t, "another container reclaims the lock, then the password changes", func(t *testing.T, r *rig) {
		deploy("2")
		res := r.applyDuring([]string{"unshare", "--mount", "--pid", "--fork", "--mount-proc"}, func() {
			second := r.elsewhere("second").with("TF_RECLAIM_OWN_LOCK=1").tfHosts("apply", "-lock-timeout=0s")
			if second.code != tfhosts.ExitLocked {
				t.Errorf("the second apply: exit %d, want 4", second.code)
			}
			wantHint(t, second.stderr, "tf-hosts force-unlock ")
			users := fmt.Sprintf(`[{"name": %q, "password": "another-password"}]`, testUser)
			if err := s.state.WriteFile(t.Context(), usersFile, users, 0o600); err != nil {
				t.Error(err)
			}
			s.onState("systemctl restart " + backendUnit)
		})
		wantKept(t, res)
		r.writeFile("password", "another-password\n")
		wantDone(t, r)
	})

	s.row(t, "the disks of both machines are full", func(t *testing.T, r *rig) {
		deploy("3")
		small := filepath.Join(r.dir, "small")
		if err := os.Mkdir(small, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := unix.Mount("tmpfs", small, "tmpfs", 0, "size=32m,mode=0700"); err != nil {
			t.Fatal(err)
		}
		defer unix.Unmount(small, unix.MNT_DETACH)
		r = r.elsewhere("small")
		versions := statesDir + "/test/fleet/versions"
		res := r.applyDuring(nil, func() {
			out, err := exec.Command("sh", "-c", `cat /dev/zero >"$0"`, filepath.Join(small, "filler")).CombinedOutput()
			if !strings.Contains(string(out), "No space left") {
				t.Errorf("filling the disk: %v: %s", err, out)
			}
			s.onState("cp -a " + versions + " /run/versions; mount -t tmpfs -o size=1m tmpfs " + versions + "; cp -a /run/versions/. " + versions + "; ! cat /dev/zero >" + versions + "/filler")
		})
		wantKept(t, res)
		s.onState("umount " + versions)
		if err := os.Remove(filepath.Join(small, "filler")); err != nil {
			t.Fatal(err)
		}
		wantDone(t, r)
	})

	s.row(t, "a file changes after the plan", func(t *testing.T, r *rig) {
		r.more["circuits"] = []string{"web.circuit.hcl"}
		defer delete(r.more, "circuits")
		r.writeFile("motd", "hello\n")
		r.writeFile("web.circuit.hcl", fmt.Sprintf(`circuit "web" {
  hosts = { app1 = %q }
  step "motd" {
    file {
      path    = "/srv/motd"
      content = file("motd")
    }
  }
}
`, s.apps[0].Addr()))
		r.want(0, "plan", "-out=plan")
		r.writeFile("motd", "hello, world\n")
		res := r.want(tfhosts.ExitFailed, "apply", "plan")
		wantHint(t, res.stderr, "")
		if !strings.Contains(res.stderr, "motd") {
			t.Errorf("the error does not name the file:\n%s", res.stderr)
		}
		if _, err := s.apps[0].ReadFile(t.Context(), "/srv/motd"); err == nil {
			t.Error("the apply began before it failed")
		}
	})

	s.row(t, "encryption is turned on", func(t *testing.T, r *rig) {
		wantDone(t, r.with(`TF_ENCRYPTION=
`+statekey.Provider("new", "correct-horse-battery-staple")+`
method "aes_gcm" "new" { keys = key_provider.external.new }
method "unencrypted" "old" {}
state {
  method = method.aes_gcm.new
  fallback { method = method.unencrypted.old }
}`))
		if !s.served().Get("encrypted_data").Exists() {
			t.Error("the state on the server can still be read")
		}
	})
}

// wantHint requires a hint with the text, which is the next step.
func wantHint(t *testing.T, stderr, text string) {
	t.Helper()
	for line := range strings.Lines(stderr) {
		if strings.HasPrefix(line, "tf-hosts: hint: ") && strings.Contains(line, text) {
			return
		}
	}
	t.Errorf("no hint has %q:\n%s", text, stderr)
}

// onState runs a script on the host that serves the state.
func (s *selfRig) onState(script string) {
	s.t.Helper()
	if out, err := s.state.Shell(s.t.Context(), script); err != nil {
		s.t.Errorf("%s: %v: %s", script, err, out)
	}
}

// applyDuring runs an apply, by the command before if there is one, and calls do right before
// a host switches to its new system.
func (r *rig) applyDuring(before []string, do func()) result {
	r.t.Helper()
	var once sync.Once
	cmd, stdout, stderr := r.asking(func(op string) {
		if op == "activate.start" {
			once.Do(do)
		}
	}).command("apply")
	if len(before) > 0 {
		path, err := exec.LookPath(before[0])
		if err != nil {
			r.t.Fatal(err)
		}
		cmd.Path, cmd.Args = path, slices.Concat(before, []string{cmd.Path}, cmd.Args[1:])
	}
	res := r.finish(cmd, stdout, stderr)
	once.Do(func() { r.t.Errorf("no host was about to switch:\n%s", res.stderr) })
	return res
}
