package runner_test

import (
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// After an update of nixpkgs, dbus-broker replaces dbus, which needs a reboot. NixOS refuses to
// activate such a system, but boots it.
func TestSlowInhibitorStopsTheFleet(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	dbus := func(name, implementation string) *fleettest.Closure {
		return b.closure(fleettest.ClosureSpec{Name: name, Files: map[string]string{"switch-inhibitors": "dbus-implementation " + implementation + "\n"}})
	}
	first := dbus("first", "dbus")
	b.want(b.deploy(runner.Request{Built: first.Out}), tfhosts.Deployed, first.Out)
	refusing := dbus("refusing", "broker")
	v := b.deploy(runner.Request{Built: refusing.Out})
	b.want(v, tfhosts.CheckRefused, first.Out)
	if !strings.Contains(strings.Join(v.Log, "\n"), "dbus-implementation : dbus -> broker") || !strings.Contains(v.Hint.String(), "--reboot-if-needed") {
		t.Errorf("verdict = %+v, want what changed and the flag that boots it", v)
	}

	// A check that cannot be run does not mean that the system has to be booted.
	lacking := b.closure(fleettest.ClosureSpec{Name: "lacking", Behaviour: map[string]fleettest.Behaviour{
		"check": {Nothing: true, Exit: 127},
	}})
	// The same goes for a check for another processor.
	foreign := b.closure(fleettest.ClosureSpec{Name: "foreign", Files: map[string]string{"bin/switch-to-configuration": "\x7fELF of another processor"}})
	for _, c := range []*fleettest.Closure{lacking, foreign} {
		v := b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{OnInhibitor: "boot"}})
		b.want(v, tfhosts.CheckRefused, first.Out)
		if !strings.Contains(v.Message, "could not be run") {
			t.Errorf("the verdict of checks that cannot be run = %s", v)
		}
	}

	// A container has no trial boots, so the reboot needs more consent. Without it, not even the boot default changes.
	reboots := tfhosts.NodeSettings{RebootIfNeeded: new(true), Limits: tfhosts.Limits{Steady: 1}}
	b.want(b.deploy(runner.Request{Built: refusing.Out, Settings: reboots}), tfhosts.CheckRefused, first.Out)
	reboots.Allow = []string{tfhosts.AllowUnguardedReboot}
	b.want(b.deploy(runner.Request{Built: refusing.Out, Settings: reboots}), tfhosts.Deployed, refusing.Out)
	back := runner.Request{Name: "prod.h1", Node: b.node(""), Built: first.Out, Settings: reboots}
	b.want(runner.New(b.cfg).Rollback(t.Context(), back), tfhosts.Restored, first.Out)

	dry := b.deploy(runner.Request{Built: refusing.Out, Settings: tfhosts.NodeSettings{Goal: "dry-activate"}})
	b.want(dry, tfhosts.DryRun, first.Out)
	v = b.deploy(runner.Request{Built: refusing.Out, Settings: tfhosts.NodeSettings{OnInhibitor: "boot"}})
	b.wantEach(v, tfhosts.RebootPending, first.Out, refusing.Out, refusing.Out)
	// NixOS recommends this.
	next := dbus("next", "broker")
	v = b.deploy(runner.Request{Built: next.Out, Settings: tfhosts.NodeSettings{Goal: "boot"}})
	b.wantEach(v, tfhosts.RebootPending, first.Out, next.Out, next.Out)

	older := b.closure(fleettest.ClosureSpec{Name: "older", Behaviour: map[string]fleettest.Behaviour{
		"check": {Exit: 1, Shell: `echo "Usage: $0 [switch|boot|test|dry-activate]" >&2`},
	}})
	b.want(b.deploy(runner.Request{Built: older.Out}), tfhosts.Deployed, older.Out)
}

