package main

import (
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A system is staged and booted later, with the verb and with the flags of apply. A container cannot boot on trial.
func TestSlowStageNowRebootLater(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	h := fleet.Hosts[0]
	r := newRig(t, fleet)
	r.onHost("app", h)
	r.more = map[string]any{"http_backend": nil} // the state is on this machine
	r.runner["limits"] = map[string]any{"steady": 1, "units": 1}
	r.writeFile("token", "secret")
	r.nodes["app"]["keys"] = map[string]any{"token": map[string]any{"file": "token"}}
	wantReboots := func(n, code int, args ...string) result {
		t.Helper()
		boots := h.Boots()
		res := r.want(code, args...)
		if got := h.Boots() - boots; got != n {
			t.Fatalf("%q: %d reboots, want %d\n%s", args, got, n, res.stderr)
		}
		return res
	}
	wantReasons := func(want ...string) {
		t.Helper()
		if o := r.observed(0)["app"]; !slices.Equal(o.RebootFor, want) || o.NeedsReboot != (len(want) > 0) || len(o.Keys) > 0 {
			t.Fatalf("want a reboot for %q, and all keys: %+v", want, o)
		}
	}

	one := r.system("app", fleettest.ClosureSpec{Version: "1", Marker: "one"})
	r.want(0, "apply", "--goal", "boot")
	wantReasons("staged system")
	if v, _ := verdictEvent(t, wantReboots(0, tfhosts.ExitNodesFailed, "reboot", "--json").stderr); v.Status != tfhosts.CheckRefused || !v.OnlyReboot {
		t.Errorf("without --allow unguarded-reboot: %+v", v)
	}
	wantReasons("staged system")
	wantReboots(1, 0, "reboot", "--allow=unguarded-reboot")
	r.wantRuns(h, one, "one")
	wantReasons()
	wantReboots(0, 0, "reboot")
	if got := r.want(0, "history").stdout; !strings.Contains(got, "rebooted") {
		t.Errorf("the history lacks the reboot:\n%s", got)
	}

	r.runner["allow"] = []string{"unguarded-reboot"}
	two := r.system("app", fleettest.ClosureSpec{Version: "2", Marker: "two", Files: map[string]string{"kernel": "new"}})
	r.want(0, "apply")
	wantReasons("kernel")
	wantReboots(1, 0, "apply", "--reboot-if-needed")
	wantReboots(0, 0, "apply", "--reboot-if-needed")
	wantReboots(1, 0, "apply", "--reboot")
	r.wantRuns(h, two, "two")

	three := r.system("app", fleettest.ClosureSpec{Version: "3", Marker: "three", Files: map[string]string{"kernel": "new"}})
	wantReboots(1, 0, "apply", "--reboot")
	r.wantRuns(h, three, "three")
	wantReasons()

	// What a trial boot leaves for status to find: the command line, and a record.
	if _, err := h.Shell(t.Context(), `echo 'quiet tf-hosts.trial=x panic=3' >/run/cmdline && mount --bind /run/cmdline /proc/cmdline &&
		echo 'phase trial' >/nix/var/tf-hosts-run.x`); err != nil {
		t.Fatal(err)
	}
	if o := r.observed(tfhosts.ExitChanges)["app"]; !o.OnTrial {
		t.Errorf("during a trial: %+v", o)
	}
	if _, err := h.Shell(t.Context(), `echo 'verdict deployed' >>/nix/var/tf-hosts-run.x`); err != nil {
		t.Fatal(err)
	}
	wantReasons()
}

// The node that serves the state reboots while the run holds its lock, and its server starts late. Then the reboot of another
// node fails, and a colleague sees that.
func TestSlowRebootOfTheStateServer(t *testing.T) {
	t.Parallel()
	st := buildStage(t)
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(2)})
	s := newSelfRig(t, st, fleet, fleet.Hosts)
	s.pin(false) // through the tunnel
	s.runner["allow"], s.runner["waves"] = []string{"unguarded-reboot"}, [][]string{{stateNode}}
	s.version("1")
	s.with("BOOTSTRAP=1").want(0, "apply")
	s.before = 10
	s.stateVersion("2")
	s.want(0, "apply", "--goal", "boot")
	s.want(0, "reboot")
	s.wantVerdicts(deployed(stateNode))
	colleague := s.with("BOOTSTRAP_STATE_DIR=" + t.TempDir())
	colleague.want(0, "apply", "-lock-timeout=0s")

	s.stateVersion("3")
	s.system("prod.app1", fleettest.ClosureSpec{Version: "2", Units: map[string]string{"bad.service": fleettest.FailingUnit()}})
	s.want(0, "apply", "--goal", "boot")
	s.want(tfhosts.ExitNodesFailed, "reboot")
	s.wantVerdicts(map[string]tfhosts.Status{stateNode: tfhosts.Deployed, "prod.app1": tfhosts.Degraded})
	if o := colleague.observed(tfhosts.ExitChanges)["prod.app1"]; !o.Tainted || o.Reason != "failed" {
		t.Errorf("after the failed reboot, a colleague sees %+v", o)
	}
	colleague.want(tfhosts.ExitChanges, "plan", "-detailed-exitcode")
}
