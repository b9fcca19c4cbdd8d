package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// integrationsPlanDoesNotApply: plan reaches the backend in the same way as an apply, here through
// SSH at the address from self_backend, and changes nothing.
func integrationsPlanDoesNotApply(t *testing.T, st stage) {
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(2)})
	s := newSelfRig(t, st, fleet, fleet.Hosts)
	s.address = fmt.Sprintf("http://localhost:%d%s", fleettest.FreePort(t), statePath)
	s.pin(false)
	s.version("1")
	s.with("TF_VERB=plan", "BOOTSTRAP=1").want(2)
	s.want(tfhosts.ExitUnreachable, "plan") // it never begins a bootstrap
	if s.has("terraform.tfstate") {
		t.Error("plan made a local state")
	}
	s.with("BOOTSTRAP=1").want(0, "apply")
	one := s.system("prod.app1", fleettest.ClosureSpec{Version: "1"})

	s.system("prod.app1", fleettest.ClosureSpec{Version: "2"})
	serials, ledger, app := s.serials(), s.stateFile("ledger.json").Raw, s.sshCount(s.apps[0])
	res := s.with("TF_VERB=plan").want(0, "--verbose")
	if !strings.Contains(res.stdout, `terraform_data.nixos["prod.app1"] must be replaced`) || strings.Contains(res.stdout, `nixos["prod.state"] must`) {
		t.Errorf("plan does not show the one change:\n%s", res.stdout)
	}
	s.want(2, "plan", "-detailed-exitcode")
	s.wantRuns(s.apps[0], one, "1")
	if got := s.serials(); len(got) != len(serials) {
		t.Errorf("versions on the backend after plan = %v, were %v", got, serials)
	}
	if got := s.stateFile("ledger.json").Raw; got != ledger {
		t.Errorf("plan changed the ledger:\n%s\nwas\n%s", got, ledger)
	}
	if got := s.sshCount(s.apps[0]); got.Connections != app.Connections+2 { // only the host knows whether it is held
		t.Errorf("connections to the app's host = %+v, want %+v and one for each plan", got, app)
	}
	if text, err := s.state.ReadFile(t.Context(), statesDir+"/test/fleet/lock"); err != nil || strings.Contains(text, `"Who"`) {
		t.Errorf("the lock after plan: %s, %v", text, err)
	}
}

// integrationsDestroyDetachesState: a destroy moves the state off the backend that the graph deploys,
// and the hosts keep their configuration. The next bootstrap keeps the lineage.
func integrationsDestroyDetachesState(t *testing.T, st stage) {
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(2)})
	s := newSelfRig(t, st, fleet, fleet.Hosts)
	s.version("1")
	s.with("BOOTSTRAP=1").want(0, "apply")
	lineage, serials := s.served().Get("lineage").Str, len(s.serials())
	before := s.systems()

	res := s.want(0, "destroy", "-auto-approve")
	if !strings.Contains(res.stderr, "warning: ") {
		t.Errorf("no warning of the backend that still answers:\n%s", res.stderr)
	}
	if got := s.systems(); got != before {
		t.Errorf("systems after the destroy: %s, were %s", got, before)
	}
	if got := len(s.serials()); got != serials {
		t.Errorf("the destroy wrote to the backend: %d versions, were %d", got, serials)
	}
	s.wantNodes(s.served(), stateNode, "prod.app1")
	s.wantNodes(s.stateFile("terraform.tfstate"))
	if s.has("terraform.tfstate.migrated") || s.stateFile("ledger.json").Get("mode").Str != "detached" {
		t.Error("the state is not detached")
	}
	if text, err := s.state.ReadFile(t.Context(), statesDir+"/test/fleet/lock"); err != nil || strings.Contains(text, `"Who"`) {
		t.Errorf("the lock after the destroy: %s, %v", text, err)
	}
	refused := s.want(tfhosts.ExitLostState, "apply")
	if !strings.Contains(refused.stderr, "BOOTSTRAP=1 tf-hosts apply") {
		t.Errorf("the refusal does not say the way out:\n%s", refused.stderr)
	}
	if list := s.want(0, "state", "list"); list.stdout != "" {
		t.Errorf("state list after the destroy = %q", list.stdout)
	}

	res = s.with("BOOTSTRAP=1").want(0, "apply")
	wantInOrder(t, res.stderr, "[migrate]", "[cycle 2/2]", "[verdict]")
	s.wantVerdicts(map[string]tfhosts.Status{stateNode: tfhosts.Unchanged, "prod.app1": tfhosts.Unchanged})
	s.wantNodes(s.served(), stateNode, "prod.app1")
	if got := s.served().Get("lineage").Str; got != lineage {
		t.Errorf("lineage after the new bootstrap = %q, want %q", got, lineage)
	}
	if !s.has("terraform.tfstate.migrated") {
		t.Error("no marker after the new bootstrap")
	}
	s.want(0, "plan", "--", "-detailed-exitcode")
}

