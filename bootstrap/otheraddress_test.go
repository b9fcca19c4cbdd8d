package bootstrap

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// stored returns what the rig's server has at an address, or nil.
func (r *rig) stored(address string) []byte {
	r.tb.Helper()
	e, err := state.Examine(r.tb.Context(), state.Config{Setup: &tfhosts.Setup{Backend: tfhosts.HTTPBackend{Address: address}}, StateDir: r.tb.TempDir()})
	if err := errors.Join(err, e.Close()); err != nil {
		r.tb.Fatal(err)
	}
	return e.Body
}

// atAddress lets the runs of a rig use the state at an address, and write that into the histories.
func (a *askedHosts) atAddress(address string) {
	a.setup.Backend.Address, a.origin.State = address, address
}

// The state path has a typing error. Nothing is deployed or stored there, and a script
// that plans does not get the exit code for changes.
func TestMistypedStatePathDeploysNothing(t *testing.T) {
	t.Parallel()
	r := withHistories(newRig(t, 2))
	usual := r.setup.Backend.Address
	r.atAddress(usual)
	r.want(0, "apply")
	typo := strings.Replace(usual, "fleet", "feelt", 1)
	r.atAddress(typo)

	out := r.want(tfhosts.ExitLostState, "apply")
	if len(out.deployed) > 0 || r.stored(typo) != nil {
		t.Errorf("deployed %q, and the server contains %d bytes", out.deployed, len(r.stored(typo)))
	}
	for _, address := range []string{usual, typo} {
		if !strings.Contains(out.err.Error(), address) {
			t.Errorf("the error does not name %s: %v", address, out.err)
		}
	}
	if strings.Contains(hintOf(out.err), usual) {
		t.Errorf("a command would send the password to an address that a host has named: %s", hintOf(out.err))
	}
	r.want(tfhosts.ExitLostState, "plan", "-detailed-exitcode")
	if !r.want(0, "plan").says(usual) {
		t.Error("the plan does not warn")
	}

	r.allowLost = true
	if out := r.want(0, "apply"); len(out.deployed) != 2 {
		t.Errorf("with BOOTSTRAP_ALLOW_LOST_STATE=1: deployed %q", out.deployed)
	}
	r.allowLost = false
	if out := r.want(0, "apply"); len(out.deployed) > 0 {
		t.Errorf("after that: deployed %q", out.deployed)
	}
}

func TestAddressOfAnotherFleetOrNone(t *testing.T) {
	t.Parallel()
	r := withHistories(newRig(t, 1))
	staging := r.setup.Backend.Address
	r.atAddress(staging)
	r.want(0, "apply")

	r.changeNode(app0, func(n *tfhosts.SetupNode) { n.Host = "production.test" })
	r.activate(app0, tfhosts.HistoryEntry{Origin: tfhosts.Origin{State: staging + "-production"}, System: "/nix/store/other"})
	r.deploys(tfhosts.ExitLostState, "")

	fresh := r.onMachine("fresh")
	fresh.withoutServer()
	fresh.configure, r.origin.State = r.configure, ""
	fresh.want(tfhosts.ExitLostState, "apply")
}

// The state is moved to another address with OpenTofu's own commands, and the fleet is
// destroyed and deployed again there.
func TestStateMovedToAnotherAddress(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.want(0, "apply")
	moved := filepath.Join(r.dir, "moved.tfstate")
	if err := os.WriteFile(moved, []byte(r.want(0, "state-pull").stdout), 0o600); err != nil {
		t.Fatal(err)
	}
	r.setup.Backend.Address += "-new"
	r.want(0, "state-push", moved)
	if out := r.want(0, "apply"); len(out.deployed) > 0 {
		t.Errorf("after the push: deployed %q", out.deployed)
	}
	r.want(0, "destroy")
	if out := r.want(0, "apply"); len(out.deployed) != 1 {
		t.Errorf("after the destroy: deployed %q", out.deployed)
	}
}

// A node is moved from one group to another. Each group has its own state.
func TestNodeMovedToAnotherGroup(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	for name, group := range map[string]string{"prod.app0": "one", "prod.app1": "one"} {
		r.changeNode(name, func(n *tfhosts.SetupNode) { n.Group = group })
	}
	r.wantAll(0, "apply")
	r.changeNode("prod.app1", func(n *tfhosts.SetupNode) { n.Group = "two" })
	r.wantAll(0, "apply")
}

// A plan over a lost state wants to create everything. A script that checks the exit
// code must not mistake that for changes.
func TestScriptPlansOverALostState(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.want(0, "apply")
	if err := os.RemoveAll(filepath.Join(r.statesDir(), "prod", "fleet")); err != nil {
		t.Fatal(err)
	}
	out := r.want(tfhosts.ExitLostState, "plan", "-detailed-exitcode")
	var exit *tfhosts.ExitError
	if !errors.As(out.err, &exit) || !strings.Contains(exit.Hint.String(), "tf-hosts state restore") {
		t.Errorf("no way out: %v", out.err)
	}
	r.want(0, "plan")
	if code, err := r.restore(false); code != 0 {
		t.Fatalf("state-restore: %d, %v", code, err)
	}
	r.want(0, "plan", "-detailed-exitcode")
}