// custom returns a system whose switch-to-configuration is only the given script.
func (b *bed) custom(name, script string) *fleettest.Closure {
	b.t.Helper()
	return b.closure(fleettest.ClosureSpec{Name: name, Bare: true, Files: map[string]string{"bin/switch-to-configuration": "#!/bin/sh\n" + script}})
}

// If the switch exits with 100, the init interface changed, and nothing was activated.
func TestSlowInhibitorBoots(t *testing.T) {
	t.Parallel()
	testInhibitorBoots(t, tfhosts.NodeSettings{})
}

func TestSlowInhibitorBootsWithoutAGuard(t *testing.T) {
	t.Parallel()
	testInhibitorBoots(t, unguarded())
}

func testInhibitorBoots(t *testing.T, settings tfhosts.NodeSettings) {
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "inhibited", Behaviour: map[string]fleettest.Behaviour{"activate": {Exit: 100, Nothing: true}}})
	v := b.deploy(runner.Request{Built: c.Out, Settings: settings})
	b.want(v, tfhosts.CheckRefused, old)
	if !strings.Contains(v.Message, "reboot") {
		t.Errorf("sentence = %q, want the reboot in it", v.Message)
	}
	settings.OnInhibitor = "boot"
	v = b.deploy(runner.Request{Built: c.Out, Settings: settings})
	b.wantEach(v, tfhosts.RebootPending, old, c.Out, c.Out)
	if v.IsError() || !strings.Contains(v.Message, "exit 100") {
		t.Errorf("verdict = %+v, want a success that says why", v)
	}
	if err := b.host.Reboot(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.want(b.deploy(runner.Request{Built: c.Out, Settings: settings}), tfhosts.Unchanged, c.Out)
}

func TestSlowAnotherActivationHoldsTheHost(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "locked"})
	if err := b.host.WriteFile(t.Context(), "/run/hold", remote.LockFunctions+`lock_dir=/run
try_lock other system && echo run-of-alice >"$lock_file" && sleep 600`, 0o600); err != nil {
		t.Fatal(err)
	}
	b.shell("setsid sh /run/hold >/dev/null 2>&1 </dev/null & until grep -qs . /run/tf-hosts.lock.*; do sleep 0.1; done")
	v := b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Command: 10, Guard: 1}}})
	b.want(v, tfhosts.Locked, old)
	if !strings.Contains(v.Message, "run-of-alice") {
		t.Errorf("sentence = %q, want the holder", v.Message)
	}
}

// The boot default is found with boot counting, too. A switch that does not write it is not a
// success.
func TestSlowBootDefaultComesFromTheBootLoader(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	writes := b.closure(fleettest.ClosureSpec{Name: "writes", Files: map[string]string{"boot-counting": ""}})
	b.want(b.deploy(runner.Request{Built: writes.Out}), tfhosts.Deployed, writes.Out)
	if got := b.shell("cat /boot/loader/loader.conf; ls /boot/loader/entries"); !strings.Contains(got, "preferred nixos-") || !strings.Contains(got, "+3.conf") {
		t.Errorf("the boot loader has\n%s", got)
	}
	forgets := b.closure(fleettest.ClosureSpec{Name: "forgets", Behaviour: map[string]fleettest.Behaviour{"boot": {Nothing: true}}})
	v := b.deploy(runner.Request{Built: forgets.Out, Settings: tfhosts.NodeSettings{OnDegraded: "warn"}})
	b.wantEach(v, tfhosts.Degraded, forgets.Out, forgets.Out, writes.Out)
	if !v.IsError() || !strings.Contains(v.Message, "default: "+writes.Out+" instead of "+forgets.Out) {
		t.Errorf("verdict = %+v, want a failure that names the boot default", v)
	}
	unread := b.closure(fleettest.ClosureSpec{Name: "unread", Behaviour: map[string]fleettest.Behaviour{"boot": {Shell: "echo 'default other.conf' >/boot/loader/loader.conf"}}})
	v = b.deploy(runner.Request{Built: unread.Out})
	b.want(v, tfhosts.Deployed, unread.Out)
	if !strings.Contains(v.Message, "the boot default could not be read") {
		t.Errorf("sentence = %q, want what is not known", v.Message)
	}
}