// systems returns the systems of all hosts as text.
func (s *selfRig) systems() string {
	s.t.Helper()
	var all []string
	for _, h := range append([]*fleettest.Host{s.state}, s.apps...) {
		sys, err := h.System(s.t.Context())
		if err != nil {
			s.t.Fatal(err)
		}
		all = append(all, fmt.Sprintf("%+v", sys))
	}
	return strings.Join(all, "\n")
}

// integrationsReclaimOwnLock: tf-hosts and OpenTofu are killed during a deploy, which leaves the
// state locked.
func integrationsReclaimOwnLock(t *testing.T, _ stage) {
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r := newRig(t, fleet)
	r.onHost("prod.app1", fleet.Hosts[0])
	one := r.system("prod.app1", fleettest.ClosureSpec{Version: "1", Behaviour: map[string]fleettest.Behaviour{"activate": {SleepSeconds: 3}}})
	cmd, stderr := r.start("apply", "--verbose")
	eventually(t, time.Minute, "the activation", func() bool { return strings.Contains(stderr.String(), "prod.app1: activate.wait") })
	r.killAll(cmd.Process.Pid)
	wantExit(t, -1, cmd, stderr)

	res := r.want(tfhosts.ExitLocked, "apply", "-lock-timeout=0s")
	if !strings.Contains(res.stderr, client.Who()) || !strings.Contains(res.stderr, "force-unlock") {
		t.Errorf("exit 4 does not name the holder %q and the way out:\n%s", client.Who(), res.stderr)
	}
	r.with("TF_RECLAIM_OWN_LOCK=1").want(0, "apply", "-lock-timeout=0s")
	r.wantRuns(fleet.Hosts[0], one, "1")
	r.wantNodes(r.backendState(), "prod.app1")
	r.want(0, "plan", "-detailed-exitcode")

	// A lock of another machine, another user or a running run is not released.
	c := r.client()
	defer c.Close()
	own := thisMachine(t)
	for _, row := range []struct {
		name, who, info, says string
	}{
		{"another machine of the same name", client.Who(), `{"run_id":"x","pid":1,"machine_id":"0123456789abcdef0123456789abcdef"}`, ""},
		{"a machine without an ID", client.Who(), `{"run_id":"x","pid":1}`, ""},
		{"another user", "somebody@elsewhere", "", "somebody@elsewhere"},
		{"a living run", client.Who(), own, ""},
	} {
		info := client.NewLockInfo("apply", row.info)
		info.Who = row.who
		if err := c.Lock(t.Context(), info); err != nil {
			t.Fatal(err)
		}
		res := r.with("TF_RECLAIM_OWN_LOCK=1").want(tfhosts.ExitLocked, "apply", "-lock-timeout=0s")
		if !strings.Contains(res.stderr, row.says) || !strings.Contains(res.stderr, "force-unlock "+info.ID) {
			t.Errorf("%s: %q or the command to use is missing:\n%s", row.name, row.says, res.stderr)
		}
		r.want(0, "force-unlock", info.ID)
	}
	r.want(0, "apply", "-lock-timeout=0s")
}

