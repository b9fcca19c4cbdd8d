package main

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// One host goes through the goals of a run, a broken system and a rollback to a generation. status distinguishes them.
func TestSlowGoalsAndGenerations(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	h := fleet.Hosts[0]
	r := newRig(t, fleet)
	r.onHost("app", h)
	status := func(code int, words ...string) {
		t.Helper()
		got := r.want(code, "status").stdout
		if _, row, _ := strings.Cut(got, "\napp "); !slices.Equal(strings.Fields(row)[:len(words)], words) {
			t.Errorf("want app %q:\n%s", words, got)
		}
	}
	one := r.system("app", fleettest.ClosureSpec{Version: "1.0", Marker: "one"})
	r.want(0, "apply", "--goal", "boot")
	r.wantVerdicts(map[string]tfhosts.Status{"app": tfhosts.RebootPending})
	status(0, "reboot_pending")
	r.want(0, "apply", "--goal", "switch", "--on", "app", "--redeploy", "app")
	first := strconv.Itoa(r.record().Nodes["app"].Generation)
	status(0, "ok", "1.0", first)

	r.system("app", fleettest.ClosureSpec{Version: "2.0", Marker: "two"})
	r.want(0, "run", "--goal", "test", "app")
	status(tfhosts.ExitChanges, "drifted;", "pending", "2.0", "-")
	for _, args := range [][]string{{"plan", "-out=saved"}, {"apply", "../systems/saved"}} { // from a subdirectory
		cmd, stdout, stderr := r.with("TF_HOSTS_SETUP=").command(args...)
		cmd.Dir += "/systems"
		if res := r.finish(cmd, stdout, stderr); res.code != 0 {
			t.Fatalf("%q: %+v", args, res)
		}
	}
	status(0, "ok", "2.0")

	r.system("app", fleettest.ClosureSpec{Version: "3.0", Units: map[string]string{"bad.service": fleettest.FailingUnit()}})
	r.want(tfhosts.ExitNodesFailed, "apply")
	status(tfhosts.ExitChanges, "degraded", "3.0")

	r.want(tfhosts.ExitFailed, "rollback", "app", "--to", "99")
	res := r.with("TF_HOSTS_TOFU=/nonexistent").want(0, "rollback", "app", "--to", first)
	r.wantRuns(h, one, "one")
	restored := strconv.Itoa(r.record().Nodes["app"].Generation)
	wantInOrder(t, res.stderr, "RESULT", "restored", " 1.0 ", restored)
	status(tfhosts.ExitChanges, "restored", "1.0", restored)
}

