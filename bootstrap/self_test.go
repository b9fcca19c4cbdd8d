package bootstrap

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

func TestBootstrapFromNothing(t *testing.T) {
	s := newSelfRig(t, 2)
	s.want(tfhosts.ExitUnreachable, "apply") // without BOOTSTRAP=1

	out := s.bootstrap(0)
	if diff := cmp.Diff([]string{"cycle 1/2", "wait", "migrate", "cycle 2/2", "canary", "the rest", "verdict"}, phases(out)); diff != "" {
		t.Errorf("phase markers (-want +got):\n%s", diff)
	}
	if out.deployed[0] != "prod.state" || len(out.deployed) != 3 {
		t.Errorf("deployed %q, want the backend's node first and each node once", out.deployed)
	}
	if s.has("terraform.tfstate") || !s.has("terraform.tfstate.migrated") {
		t.Error("the local state did not become the marker")
	}
	marker, err := os.ReadFile(filepath.Join(s.workDir(), "terraform.tfstate.migrated"))
	if err != nil {
		t.Fatal(err)
	}
	if got, want := s.onBackend().Get("lineage").Str, gjson.GetBytes(marker, "lineage").Str; got != want || got == "" {
		t.Errorf("lineage on the backend = %q, that of cycle 1 = %q", got, want)
	}

	// From now on, there is nothing to deploy, with BOOTSTRAP=1 and from another machine, too.
	if out := s.want(0, "apply"); len(out.deployed) != 0 {
		t.Errorf("steady apply deployed %q", out.deployed)
	}
	if out := s.bootstrap(0); len(out.deployed) != 0 || slices.Contains(phases(out), "cycle 1/2") {
		t.Errorf("BOOTSTRAP=1 again deployed %q, phases %q", out.deployed, phases(out))
	}
	s.work = "other-machine"
	if out := s.bootstrap(0); len(out.deployed) != 0 {
		t.Errorf("BOOTSTRAP=1 from another machine deployed %q", out.deployed)
	}
}

func TestSlowBootstrapStartsNoSecondStateOfARunningFleet(t *testing.T) {
	s := newSelfRig(t, 1)
	s.bootstrap(0)
	lineage := s.onBackend().Get("lineage").Str
	s.host.Stop()
	for _, work := range []string{"", "work"} {
		s.work = work
		if out := s.bootstrap(tfhosts.ExitUnreachable); len(out.deployed) != 0 {
			t.Errorf("deployed %q while the backend was away", out.deployed)
		}
	}
	s.host.Start()
	s.bootstrap(0)
	if got := s.onBackend().Get("lineage").Str; got != lineage {
		t.Errorf("lineage = %q, want %q", got, lineage)
	}
}

func TestLostStateIsRefused(t *testing.T) {
	s := newSelfRig(t, 1)
	s.bootstrap(0)
	s.host.Stop()
	if err := os.RemoveAll(s.statesDir()); err != nil {
		t.Fatal(err)
	}
	s.host.Start()
	out := s.want(tfhosts.ExitLostState, "apply")
	if len(out.deployed) != 0 {
		t.Errorf("deployed %q, %v", out.deployed, out.err)
	}
	// A reading verb warns and runs.
	warned := s.want(0, "plan")
	if !slices.ContainsFunc(warned.eventsOfTheRun, func(e tfhosts.Event) bool { return e.Kind == tfhosts.EventWarning }) {
		t.Error("plan did not warn of the lost state")
	}
	// So does a verb that changes a state, if there is none, but not a verb that creates a state.
	if out := s.want(0, "destroy"); !out.warns() {
		t.Error("destroy did not warn of the lost state")
	}
	if out := s.want(tfhosts.ExitFailed, "taint", "prod.app0"); !out.warns() {
		t.Error("taint did not warn of the lost state")
	}
	s.want(tfhosts.ExitLostState, "refresh")
	s.want(tfhosts.ExitLostState, "apply")
	// After the state is restored, nothing is deployed.
	if code, err := s.restore(false); code != 0 {
		t.Fatalf("state-restore: %d, %v", code, err)
	}
	if out := s.want(0, "apply"); len(out.deployed) != 0 {
		t.Errorf("after the restore: deployed %q", out.deployed)
	}
	// If the state is given up, all nodes are deployed again, and a copy of the state is kept.
	s.host.Stop()
	if err := os.RemoveAll(s.statesDir()); err != nil {
		t.Fatal(err)
	}
	s.host.Start()
	s.allowLost = true
	if out := s.want(0, "apply"); len(out.deployed) != 2 {
		t.Errorf("with the lost state given up: deployed %q", out.deployed)
	}
	s.allowLost = false
	if kept, err := filepath.Glob(filepath.Join(s.workDir(), "salvage", "lost-*", "ledger.json")); err != nil || len(kept) != 1 {
		t.Errorf("archived ledgers: %q, %v", kept, err)
	}
}

func TestSlowBackendMachineIsGoneForGood(t *testing.T) {
	s := newSelfRig(t, 2)
	s.bootstrap(0)
	lineage, serial := s.onBackend().Get("lineage").Str, s.onBackend().Get("serial").Int()
	s.host.Stop()
	if err := os.RemoveAll(s.statesDir()); err != nil {
		t.Fatal(err)
	}
	s.want(tfhosts.ExitUnreachable, "apply")
	if code, err := s.restore(true); code != 0 {
		t.Fatalf("state-restore --local: %d, %v", code, err)
	}
	out := s.bootstrap(0)
	if !cmp.Equal(out.deployed, []string{"prod.state"}) {
		t.Errorf("deployed %q, want the backend's node alone", out.deployed)
	}
	if got := s.onBackend(); got.Get("lineage").Str != lineage || got.Get("serial").Int() <= serial {
		t.Errorf("state after the rebuild: lineage %s serial %d, want %s after %d", got.Get("lineage"), got.Get("serial").Int(), lineage, serial)
	}
}