// killAll kills the program and its OpenTofu, like a crash of the machine, and waits until OpenTofu has ended. Otherwise, the
// next run could find it on a busy machine.
func (r *rig) killAll(pid int) {
	r.t.Helper()
	tofus := tofusIn(r.folder())
	if len(tofus) == 0 {
		r.t.Fatal("no tofu runs")
	}
	for _, p := range append([]int{pid}, tofus...) {
		if err := syscall.Kill(p, syscall.SIGKILL); err != nil {
			r.t.Fatal(err)
		}
	}
	eventually(r.t, time.Minute, "the end of tofu", func() bool { return len(tofusIn(r.folder())) == 0 })
}

// integrationsSteadyRefusesLostState: the backend has lost a state that this machine knows.
func integrationsSteadyRefusesLostState(t *testing.T, _ stage) {
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r := newRig(t, fleet)
	r.onHost("prod.app1", fleet.Hosts[0])
	one := r.system("prod.app1", fleettest.ClosureSpec{Version: "1"})
	r.want(0, "apply")
	kept := r.backendState()
	key := filepath.Join(r.dir, "states", "test", "fleet")
	history := r.historyFile(fleet.Hosts[0])

	// The server itself reports with status 410 that it once had the state.
	head, err := os.ReadFile(filepath.Join(key, "head"))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(key, "head")); err != nil {
		t.Fatal(err)
	}
	r.want(tfhosts.ExitLostState, "apply")
	if err := os.WriteFile(filepath.Join(key, "head"), head, 0o600); err != nil {
		t.Fatal(err)
	}
	r.want(0, "apply")

	if err := os.RemoveAll(key); err != nil {
		t.Fatal(err)
	}
	res := r.want(tfhosts.ExitLostState, "apply")
	for _, text := range []string{"state restore", "BOOTSTRAP_ALLOW_LOST_STATE=1"} {
		if !strings.Contains(res.stderr, text) {
			t.Errorf("the refusal does not say %q:\n%s", text, res.stderr)
		}
	}
	if warned := r.want(0, "plan"); !strings.Contains(warned.stderr, "warning: ") {
		t.Errorf("plan does not warn:\n%s", warned.stderr)
	}
	if r.backendState().Exists() {
		t.Error("a refused apply wrote to the backend")
	}
	r.want(0, "state-restore")
	if got := r.backendState(); got.Raw != kept.Raw {
		t.Errorf("the restored state is not the bytes that were:\n%s\nwant\n%s", got.Raw, kept.Raw)
	}
	r.want(0, "apply")
	r.wantVerdicts(map[string]tfhosts.Status{})
	if got := r.historyFile(fleet.Hosts[0]); got != history {
		t.Errorf("the host was deployed while the state was lost and restored:\n%s", got)
	}

	if err := os.RemoveAll(key); err != nil {
		t.Fatal(err)
	}
	r.want(tfhosts.ExitLostState, "apply")
	r.with("BOOTSTRAP_ALLOW_LOST_STATE=1").want(0, "apply")
	r.wantVerdicts(map[string]tfhosts.Status{"prod.app1": tfhosts.Unchanged})
	r.wantRuns(fleet.Hosts[0], one, "1")
	if archived, err := filepath.Glob(filepath.Join(r.folder(), "salvage", "lost-*", "ledger.json")); err != nil || len(archived) != 1 {
		t.Errorf("the lost state is not archived: %q, %v", archived, err)
	}
	r.want(0, "apply")
}

// thisMachine returns the Info of a lock that this process holds.
func thisMachine(t *testing.T) string {
	t.Helper()
	info := map[string]any{"run_id": "x", "pid": os.Getpid()}
	for name, path := range map[string]string{"machine_id": "/etc/machine-id", "boot_id": "/proc/sys/kernel/random/boot_id"} {
		b, err := os.ReadFile(path)
		if err != nil && !os.IsNotExist(err) {
			t.Fatal(err)
		}
		info[name] = strings.TrimSpace(string(b))
	}
	namespace, err := os.Readlink("/proc/self/ns/pid")
	if err != nil {
		t.Fatal(err)
	}
	info["pid_namespace"] = namespace
	stat, err := os.ReadFile("/proc/self/stat")
	if err != nil {
		t.Fatal(err)
	}
	fields := strings.Fields(string(stat[strings.LastIndexByte(string(stat), ')')+1:]))
	info["start_time"] = json.Number(fields[22-3])
	b, err := json.Marshal(info)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
