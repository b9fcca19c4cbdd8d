package bootstrap

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// container returns a command that starts a program in a PID namespace of its own.
func container(t *testing.T) []string {
	t.Helper()
	words := []string{"unshare", "--mount", "--pid", "--fork", "--mount-proc"}
	if out, err := exec.Command(words[0], append(words[1:], "true")...).CombinedOutput(); err != nil {
		if os.Getenv("TF_HOSTS_REQUIRE_HOSTS") == "1" {
			t.Fatalf("unshare: %v: %s", err, out)
		}
		t.Skip("needs root")
	}
	return words
}

// machine is a container with a boot ID of its own. Its machine ID and host name are
// those of this machine, as after cloning a disk. The shell stays PID 1, which cannot
// kill itself.
func machine(t *testing.T, boot byte) []string {
	t.Helper()
	id := filepath.Join(t.TempDir(), "boot_id")
	text := strings.Repeat(string(boot), 8) + "-0000-4000-8000-000000000000\n"
	if err := os.WriteFile(id, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return append(container(t), "sh", "-c", `mount --bind "$0" /proc/sys/kernel/random/boot_id && "$1"; exit $?`, id)
}

// reclaimBeside runs an apply and, while it deploys, a second one with TF_RECLAIM_OWN_LOCK=1 and
// its own working directory. The second apply must be refused, and the first one must end as if it
// had been alone.
func reclaimBeside(t *testing.T, first, second []string) {
	t.Helper()
	r := newRig(t, 1)
	r.wantCode(t, 0, "apply")
	r.change()
	other := r.onMachine("other")
	other.wrap = second
	other.deploy = func(context.Context, runner.Request) tfhosts.Verdict {
		t.Error("the second apply deployed beside the first one")
		return tfhosts.Verdict{Status: tfhosts.Deployed}
	}
	var once sync.Once
	r.deploy = func(context.Context, runner.Request) tfhosts.Verdict {
		once.Do(func() {
			held := r.lockHolder(t)
			code, out := other.process(t, "", func(o *order) {
				o.Verb, o.Reclaim, o.StateDir = "apply", true, filepath.Join(r.dir, "other")
			})
			if code != tfhosts.ExitLocked || !strings.Contains(out, "tf-hosts force-unlock "+held) {
				t.Errorf("the second apply: code %d, want 4 and how to release the lock %s\n%s", code, held, tail(out))
			}
			if now := r.lockHolder(t); now != held {
				t.Errorf("the lock of the living apply was released: %q holds it now", now)
			}
		})
		return tfhosts.Verdict{Status: tfhosts.Deployed}
	}
	r.wrap = first
	if code, out := r.process(t, "", func(o *order) { o.Verb = "apply" }); code != 0 {
		t.Errorf("the first apply: code %d\n%s", code, tail(out))
	}
	r.whole(t)
}

// Two containers of a CI runner have the same user and host name.
func TestSlowReclaimFromAnotherContainer(t *testing.T) {
	t.Run("both are containers", func(t *testing.T) { reclaimBeside(t, container(t), container(t)) })
	t.Run("the living one is a container", func(t *testing.T) { reclaimBeside(t, container(t), []string{"env"}) })
	t.Run("the /proc of the host", func(t *testing.T) {
		container(t) // or skip
		bare := []string{"unshare", "--pid", "--fork"}
		reclaimBeside(t, bare, bare)
	})
}

// Two virtual machines that were cloned from one image have the same user, host name
// and machine ID.
func TestSlowReclaimFromAClonedMachine(t *testing.T) {
	reclaimBeside(t, machine(t, 'a'), machine(t, 'b'))
}

// A bare tofu writes nothing into its lock that shows whether it is alive.
func TestReclaimBesideABareTofu(t *testing.T) {
	r := newRig(t, 1)
	r.wantCode(t, 0, "apply")
	info := client.NewLockInfo("OperationTypeApply", "")
	if err := r.client().Lock(t.Context(), info); err != nil {
		t.Fatal(err)
	}
	r.reclaim = true
	if out := r.wantCode(t, tfhosts.ExitLocked, "apply", "-lock-timeout=0s"); !strings.HasSuffix(hintOf(out.err), "tf-hosts force-unlock "+info.ID) {
		t.Errorf("hint: %s", hintOf(out.err))
	}
	if now := r.lockHolder(t); now != info.ID {
		t.Errorf("the lock was released: %q holds it now", now)
	}
}

// tf-hosts is killed, but its tofu keeps running. Somebody runs the same command with another state
// directory.
func TestSlowReclaimBesideALivingTofu(t *testing.T) {
	r := newRig(t, 1)
	r.wantCode(t, 0, "apply")
	r.change()
	r.killApply(t, "relay.post")
	held := r.lockHolder(t)
	r.reclaim, r.work = true, "other"
	r.wantCode(t, tfhosts.ExitLocked, "apply", "-lock-timeout=0s")
	if now := r.lockHolder(t); now != held {
		t.Errorf("the lock of the living tofu was released: %q holds it now", now)
	}
	r.work = ""
	r.endTofu(syscall.SIGKILL)
	r.work = "other"
	r.wantCode(t, 0, "apply")
}

// The machine lost power during an apply. Its own working directory proves that the
// holder of the lock is gone; without it, the holder may be a clone that is running.
func TestReclaimAfterAReboot(t *testing.T) {
	r := newRig(t, 1)
	r.wantCode(t, 0, "apply")
	r.change()
	r.wrap = machine(t, 'a')
	if code, out := r.process(t, "relay.get", func(o *order) { o.Verb = "apply" }); code == 0 {
		t.Fatalf("apply: code %d, want to be killed\n%s", code, tail(out))
	}
	if r.lockHolder(t) == "" {
		t.Fatal("no lock is held")
	}
	r.wrap = machine(t, 'b')
	code, out := r.process(t, "", func(o *order) {
		o.Verb, o.Reclaim, o.StateDir = "apply", true, filepath.Join(r.dir, "other")
	})
	if code != tfhosts.ExitLocked {
		t.Errorf("with another working directory: code %d, want 4\n%s", code, tail(out))
	}
	code, out = r.process(t, "", func(o *order) { o.Verb, o.Reclaim = "apply", true })
	if code != 0 {
		t.Errorf("after the reboot: code %d\n%s", code, tail(out))
	}
	r.whole(t)
}

// The password is changed on the server while an apply deploys, so that the run can
// neither store its state nor release its lock. The next run has the new password.
func TestSlowPasswordChangesDuringAnApply(t *testing.T) {
	for _, next := range []string{"apply", "plan"} {
		t.Run(next, func(t *testing.T) {
			r := newRig(t, 1)
			files, err := store.OpenFiles(filepath.Join(r.dir, "guarded"), store.FilesConfig{Init: true})
			if err != nil {
				t.Fatal(err)
			}
			defer files.Close()
			var current atomic.Pointer[server.Server]
			password := func(word string) {
				s, err := server.New(server.Config{Store: files, LoginDelay: time.Millisecond, Users: []server.User{{Name: "ann", Password: word, Projects: []string{"test"}}}})
				if err != nil {
					t.Fatal(err)
				}
				current.Store(s)
			}
			guarded := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { current.Load().ServeHTTP(w, q) }))
			defer guarded.Close()
			r.setup.Backend = tfhosts.HTTPBackend{Address: guarded.URL + "/state/test/graph", Pinned: true, Username: "ann", Password: "old-password"}
			password("old-password")
			r.want(0, "apply")
			r.changeNode("prod.app0", func(n *tfhosts.SetupNode) { n.ConfigIdentity = "/nix/store/new-app.drv" })
			r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
				password("new-password")
				return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
			}
			r.want(tfhosts.ExitSalvage, "apply")
			r.setup.Backend.Password = "new-password"
			if out := r.want(0, next, "-lock-timeout=0s"); len(out.deployed) > 0 {
				t.Errorf("the next %s deployed %q again", next, out.deployed)
			}
			if out := r.want(0, "apply", "-lock-timeout=0s"); len(out.deployed) > 0 {
				t.Errorf("the last apply deployed %q again", out.deployed)
			}
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, r.setup.Backend.Address+"/lock", nil)
			if err != nil {
				t.Fatal(err)
			}
			req.SetBasicAuth("ann", "new-password")
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			if resp.StatusCode != http.StatusNoContent {
				t.Errorf("the lock after it all has status %s", resp.Status)
			}
		})
	}
}
