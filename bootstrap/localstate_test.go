package bootstrap

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// withoutServer gives the rig the setup from before a state server was added. addServer adds the
// server and, if there is one, its node.
func (r *rig) withoutServer() (addServer func()) {
	after := r.setup
	after.LocalAddress = filepath.Join(r.dir, "tf-hosts.json")
	before := *after
	before.Nodes = maps.Clone(after.Nodes)
	delete(before.Nodes, "prod.state")
	before.Self, before.Bootstrap, before.Backend = nil, false, tfhosts.HTTPBackend{Address: after.LocalAddress}
	r.setup = &before
	return func() { r.setup = after }
}

// localStore returns the state that is kept on this machine, and its lock.
func (r *rig) localStore(t testing.TB) (gjson.Result, store.Lock) {
	t.Helper()
	files, err := store.OpenFiles(state.LocalStore(r.workDir()), store.FilesConfig{Shared: true})
	if err != nil {
		t.Fatal(err)
	}
	defer files.Close()
	st, err := files.Get(t.Context(), "local/state")
	lock, lerr := files.Lock(t.Context(), "local/state")
	if err := errors.Join(err, lerr); err != nil {
		t.Fatal(err)
	}
	return gjson.ParseBytes(st.Body), lock
}

// migrate runs state-migrate.
func (r *rig) migrate(code int) outcome {
	r.tb.Helper()
	out := r.runBy(VerbMigrate(), nil, Migrate)
	if out.code != code {
		r.tb.Fatalf("state-migrate: code %d (%v), want %d\n%s", out.code, out.err, code, tail(out.stderr))
	}
	if code == 0 && out.says("has moved") == out.says("nothing to move") {
		r.tb.Errorf("state-migrate does not report what it has done: %v", out.eventsOfTheRun)
	}
	return out
}

func TestStateWithoutAServer(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.withoutServer()
	dir := state.LocalStore(r.workDir())
	if out := r.want(0, "apply"); len(out.deployed) != 2 || !out.says(dir) {
		t.Errorf("the first apply deployed %q, and named the directory of the state: %v", out.deployed, out.says(dir))
	}
	if out := r.want(0, "apply"); len(out.deployed) != 0 || out.says(dir) {
		t.Errorf("the second apply deployed %q, and named the directory again: %v", out.deployed, out.says(dir))
	}
	r.want(0, "plan", "-detailed-exitcode")
	r.want(0, "taint", "prod.app0")
	if out := r.want(0, "apply"); !slices.Equal(out.deployed, []string{"prod.app0"}) {
		t.Errorf("after taint: deployed %q", out.deployed)
	}

	// The same safeguards apply as with a server.
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	if out := r.want(tfhosts.ExitLostState, "apply"); len(out.deployed) != 0 {
		t.Errorf("deployed %q although the state was lost", out.deployed)
	}
	if code, _ := r.restore(true); code != tfhosts.ExitUsage {
		t.Errorf("state-restore --local: %d, want a refusal", code)
	}
	if code, err := r.restore(false); code != 0 {
		t.Fatalf("state-restore: %d, %v", code, err)
	}
	r.want(0, "plan", "-detailed-exitcode")
	r.want(0, "destroy")
	if out := r.want(0, "apply"); len(out.deployed) != 2 {
		t.Errorf("after destroy: deployed %q", out.deployed)
	}
}

// An apply is killed with its tofu. Nobody else can hold the lock, so no variable is needed.
func TestSlowLockOfADeadRunWithoutAServer(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.withoutServer()
	r.want(0, "apply")
	r.change()
	r.killApply(t, "relay.get")
	r.endTofu(syscall.SIGKILL)
	if _, lock := r.localStore(t); lock.Holder == nil {
		t.Fatal("no lock is held")
	}
	if out := r.want(0, "apply"); len(out.deployed) != 1 {
		t.Errorf("deployed %q", out.deployed)
	}
}