// Somebody runs nixos-rebuild on the host, which holds the lock of NixOS.
func TestSlowSwitchByHandIsUnderWay(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	hand := b.closure(fleettest.ClosureSpec{Name: "hand", PreSwitch: "touch /run/began; until [ -e /run/ends ]; do sleep 0.2; done"})
	if err := b.host.CopyClosure(t.Context(), hand.Out); err != nil {
		t.Fatal(err)
	}
	b.shell("systemd-run --quiet --unit=nixos-rebuild-switch-to-configuration " + hand.Out + "/bin/switch-to-configuration switch; until [ -e /run/began ]; do sleep 0.1; done")
	c := b.closure(fleettest.ClosureSpec{Name: "wanted"})
	v := b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Command: 10, Guard: 1}}})
	b.want(v, tfhosts.Locked, old)
	if !strings.Contains(v.Message, "nixos-rebuild-switch-to-configuration.service") {
		t.Errorf("sentence = %q, want the holder's name", v.Message)
	}
	b.shell("systemd-run --quiet sh -c 'sleep 4; touch /run/ends'")
	b.want(b.deploy(runner.Request{Built: c.Out}), tfhosts.Deployed, c.Out)
}

func TestSlowHostWithoutSystemd(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "plain"})
	b.shell("mount -t tmpfs none /run/systemd")
	v := b.deploy(runner.Request{Built: c.Out})
	b.shell("umount /run/systemd")
	b.want(v, tfhosts.CheckRefused, old)
	if v.BytesCopied != 0 {
		t.Errorf("%d bytes were copied before the refusal", v.BytesCopied)
	}
}

// The host went back, but sshd stays down. The connection that reports this is an old one.
func TestSlowRolledBackAndNobodyCanLogIn(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "deaf", Behaviour: map[string]fleettest.Behaviour{"activate": {Shell: "systemctl stop ssh.socket ssh; systemctl mask --runtime ssh.socket ssh"}}})
	v := b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Guard: 5, Connect: 10}}})
	if v.Status != tfhosts.RollbackFailed || !strings.Contains(v.Message, "cannot log in") || !strings.Contains(v.Hint.String(), "console") {
		t.Errorf("verdict = %+v, want rollback_failed and the way out", v)
	}
	if s := b.system(); s.Running != old {
		t.Errorf("the host runs %s, want %s", s.Running, old)
	}
}

func TestSlowUnitKilledDuringTheSwitch(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "killed", Behaviour: map[string]fleettest.Behaviour{"activate": {Hang: true}}})
	b.cfg.Fault = func(op string) error {
		if op == "activate.wait" {
			b.shell("until [ \"$(readlink -f /run/current-system)\" = " + c.Out + " ]; do sleep 0.1; done; systemctl stop 'tf-hosts-prod*'")
		}
		return nil
	}
	b.want(b.deploy(runner.Request{Built: c.Out}), tfhosts.RolledBack, old)
}

func TestSlowRestoreThatFails(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	stuck := b.closure(fleettest.ClosureSpec{Name: "stuck", Behaviour: map[string]fleettest.Behaviour{"test": {Exit: 2, Nothing: true}}})
	b.want(b.deploy(runner.Request{Built: stuck.Out, Settings: unguarded()}), tfhosts.Deployed, stuck.Out)
	bad := b.closure(fleettest.ClosureSpec{Name: "bad", Behaviour: map[string]fleettest.Behaviour{"activate": {Exit: 3}}})
	b.wantEach(b.deploy(runner.Request{Built: bad.Out}), tfhosts.RollbackFailed, bad.Out, stuck.Out, stuck.Out)
}