func TestDestroyDetachesTheState(t *testing.T) {
	s := newSelfRig(t, 1)
	s.bootstrap(0)
	lineage := s.onBackend().Get("lineage").Str
	destroy := func(code int, args ...string) {
		t.Helper()
		out := s.want(code, "destroy", args...)
		if !slices.ContainsFunc(out.eventsOfTheRun, func(e tfhosts.Event) bool {
			return e.Kind == tfhosts.EventWarning && e.Op == "detach"
		}) {
			t.Error("no warning about the old copy on the backend")
		}
	}
	destroy(0)
	if s.onBackend().Get("resources.#").Int() == 0 {
		t.Error("the destroy wrote to the backend")
	}
	local, err := os.ReadFile(filepath.Join(s.workDir(), "terraform.tfstate"))
	if err != nil || gjson.GetBytes(local, "resources.#").Int() != 0 || gjson.GetBytes(local, "lineage").Str != lineage {
		t.Errorf("local state after the destroy: %v\n%s", err, local)
	}
	s.want(tfhosts.ExitLostState, "apply") // detached
	s.want(0, "state-pull")

	// Bootstrap again while the old backend is still running.
	if out := s.bootstrap(0); len(out.deployed) != 2 {
		t.Errorf("bootstrap after the destroy deployed %q", out.deployed)
	}
	if got := s.onBackend().Get("lineage").Str; got != lineage {
		t.Errorf("lineage = %q, want %q", got, lineage)
	}
	// Do it again without the old backend.
	destroy(tfhosts.ExitChanges, "-detailed-exitcode")
	s.host.Stop()
	if out := s.bootstrap(0); len(out.deployed) != 2 || out.deployed[0] != "prod.state" {
		t.Errorf("bootstrap without the old backend deployed %q", out.deployed)
	}
	s.want(0, "plan", "-detailed-exitcode")
}

func TestSlowBackendNodeIsRedeployedInTheMiddle(t *testing.T) {
	s := newSelfRig(t, 6)
	s.bootstrap(0)
	s.deploy = func(_ context.Context, req runner.Request) tfhosts.Verdict {
		if req.Name == "prod.state" { // its switch restarts the server
			s.host.Stop()
		}
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
	}
	tries := 0
	s.fault = func(op string) error {
		if op == "relay.post" {
			if tries++; tries == 2 { // the first try found no server
				s.host.Start()
			}
		}
		return nil
	}
	for name := range s.setup.Nodes {
		s.changeNode(name, func(n *tfhosts.SetupNode) { n.ConfigIdentity += "-2.drv" })
	}
	before := s.onBackend().Get("serial").Int()
	if out := s.want(0, "apply"); len(out.deployed) != 7 {
		t.Errorf("deployed %q", out.deployed)
	}
	if s.onBackend().Get("serial").Int() <= before || tries < 2 {
		t.Errorf("the state did not move on, or the server was never missed (%d tries)", tries)
	}
	s.want(0, "plan", "-detailed-exitcode")
}

func TestSlowDestroyOfOtherNodesLeavesTheStateOnTheBackend(t *testing.T) {
	s := newSelfRig(t, 2)
	s.bootstrap(0)
	s.want(0, "destroy", "-target=prod.app0")
	if s.has("terraform.tfstate") || s.onBackend().Get(`resources.#(name=="nixos").instances.#`).Int() != 2 {
		t.Errorf("state on the backend: %s", s.onBackend().Get("resources"))
	}
	s.want(0, "destroy", "-target=prod.state")
	if !s.has("terraform.tfstate") {
		t.Error("the destroy of the backend's node did not detach the state")
	}
}

func TestSlowABrokenVerdictFileDoesNotStopAnApply(t *testing.T) {
	r := newRig(t, 1)
	r.want(0, "apply")
	dir := r.workDir()
	if err := os.WriteFile(workdir.RecordPath(dir), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	r.changeNode("prod.app0", func(n *tfhosts.SetupNode) { n.ConfigIdentity += "-2.drv" })
	r.want(0, "apply")
	if rec, err := workdir.ReadRecord(dir); err != nil || len(rec.Nodes) != 1 {
		t.Errorf("verdicts after it: %+v, %v", rec, err)
	}
}

// The error names the node whose state server has stopped, and the hint has the command that starts it.
func TestStoppedStateServer(t *testing.T) {
	r := newSelfRig(t, 1)
	for _, step := range []struct{ verb, hint string }{{"apply", "BOOTSTRAP=1"}, {"plan", "--sudo -- systemctl start UNIT"}} {
		out := r.run(step.verb)
		if out.code != tfhosts.ExitUnreachable || !strings.Contains(out.err.Error(), "prod.state") || !strings.Contains(hintOf(out.err), step.hint) {
			t.Errorf("%s: code %d, %v, hint %q, want the command with %q", step.verb, out.code, out.err, hintOf(out.err), step.hint)
		}
		if step.verb == "apply" {
			r.bootstrap(0)
			r.host.Stop()
		}
	}
}