func TestSlowPlanBesideAnApplyWithoutAServer(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.withoutServer()
	other := r.onMachine("") // the same working directory
	deploy, once := r.deploy, sync.Once{}
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		once.Do(func() { other.want(0, "plan") })
		return deploy(ctx, req)
	}
	r.want(0, "apply")
	r.want(0, "plan", "-detailed-exitcode")
}

// A state server was added to the setup, but the state was not moved there.
func TestSlowStateWasNotMovedToTheNewServer(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	addServer := r.withoutServer()
	r.want(0, "apply")
	before, _ := r.localStore(t)
	addServer()
	for _, verb := range []string{"apply", "plan", "destroy", "refresh", "state-list"} {
		if out := r.want(tfhosts.ExitLostState, verb); len(out.deployed) != 0 || !strings.Contains(hintOf(out.err), "tf-hosts state migrate") {
			t.Errorf("%s: deployed %q, hint %q", verb, out.deployed, hintOf(out.err))
		}
	}
	r.want(tfhosts.ExitLostState, "taint", "prod.app0")

	r.migrate(0)
	if got := r.onBackend(); got.Raw != before.Raw {
		t.Errorf("the server has serial %d of %s, want the bytes that were moved", got.Get("serial").Int(), got.Get("lineage"))
	}
	r.want(0, "plan", "-detailed-exitcode")
	r.migrate(0) // again

	// The old copy is no longer used.
	r.change()
	r.want(0, "apply")
	withServer := r.setup
	r.withoutServer()
	out := r.want(tfhosts.ExitLostState, "apply")
	if !strings.Contains(hintOf(out.err), withServer.Backend.Address) {
		t.Errorf("without the server again: %v, hint %q", out.err, hintOf(out.err))
	}
	r.want(tfhosts.ExitLostState, "plan")

	// Until it is moved back.
	moved := filepath.Join(r.dir, "moved.tfstate")
	if err := os.WriteFile(moved, []byte(r.onBackend().Raw), 0o600); err != nil {
		t.Fatal(err)
	}
	r.want(0, "state-push", moved)
	r.want(0, "plan", "-detailed-exitcode")
}

func TestNothingToMigrate(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.withoutServer()()
	r.migrate(tfhosts.ExitFailed)
	r.host.Stop()
	r.migrate(tfhosts.ExitUnreachable)
	r.host.Start()
	// The state is on another server, whose password only the user knows.
	r.want(0, "apply")
	r.setup.Backend.Address += "-new"
	if out := r.migrate(tfhosts.ExitFailed); !strings.Contains(hintOf(out.err), "tf-hosts state migrate --from") {
		t.Errorf("hint %q", hintOf(out.err))
	}
}

// Two people had a state each, and now a server has one of them.
func TestSlowServerHasAnotherState(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	other := r.onMachine("other-machine")
	other.want(0, "apply")
	addServer := r.withoutServer()
	r.want(0, "apply")
	kept, _ := r.localStore(t)
	ours := kept.Get("lineage").Str
	addServer()
	out := r.want(tfhosts.ExitLostState, "apply")
	if !strings.Contains(hintOf(out.err), "BOOTSTRAP_ALLOW_LOST_STATE=1") {
		t.Errorf("hint %q", hintOf(out.err))
	}
	lineage := r.onBackend().Get("lineage").Str
	r.migrate(tfhosts.ExitLostState)
	r.allowLost = true
	r.want(0, "apply")
	r.allowLost = false
	if out := r.want(0, "apply"); len(out.deployed) != 0 || r.onBackend().Get("lineage").Str != lineage {
		t.Errorf("deployed %q, lineage %s", out.deployed, r.onBackend().Get("lineage"))
	}
	// Adding the server was a mistake.
	r.withoutServer()
	r.want(tfhosts.ExitLostState, "apply")
	r.allowLost = true
	r.want(0, "apply")
	r.allowLost = false
	r.want(0, "plan", "-detailed-exitcode")
	if got, _ := r.localStore(t); got.Get("lineage").Str != ours {
		t.Errorf("lineage %s, before %s", got.Get("lineage"), ours)
	}
}

