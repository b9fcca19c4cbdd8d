package runner_test

import (
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// As in the ACME module of NixOS, only another unit wants the job, so the switch does not wait for it.
func TestDeployIsBlamedOnlyForItsJobs(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	b.shell(`cd /etc/systemd/system
		printf '[Service]\nType=oneshot\nExecStart=sleep 1\nExecStart=ls /run/dns\n' >order.service
		printf '[Service]\nType=oneshot\nExecStart=sleep infinity\n' >backup.service
		systemctl --no-block start backup`)
	release := func(version string) runner.Request {
		const unit = "[Unit]\nWants=order.service\nBefore=order.service\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=echo "
		return runner.Request{Built: b.closure(fleettest.ClosureSpec{Name: "acme", Units: map[string]string{"acme.service": unit + version}}).Out}
	}
	first := release("1")
	b.want(b.deploy(first), tfhosts.Degraded, first.Built)
	b.shell("systemctl reset-failed")
	b.want(b.deploy(first), tfhosts.Degraded, first.Built)

	b.shell("touch /run/dns")
	b.want(b.deploy(first), tfhosts.Deployed, first.Built)
	b.shell("rm /run/dns; systemctl start order || systemctl reset-failed") // a renewal fails, and a later switch resets it
	update := release("2")
	update.Settings.OnDegraded = "rollback"
	v := b.deploy(update)
	b.want(v, tfhosts.Deployed, update.Built)
	if !strings.Contains(v.Message, "order.service") || strings.Contains(v.Message, "backup") {
		t.Errorf("sentence = %q, want only the old failure in it", v.Message)
	}
}

// Package units has the rules. This shows that a host finds a service between two crashes, also after a switch has reset its counter.
func TestSlowCrashLoops(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "loops", Bare: true, Units: restarting("seq 50; sleep 5; exit 1", 0)})
	check := func(when string, got []string) {
		t.Helper()
		if !slices.Equal(got, []string{"web.service"}) {
			t.Errorf("%s: failed units = %v, want web.service", when, got)
		}
	}
	req := runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Units: 1}}}
	v := b.deploy(req)
	check("deploy", v.FailedUnits)
	if ops := b.ops(); !slices.Contains(ops, "activate.watch") || v.Seconds["watch"] == 0 {
		t.Errorf("the watch was not announced: the operations are %v, with the times %v", ops, v.Seconds)
	}
	b.shell(`until [ "$(systemctl show -P NRestarts web)" -ge 2 ]; do sleep 0.5; done; journalctl --sync; systemctl reset-failed; rm /nix/var/tf-hosts-broken`)
	check("status of an old failure", b.status(req).FailedUnits)
}

// The deployer dies in the watch, or loses its link there. The service fails after that.
func TestSlowWatchIsInterrupted(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	release := func(name string) string {
		b.shell("rm -f /run/die")
		unit := "[Service]\nExecStart=sh -c 'until [ -e /run/die ]; do sleep 0.2; done; echo " + name + "; exit 1'\n"
		return b.closure(fleettest.ClosureSpec{Name: name, Bare: true, Units: map[string]string{"web.service": unit}}).Out
	}
	const die = "touch /run/die; until systemctl -q is-failed web; do sleep 0.1; done"
	wantStatus := func(isUnchecked bool, broken ...string) {
		t.Helper()
		if seen := b.status(runner.Request{}); seen.Unchecked != isUnchecked || !slices.Equal(seen.BrokenUnits, broken) {
			t.Errorf("unchecked: %t, broken: %v, want %t and %v", seen.Unchecked, seen.BrokenUnits, isUnchecked, broken)
		}
	}
	kill := func(req runner.Request) {
		t.Helper()
		b.failAt("units.watch")
		if v := b.deploy(req); !v.IsError() {
			t.Errorf("a deploy that ended in its watch = %s", v)
		}
		b.failAt()
		b.shell("rm /run/tf-hosts-run.*/reader.*") // see waitUnread
		wantStatus(true)
	}

	good := runner.Request{Built: release("good"), Settings: unguarded()}
	kill(good)
	b.want(b.deploy(good), tfhosts.Unchanged, good.Built)
	wantStatus(false)

	// Without a guard, the host still waits for a deployer that may reject the system.
	strict := runner.Request{Built: release("cut"), Settings: unguarded()}
	strict.Settings.OnDegraded = "rollback"
	cut, restored := b.cutUntilNoticed(), make(chan error, 1)
	b.cfg.Fault = func(op string) error {
		if op != "units.watch" {
			return nil
		}
		b.shell(die + "; rm /run/die")
		err := b.host.Cut(t.Context())
		go func() { restored <- cut() }()
		return err
	}
	b.want(b.deploy(strict), tfhosts.RolledBack, good.Built)
	if err := <-restored; err != nil {
		t.Fatal(err)
	}
	wantStatus(false)

	bad := runner.Request{Built: release("bad"), Settings: unguarded()}
	kill(bad)
	b.shell(die)
	wantStatus(true, "web.service")
	b.want(b.deploy(bad), tfhosts.Degraded, bad.Built)
	wantStatus(false, "web.service")
}

func TestSlowCrashLoopAfterAReboot(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "booted", Units: restarting("sleep 6; exit 1", 0)})
	settings := tfhosts.NodeSettings{Goal: "boot", RebootIfNeeded: new(true), Allow: []string{tfhosts.AllowUnguardedReboot}, Limits: tfhosts.Limits{Units: 1, Steady: 9}}
	b.want(b.deploy(runner.Request{Built: c.Out, Settings: settings}), tfhosts.Degraded, c.Out)
}

// The current system may have broken what the checks of the earlier one need.
func TestSlowRollbackSkipsPreSwitchChecks(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "earlier", PreSwitch: "[ $2 != switch ]"})
	req := runner.Request{Name: "prod.h1", Node: b.node(""), Built: c.Out}
	b.want(b.deploy(req), tfhosts.CheckRefused, old)
	b.want(runner.New(b.cfg).Rollback(t.Context(), req), tfhosts.Restored, c.Out)
}
