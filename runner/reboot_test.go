package runner_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

func TestRebootIfNeeded(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoNoPassword}}})
	node := b.node("")
	node.Username = "deploy"
	yes := true
	settings := tfhosts.NodeSettings{RebootIfNeeded: &yes, Allow: []string{tfhosts.AllowUnguardedReboot}, Limits: tfhosts.Limits{Steady: 1}, Health: []tfhosts.HealthCheck{{Name: "demo", Unit: fleettest.DemoUnit}}}
	boots := b.host.Boots()
	deploy := func(c *fleettest.Closure, s tfhosts.NodeSettings) tfhosts.Verdict {
		b.t.Helper()
		b.ops()
		return b.deploy(runner.Request{Node: node, Built: c.Out, Settings: s})
	}
	wantBoots := func(n int) {
		b.t.Helper()
		if got := b.host.Boots() - boots; got != n {
			t.Errorf("the host was restarted %d times, want %d", got, n)
		}
	}

	one := b.closure(fleettest.ClosureSpec{Name: "one", Files: map[string]string{"kernel": "linux 1"}})
	without := settings
	without.RebootIfNeeded = nil
	v := deploy(one, without)
	b.want(v, tfhosts.Deployed, one.Out)
	if !strings.Contains(v.Message, "kernel") || !strings.Contains(v.Hint.String(), "tf-hosts reboot") {
		t.Errorf("verdict = %+v, want it to say that the kernel waits for a boot", v)
	}
	wantBoots(0)

	guarded := settings
	guarded.Allow = nil
	b.want(deploy(one, guarded), tfhosts.CheckRefused, one.Out) // a container has no trial boot
	other := b.closure(fleettest.ClosureSpec{Name: "other", Files: map[string]string{"kernel": "linux 3"}})
	b.want(deploy(other, guarded), tfhosts.CheckRefused, one.Out)
	wantBoots(0)

	v = deploy(one, settings)
	b.want(v, tfhosts.Deployed, one.Out)
	wantBoots(1)
	if !strings.Contains(v.Message, "rebooted for: kernel") || v.Hint != nil {
		t.Errorf("verdict = %+v, want it to say why it was restarted", v)
	}
	if ops := b.ops(); slices.Index(ops, "reboot.start") < 0 || slices.Index(ops, "reboot.wait") < slices.Index(ops, "reboot.start") || ops[len(ops)-2] != "health.after" {
		t.Errorf("operations = %v, want the restart and the checks after it", ops)
	}
	if v.Seconds["reboot"] == 0 {
		t.Error("the verdict has no seconds of the restart")
	}

	same := b.closure(fleettest.ClosureSpec{Name: "same", Files: map[string]string{"kernel": "linux 1"}})
	b.want(deploy(same, settings), tfhosts.Deployed, same.Out)
	wantBoots(1)

	boot := settings
	boot.Goal = "boot"
	two := b.closure(fleettest.ClosureSpec{Name: "two", Files: map[string]string{"kernel": "linux 2"}})
	v = deploy(two, boot)
	b.want(v, tfhosts.Deployed, two.Out)
	wantBoots(2)
	if got := results(v); got != "demo after true" {
		t.Errorf("checks:\n%s\nwant one, of the new system", got)
	}
}

