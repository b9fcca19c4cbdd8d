package bootstrap

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// newRigThatWentBack returns a machine that has seen a newer state than the backend has now.
func newRigThatWentBack(t *testing.T) *rig {
	r := newRig(t, 1)
	r.want(0, "apply")
	stored, older := filepath.Join(r.statesDir(), "prod", "fleet"), filepath.Join(r.dir, "older")
	if err := os.CopyFS(older, os.DirFS(stored)); err != nil {
		t.Fatal(err)
	}
	r.changeNode("prod.app0", func(n *tfhosts.SetupNode) { n.ConfigIdentity = "/nix/store/new-app.drv" })
	r.want(0, "apply")
	r.work = "other-machine" // it has no journal to store the newer state from
	r.want(0, "apply")
	if err := os.RemoveAll(stored); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(older, stored); err != nil {
		t.Fatal(err)
	}
	return r
}

// A backend that has gone back to an older state is refused until the user decides what to do.
// Releasing a lock is not such a decision.
func TestSlowForceUnlockKeepsALostStateLost(t *testing.T) {
	t.Parallel()
	r := newRigThatWentBack(t)
	r.want(tfhosts.ExitLostState, "apply")
	c, err := client.New(client.Config{Address: r.setup.Backend.Address})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	info := client.NewLockInfo("apply", "")
	if err := c.Lock(t.Context(), info); err != nil {
		t.Fatal(err)
	}
	r.want(0, "force-unlock", info.ID)
	if out := r.want(tfhosts.ExitLostState, "apply"); len(out.deployed) > 0 {
		t.Errorf("deployed %q", out.deployed)
	}
}

// Our own server never reports "no state" for a state that it once had: it answers 410. The same
// commands help as for any lost state.
func TestSlowAStateThatTheServerKnowsToBeLost(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.want(0, "apply")
	lose := func() {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), http.MethodDelete, r.setup.Backend.Address, nil)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			t.Fatalf("deleting the state: %s", resp.Status)
		}
		r.want(tfhosts.ExitLostState, "apply")
	}
	lose()
	if code, err := r.restore(false); code != 0 {
		t.Fatalf("state-restore: %d, %v", code, err)
	}
	if out := r.want(0, "apply"); len(out.deployed) > 0 {
		t.Errorf("after the restore: deployed %q", out.deployed)
	}
	last := filepath.Join(r.dir, "last.tfstate")
	if err := os.WriteFile(last, []byte(r.want(0, "state-pull").stdout), 0o600); err != nil {
		t.Fatal(err)
	}
	lose()
	r.want(0, "state-push", last)
	if out := r.want(0, "apply"); len(out.deployed) > 0 {
		t.Errorf("after the push: deployed %q", out.deployed)
	}
	lose()
	r.allowLost = true
	if out := r.want(0, "apply"); len(out.deployed) != 1 {
		t.Errorf("with the lost state given up: deployed %q", out.deployed)
	}
	r.allowLost = false
	if out := r.want(0, "apply"); len(out.deployed) > 0 {
		t.Errorf("after that: deployed %q", out.deployed)
	}
}

// This machine has never seen the older state, so the command in the hint merges the two. OpenTofu must accept the result.
func TestSlowHintOfAStateThatWentBack(t *testing.T) {
	t.Parallel()
	r := newRigThatWentBack(t)
	hint := hintOf(r.want(tfhosts.ExitLostState, "apply").err)
	if code, err := r.restore(false); code != 0 || !strings.Contains(hint, "tf-hosts state restore") {
		t.Fatalf("%v, after the hint: %s", err, hint)
	}
	if out := r.want(0, "apply"); len(out.deployed) != 1 { // the merge keeps the backend's entry
		t.Errorf("after the merge: deployed %q", out.deployed)
	}
}

// If a machine never saw a state at an address, and finds that of another fleet there, the address
// is probably wrong.
func TestHintOfAnotherFleetsState(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.want(0, "apply")
	r.work = "other-machine"
	r.setup.Nodes = map[string]tfhosts.SetupNode{"other.web": r.setup.Nodes["prod.app0"]}
	if hint := hintOf(r.want(tfhosts.ExitLostState, "apply").err); !strings.Contains(hint, "TF_HTTP_ADDRESS") || strings.Contains(hint, "state restore") {
		t.Errorf("hint: %s", hint)
	}
}

// A bootstrap from another machine, while the state server is down, starts it and finds
// the fleet's state there.
func TestSlowBootstrapBesideAServerThatWasDown(t *testing.T) {
	t.Parallel()
	s := newSelfRig(t, 1)
	s.bootstrap(0)
	s.host.Stop()
	s.work = "other-machine"
	hint := hintOf(s.bootstrap(tfhosts.ExitLostState).err)
	if strings.Contains(hint, "state restore") || !strings.Contains(hint, "BOOTSTRAP_ALLOW_LOST_STATE=1") {
		t.Errorf("hint: %s", hint)
	}
	s.allowLost = true
	if out := s.want(0, "apply"); len(out.deployed) > 0 {
		t.Errorf("with the backend's state: deployed %q", out.deployed)
	}
}

// The first apply of a setup is interrupted before it deploys anything. Nothing is
// stored at the address, which may be mistyped.
func TestInterruptedFirstApplyStoresNoState(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	// The run is interrupted at the second LOCK, which belongs to the apply.
	r.host.Fault(foreigntest.Lock, foreigntest.Fault{}, foreigntest.Fault{After: r.interruptTofu})
	out := r.run("apply")
	left := r.host.Left()
	r.host.Calm()
	if out.code != tfhosts.ExitInterrupted || len(out.deployed) > 0 || left > 0 {
		t.Fatalf("apply: code %d (%v), deployed %q, %d faults left\n%s", out.code, out.err, out.deployed, left, tail(out.stderr))
	}
	if stored := r.host.Stored(); len(stored) > 0 {
		t.Errorf("the server stored %s", stored[0].Body)
	}
	if out := r.wantCode(t, 0, "apply"); len(out.deployed) != 1 {
		t.Errorf("the next apply deployed %q", out.deployed)
	}
	r.whole(t)
}