// A node that serves the state is added to a fleet that had no server.
func TestSlowBootstrapTakesTheStateOfThisMachine(t *testing.T) {
	t.Parallel()
	s := newSelfRig(t, 2)
	addServer := s.withoutServer()
	s.want(0, "apply")
	before, _ := s.localStore(t)
	addServer()
	if out := s.want(tfhosts.ExitLostState, "apply"); !strings.Contains(hintOf(out.err), "BOOTSTRAP=1") {
		t.Errorf("without BOOTSTRAP=1: %v, hint %q", out.err, hintOf(out.err))
	}
	if out := s.bootstrap(0); !slices.Equal(out.deployed, []string{"prod.state"}) {
		t.Errorf("deployed %q, want only the node of the server", out.deployed)
	}
	if got := s.onBackend(); got.Get("lineage").Str != before.Get("lineage").Str {
		t.Errorf("lineage %s, before %s", got.Get("lineage"), before.Get("lineage"))
	}
	s.want(0, "plan", "-detailed-exitcode")
}

func TestSlowSetupFileWasMoved(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.withoutServer()
	r.circuits(t, `resource "terraform_data" "own" {}`)
	r.want(0, "apply")
	before, _ := r.localStore(t)
	old := r.setup.LocalAddress
	move := func(to string) { r.setup.LocalAddress, r.setup.Backend.Address = to, to }
	move(filepath.Join(r.dir, "renamed", "tf-hosts.json"))
	out := r.want(tfhosts.ExitLostState, "apply")
	if len(out.deployed) != 0 || !strings.Contains(hintOf(out.err), "tf-hosts state migrate") {
		t.Errorf("deployed %q, hint %q", out.deployed, hintOf(out.err))
	}
	r.migrate(0)
	r.want(0, "plan", "-detailed-exitcode")
	if got, _ := r.localStore(t); got.Get("lineage").Str != before.Get("lineage").Str {
		t.Errorf("lineage %s, before %s", got.Get("lineage"), before.Get("lineage"))
	}
	r.change()
	r.want(0, "apply")
	move(old) // and back
	r.want(tfhosts.ExitLostState, "apply")
	r.migrate(0)
	r.want(0, "plan", "-detailed-exitcode")
}

func TestSlowGroupsWithoutAServer(t *testing.T) {
	t.Parallel()
	r := newGroupRig(t)
	addServer := r.withoutServer()
	if out := r.wantAll(0, "apply"); len(out.deployed) != 6 {
		t.Errorf("deployed %q", out.deployed)
	}
	r.wantAll(0, "plan", "-detailed-exitcode")
	r.want(tfhosts.ExitUsage, "apply") // without "all"
	addServer()
	r.wantAll(tfhosts.ExitLostState, "plan")
	out := r.runBy(VerbMigrate(), nil, func(ctx context.Context, cfg Config) error { return RunGroups(ctx, cfg, nil, Migrate) })
	if out.code != 0 {
		t.Fatalf("all state-migrate: %d, %v", out.code, out.err)
	}
	r.wantAll(0, "plan", "-detailed-exitcode")
}

func TestSlowSecondWorktree(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.withoutServer()
	use := func(checkout string) {
		file := filepath.Join(r.dir, checkout+".json")
		if err := os.WriteFile(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		r.setup.LocalAddress, r.setup.Backend.Address = file, file
	}
	for _, checkout := range []string{"first", "second", "first"} {
		use(checkout)
		r.want(0, "apply")
	}

	// Only the state knows this resource, so a second one would create it again.
	r.circuits(t, `resource "terraform_data" "own" {}`)
	r.want(0, "apply")
	use("third")
	r.want(tfhosts.ExitLostState, "apply")
}

// A copy of the project can take the state, and give it back.
func TestSlowStateMovesToACopyAndBack(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.withoutServer()
	r.want(0, "apply")
	for _, to := range []string{filepath.Join(r.dir, "copy", "tf-hosts.json"), r.setup.LocalAddress} {
		r.setup.LocalAddress, r.setup.Backend.Address = to, to
		r.migrate(0)
		r.want(0, "plan", "-detailed-exitcode")
	}
}