func TestSlowUnitsThatFail(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	unit := map[string]string{"bad.service": fleettest.FailingUnit()}
	c := b.closure(fleettest.ClosureSpec{Name: "units", Units: unit})
	wantUnits := func(v tfhosts.Verdict) {
		t.Helper()
		if !slices.Equal(v.FailedUnits, []string{"bad.service"}) || !strings.Contains(strings.Join(v.Log, "\n"), "fails on purpose") {
			t.Errorf("verdict = %+v, want bad.service with its journal", v)
		}
	}

	v := b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{OnDegraded: "rollback"}})
	b.want(v, tfhosts.RolledBack, old)
	wantUnits(v)
	if !strings.Contains(v.Message, "units failed") {
		t.Errorf("sentence = %q, want the reason of the rollback", v.Message)
	}
	b.shell("systemctl reset-failed")

	v = b.deploy(runner.Request{Built: c.Out})
	b.want(v, tfhosts.Degraded, c.Out)
	wantUnits(v)
	if !v.IsError() || !strings.Contains(v.Message, "bad.service") {
		t.Errorf("verdict = %+v, want a failure that names the unit", v)
	}

	// The unit fails again after a reboot. A deploy has broken it, so it still counts.
	reboot := tfhosts.NodeSettings{Reboot: true, Allow: []string{tfhosts.AllowUnguardedReboot}, Limits: tfhosts.Limits{Steady: 1}}
	b.want(runner.New(b.cfg).Reboot(t.Context(), runner.Request{Name: "prod.h1", Node: b.node(""), Settings: reboot}), tfhosts.Degraded, c.Out)
}

func TestSlowUnitsThatFailAgainOrLater(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	unit := map[string]string{"bad.service": fleettest.FailingUnit()}
	c := b.closure(fleettest.ClosureSpec{Name: "units", Units: unit})
	v := b.deploy(runner.Request{Built: c.Out})
	b.want(v, tfhosts.Degraded, c.Out)

	// The unit still counts after the next commit.
	next := b.closure(fleettest.ClosureSpec{Name: "units", Version: "1b", Units: unit})
	for range 2 {
		v = b.deploy(runner.Request{Built: next.Out})
		b.want(v, tfhosts.Degraded, next.Out)
		if !strings.Contains(v.Message, "bad.service") {
			t.Errorf("sentence = %q, want the broken unit", v.Message)
		}
	}

	b.shell("systemctl reset-failed")
	again := b.closure(fleettest.ClosureSpec{Name: "units", Version: "2", Units: map[string]string{"worse.service": fleettest.FailingUnit()}})
	v = b.deploy(runner.Request{Built: again.Out, Settings: tfhosts.NodeSettings{OnDegraded: "warn"}})
	b.want(v, tfhosts.Degraded, again.Out)
	if v.IsError() {
		t.Error("on_degraded = warn fails the node")
	}

	// This unit fails a moment after the switch has exited with 0.
	late := b.closure(fleettest.ClosureSpec{Name: "units", Version: "3", Behaviour: map[string]fleettest.Behaviour{
		"activate": {Shell: "systemd-run --quiet --unit=late /bin/sh -c 'exit 1'; until systemctl -q is-failed late; do sleep 0.1; done"},
	}})
	v = b.deploy(runner.Request{Built: late.Out, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Units: 1}}})
	b.want(v, tfhosts.Degraded, late.Out)
	if !slices.Contains(v.FailedUnits, "late.service") {
		t.Errorf("FailedUnits = %v, want late.service", v.FailedUnits)
	}
}