// A rollback activates the previous system. An apply deploys the newer one again only on request.
func TestSlowRollbackNode(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Name: "app", NetAdmin: true}}})
	h := fleet.Hosts[0]
	r := newRig(t, fleet)
	r.onHost("prod.app", h)
	one := r.system("prod.app", fleettest.ClosureSpec{Version: "1", Marker: "one"})
	r.want(0, "apply")

	// A system that is not on the host is refused, and the error names it.
	missing := "/nix/store/00000000000000000000000000000000-nothing"
	res := r.want(tfhosts.ExitNodesFailed, "rollback", "prod.app", "--to", missing)
	if !strings.Contains(res.stderr, missing) {
		t.Errorf("stderr of a system that is not there:\n%s", res.stderr)
	}
	r.wantRuns(h, one, "one")
	r.wantPlan(0)

	two := r.system("prod.app", fleettest.ClosureSpec{Version: "2", Marker: "two"})
	r.want(0, "apply")
	r.wantRuns(h, two, "two")

	// If the host cannot be reached, the rollback fails, too, and the previous system is not
	// forgotten.
	if err := h.Cut(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.runner["limits"] = map[string]any{"connect": 3}
	r.want(tfhosts.ExitNodesFailed, "rollback", "prod.app")
	if err := h.Restore(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.runner = map[string]any{}
	r.wantPlan(0)

	res = r.want(0, "rollback", "--verbose", "prod.app")
	r.wantRuns(h, one, "one")
	r.wantVerdicts(map[string]tfhosts.Status{"prod.app": tfhosts.Restored})
	if !strings.Contains(res.stderr, "--allow resume") || res.stdout != "" {
		t.Errorf("stdout %q, stderr:\n%s", res.stdout, res.stderr)
	}
	r.wantPlan(tfhosts.ExitChanges)

	// A rollback to the running system changes nothing. A second rollback returns to the newer one.
	r.want(0, "rollback", "prod.app", "--to", one.Out)
	r.wantVerdicts(map[string]tfhosts.Status{"prod.app": tfhosts.Unchanged})
	r.want(0, "rollback", "prod.app")
	r.wantRuns(h, two, "two")
	if err := os.Remove(workdir.RecordPath(r.workDir())); err != nil { // another machine asks the host
		t.Fatal(err)
	}
	r.want(0, "rollback", "prod.app")
	r.wantRuns(h, one, "one")

	r.want(tfhosts.ExitFailed, "apply")
	r.wantRuns(h, one, "one")
	r.want(0, "apply", "--allow", "resume")
	r.wantRuns(h, two, "two")
	r.wantPlan(0)

	// The system to which the host should return cuts off the network. So the guard expires, the
	// host returns to the system from before the rollback.
	r.system("prod.app", fleettest.ClosureSpec{Version: "3", Marker: "three", Behaviour: map[string]fleettest.Behaviour{
		"test": {Shell: "[ ! -e /root/cut ] || ip link set eth0 down"},
	}})
	r.want(0, "apply")
	four := r.system("prod.app", fleettest.ClosureSpec{Version: "4", Marker: "four", Behaviour: map[string]fleettest.Behaviour{
		"test": {Shell: "ip link set eth0 up"},
	}})
	r.want(0, "apply")
	if _, err := h.Exec(t.Context(), "touch", "/root/cut"); err != nil {
		t.Fatal(err)
	}
	r.runner["limits"] = map[string]any{"connect": 5, "guard": 5}
	res = r.want(tfhosts.ExitNodesFailed, "rollback", "--verbose", "prod.app")
	r.wantVerdicts(map[string]tfhosts.Status{"prod.app": tfhosts.RolledBack})
	r.wantRuns(h, four, "four")
	for _, text := range []string{four.Out, "prod.app"} {
		if !strings.Contains(res.stderr, text) {
			t.Errorf("stderr does not say %q:\n%s", text, res.stderr)
		}
	}
	r.want(0, "status")
}

// The rollback restarts the server of the state. The state is not lost.
func TestSlowRollbackOfTheBackendNode(t *testing.T) {
	t.Parallel()
	st := buildStage(t)
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	s := newSelfRig(t, st, fleet, fleet.Hosts)
	s.version("1")
	s.with("BOOTSTRAP=1").want(0, "apply")
	one, err := s.state.System(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	s.version("2")
	s.want(0, "apply")
	lineage := s.served().Get("lineage").Str

	res := s.want(0, "rollback", "--verbose", stateNode)
	s.wantVerdicts(map[string]tfhosts.Status{stateNode: tfhosts.Restored})
	if now, err := s.state.System(t.Context()); err != nil || now != one {
		t.Errorf("the host has %+v, %v, want %+v", now, err, one)
	}
	if !strings.Contains(res.stderr, "--allow resume") {
		t.Errorf("stderr:\n%s", res.stderr)
	}
	s.wantNodes(s.served(), stateNode)
	s.want(0, "plan", "-lock=true", "-lock-timeout=0s") // nobody holds the lock
	s.want(0, "apply", "--allow", "resume")
	s.wantVerdicts(deployed(stateNode))
	s.wantNodes(s.served(), stateNode)
	s.wantNoGap()
	if got := s.served().Get("lineage").Str; got != lineage {
		t.Errorf("lineage = %q, want %q", got, lineage)
	}
}

// wantPlan requires the exit code of a plan: 0 no changes, 2 changes.
func (r *rig) wantPlan(code int) {
	r.t.Helper()
	r.want(code, "plan", "-detailed-exitcode")
}