// A deploy fails if something goes wrong after the restart.
func TestSlowRebootThatGoesWrong(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	yes := true
	boot := tfhosts.NodeSettings{Goal: "boot", RebootIfNeeded: &yes, Allow: []string{tfhosts.AllowUnguardedReboot}, Limits: tfhosts.Limits{Steady: 1}}

	failing := b.closure(fleettest.ClosureSpec{Name: "failing", Units: map[string]string{"broken.service": fleettest.FailingUnit()}})
	v := b.deploy(runner.Request{Built: failing.Out, Settings: boot})
	b.want(v, tfhosts.Degraded, failing.Out)
	if fmt.Sprint(v.FailedUnits) != "[broken.service]" || !strings.Contains(strings.Join(v.Log, "\n"), "fails on purpose") {
		t.Errorf("verdict = %+v, want the unit and its journal", v)
	}

	// The next deploy of the same system fails, too, and does not restart the host again.
	boots := b.host.Boots()
	v = b.deploy(runner.Request{Built: failing.Out, Settings: boot})
	b.want(v, tfhosts.Degraded, failing.Out)
	if fmt.Sprint(v.FailedUnits) != "[broken.service]" || b.host.Boots() != boots || !strings.Contains(strings.Join(v.Log, "\n"), "fails on purpose") {
		t.Errorf("the second verdict = %+v after %d restarts", v, b.host.Boots()-boots)
	}
	b.shell("systemctl reset-failed") // the unit is broken until it has succeeded
	b.want(b.deploy(runner.Request{Built: failing.Out, Settings: boot}), tfhosts.Degraded, failing.Out)
	b.shell(`printf '[Service]\nExecStart=\nExecStart=true\nRemainAfterExit=yes\n' | install -Dm644 /dev/stdin /run/systemd/system/broken.service.d/until-the-boot.conf
		systemctl daemon-reload; systemctl restart broken`)
	b.want(b.deploy(runner.Request{Built: failing.Out, Settings: boot}), tfhosts.Unchanged, failing.Out)

	// A unit that fails in our reboot counts even if the deployer does not see the end of the boot.
	again := runner.Request{Built: failing.Out, Settings: boot}
	again.Settings.Reboot = true
	b.failAt("verify")
	b.deploy(again)
	b.failAt()
	if got := b.status(again).BrokenUnits; !slices.Equal(got, []string{"broken.service"}) {
		t.Errorf("broken units after an unchecked reboot = %v, want broken.service", got)
	}

	other := b.closure(fleettest.ClosureSpec{Name: "other"})
	b.cfg.Fault = func(op string) error {
		if op == "reboot.start" {
			b.shell("ln -sfn " + old + " /boot/default")
		}
		return nil
	}
	v = b.deploy(runner.Request{Built: other.Out, Settings: boot})
	b.wantEach(v, tfhosts.Degraded, old, other.Out, old)
	if !strings.Contains(v.Message, "running: "+old+" instead of "+other.Out) {
		t.Errorf("sentence = %q, want what runs instead", v.Message)
	}

	// While it starts, a host may refuse all logins. This one accepts them again after it has refused one.
	late := b.closure(fleettest.ClosureSpec{Name: "late"})
	boot.Limits.Reboot = 60
	b.cfg.Fault = func(op string) error {
		if op == "reboot.start" {
			b.shell(`mv /root/.ssh/authorized_keys /root/.ssh/away
				cat >/etc/systemd/system/late-keys.service <<-'END'
				[Service]
				ExecStart=/bin/sh -c 'until journalctl --boot | grep -q "authenticating user root"; do sleep 0.2; done; mv /root/.ssh/away /root/.ssh/authorized_keys'
				[Install]
				WantedBy=multi-user.target
				END
				systemctl enable late-keys`)
		}
		return nil
	}
	v = b.deploy(runner.Request{Built: late.Out, Settings: boot})
	b.want(v, tfhosts.Deployed, late.Out)
	b.shell("systemctl disable late-keys")

	gone := b.closure(fleettest.ClosureSpec{Name: "gone"})
	b.cfg.Fault = func(op string) error {
		if op == "reboot.wait" {
			return b.host.Cut(t.Context())
		}
		return nil
	}
	boot.Limits.Reboot = 8
	v = b.deploy(runner.Request{Built: gone.Out, Settings: boot})
	if err := b.host.Restore(t.Context()); err != nil {
		t.Fatal(err)
	}
	if v.Status != tfhosts.Timeout || !strings.Contains(v.Message, "not come back") || !strings.Contains(v.Hint.String(), "console") {
		t.Errorf("verdict = %+v, want timeout with a hint", v)
	}
}