func TestSlowLinkDropsDuringTheSwitch(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	for _, tt := range []struct {
		name string
		exit int
		want tfhosts.Status
	}{
		{"it succeeds", 0, tfhosts.Deployed},
		{"it fails", 2, tfhosts.RolledBack},
	} {
		b.row(t, tt.name, func(t *testing.T) {
			old, logins := b.system().Running, b.accepted()
			c := b.closure(fleettest.ClosureSpec{Name: "cut", Behaviour: map[string]fleettest.Behaviour{"activate": {
				Shell: "trap '' PIPE; for i in $(seq 60); do echo line $i && echo line $i >&2 || exit 101; sleep 0.1; done", Exit: tt.exit,
			}}})
			cut, ended := b.cutUntilNoticed(), make(chan error, 1)
			b.cfg.Fault = func(op string) error {
				if op == "activate.wait" {
					go func() { ended <- cut() }()
				}
				return nil
			}
			v := b.deploy(runner.Request{Built: c.Out})
			if err := <-ended; err != nil {
				t.Fatal(err)
			}
			want := c.Out
			if tt.exit != 0 {
				want = old
			}
			b.want(v, tt.want, want)
			if n := b.accepted() - logins; n != 3 {
				t.Errorf("sshd accepted %d logins, want 3: the link was cut", n)
			}
		})
	}
}

func TestSlowTwoDeploysAtOnce(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	slow := b.closure(fleettest.ClosureSpec{Name: "slow", Behaviour: map[string]fleettest.Behaviour{"activate": {SleepSeconds: 3}}})
	quick := b.closure(fleettest.ClosureSpec{Name: "quick"})
	first := b.beginDeploy(slow.Out)
	v := b.deploy(runner.Request{Built: quick.Out})
	if v1 := <-first; v1.Status != tfhosts.Degraded && v1.Status != tfhosts.Deployed {
		t.Errorf("first = %s, want what really happened", v1)
	}
	b.want(v, tfhosts.Deployed, quick.Out)
}

// Two deploys of the same system at the same time activate it once.
func TestSlowUnitIsAlreadyLoaded(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "slow", Behaviour: map[string]fleettest.Behaviour{
		"activate": {Shell: "echo switched >>/var/lib/switches; until [ -e /run/second-deploy ]; do sleep 0.1; done"},
	}})
	first := b.beginDeploy(c.Out)
	b.cfg.Fault = func(op string) error {
		if op == "activate.wait" {
			b.shell("touch /run/second-deploy")
		}
		return nil
	}
	v := b.deploy(runner.Request{Built: c.Out})
	if v1 := <-first; v1.Status != tfhosts.Deployed {
		t.Errorf("first = %s, want deployed", v1)
	}
	b.want(v, tfhosts.Deployed, c.Out)
	if got := b.shell("cat /var/lib/switches"); strings.Count(got, "switched") != 1 {
		t.Errorf("switches of the host: %q, want one", got)
	}
}

func TestSlowGoalBoot(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "boot"})
	boot := runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Goal: "boot"}}
	b.wantEach(b.deploy(boot), tfhosts.RebootPending, old, c.Out, c.Out)
	b.wantEach(b.deploy(boot), tfhosts.RebootPending, old, c.Out, c.Out)
	if err := b.host.Reboot(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.want(b.deploy(boot), tfhosts.Unchanged, c.Out)
}

func TestSlowHostRebootsDuringTheSwitch(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "reboots", Behaviour: map[string]fleettest.Behaviour{"activate": {SleepSeconds: 60}}})
	rebooted := make(chan error, 1)
	b.cfg.Fault = func(op string) error {
		if op == "activate.wait" {
			b.shell("until grep -qx 'phase test' /run/tf-hosts-run.*/record 2>/dev/null; do sleep 0.1; done")
			go func() { rebooted <- b.host.Reboot(t.Context()) }()
		}
		return nil
	}
	old := b.system().Running
	v := b.deploy(runner.Request{Built: c.Out})
	if err := <-rebooted; err != nil {
		t.Fatal(err)
	}
	b.want(v, tfhosts.RolledBack, old)
}

func unguarded() tfhosts.NodeSettings {
	no := false
	return tfhosts.NodeSettings{Guard: &no}
}
