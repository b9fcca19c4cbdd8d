package bootstrap

import (
	"context"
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
func TestSlowMistypedStatePathDeploysNothing(t *testing.T) {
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

func TestSlowAddressOfAnotherFleetOrNone(t *testing.T) {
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
func TestSlowStateMovedToAnotherAddress(t *testing.T) {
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

// A node is moved from one group to another. Each group has its own state, which can be lost.
func TestSlowNodeMovedToAnotherGroup(t *testing.T) {
	t.Parallel()
	r := withHistories(newRig(t, 2))
	r.atAddress(r.setup.Backend.Address)
	for name, group := range map[string]string{"prod.app0": "one", "prod.app1": "one"} {
		r.changeNode(name, func(n *tfhosts.SetupNode) { n.Group = group })
	}
	r.wantAll(0, "apply")
	r.changeNode("prod.app1", func(n *tfhosts.SetupNode) { n.Group = "two" })
	r.wantAll(0, "apply")

	if err := os.RemoveAll(filepath.Join(r.statesDir(), "prod", "fleet-two")); err != nil {
		t.Fatal(err)
	}
	r.work = "fresh"
	r.wantGroup(tfhosts.ExitLostState, "two", "apply")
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
	r.want(tfhosts.ExitLostState, "drift")
	if code, err := r.restore(false); code != 0 {
		t.Fatalf("state-restore: %d, %v", code, err)
	}
	r.want(0, "plan", "-detailed-exitcode")
}

// Only the history of one node shows that there was a state. It may as well be a lie.
func TestFreshRunnerFindsALostState(t *testing.T) {
	t.Parallel()
	a := withHistories(newRig(t, 2))
	a.atAddress(a.setup.Backend.Address)
	a.activate(app1, tfhosts.HistoryEntry{Origin: a.origin, System: "/nix/store/other", Verdict: tfhosts.Deployed})

	if out := a.deploys(tfhosts.ExitLostState, ""); !strings.Contains(out.err.Error(), app1) {
		t.Errorf("the error does not name the host: %v", out.err)
	}
	a.deploys(tfhosts.ExitLostState, "", "-target="+tfhosts.NodeAddress(app0))
	a.want(tfhosts.ExitLostState, "plan", "-detailed-exitcode")
	a.want(tfhosts.ExitLostState, "drift")
	a.want(tfhosts.ExitLostState, "refresh")
	if !a.want(0, "plan").warns() {
		t.Error("the plan does not warn")
	}
	status := a.runBy(tfhosts.Verb{Name: "status"}, nil, func(ctx context.Context, cfg Config) error {
		_, err := Status(ctx, cfg, []string{app0, app1})
		return err
	})
	if status.code != tfhosts.ExitLostState {
		t.Errorf("status: exit %d: %v", status.code, status.err)
	}
	if a.stored(a.setup.Backend.Address) != nil {
		t.Error("a refused run has stored a state")
	}
	a.allowLost = true
	a.deploys(0, app0+" "+app1)
}

func TestSlowStoppedServerIsNotANewFleet(t *testing.T) {
	t.Parallel()
	a := withHistories(newSelfRig(t, 1))
	a.origin.State = "node://prod.state/fleet"
	a.bootstrap(0)
	a.rig.host.Stop()
	a.work = "fresh"
	out := a.bootstrap(tfhosts.ExitUnreachable)
	if len(out.deployed) > 0 || !strings.Contains(hintOf(out.err), "systemctl start") {
		t.Errorf("deployed %q, with the hint %s", out.deployed, hintOf(out.err))
	}
	if l, err := state.ReadLedger(a.workDir()); l != nil || err != nil {
		t.Errorf("the refused bootstrap has left the ledger %+v: %v", l, err)
	}
	a.rig.host.Start()
	a.deploys(0, "")
}

func TestSlowFirstApplyEndsBeforeItStoresAState(t *testing.T) {
	t.Parallel()
	a := withHistories(newRig(t, 1))
	a.atAddress(a.setup.Backend.Address)
	a.fault = func(op string) error {
		if op != "apply" {
			return nil
		}
		a.activate(app0, tfhosts.HistoryEntry{Origin: a.origin, System: "/nix/store/other", Verdict: tfhosts.Deployed})
		return errors.New("killed")
	}
	a.deploys(tfhosts.ExitFailed, "")
	a.fault = nil
	a.deploys(0, app0)
}
