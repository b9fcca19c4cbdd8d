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

// A deploy, status and the next deploy agree on which services are in a crash loop.
func TestSlowCrashLoops(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	const always = "[Unit]\nStartLimitIntervalSec=0\n[Service]\nRestart=always\n"
	c := b.closure(fleettest.ClosureSpec{Name: "loops", Units: map[string]string{
		"pre.service":      always + "ExecStartPre=false\nExecStart=sleep infinity\nRestartSec=10\n",
		"slow.service":     always + "ExecStart=sh -c 'seq 50; sleep 12; exit 1'\n",
		"protocol.service": always + "Type=notify\nExecStart=true\nRestartSec=600\n",
		"periodic.service": always + "ExecStart=sh -c 'sleep 1; exit 3'\nSuccessExitStatus=3\nRestartSec=4\n",
	}})
	check := func(when string, got []string) {
		t.Helper()
		if want := []string{"pre.service", "protocol.service", "slow.service"}; !slices.Equal(got, want) {
			t.Errorf("%s: failed units = %v, want %v", when, got, want)
		}
	}
	req := runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Units: 1}}}
	check("deploy", b.deploy(req).FailedUnits)
	check("status", b.status(req).FailedUnits)

	// After two crashes, a loop is also found if the service stays up for longer than the limit.
	b.shell(`until [ "$(systemctl show -P NRestarts slow)" -ge 2 ]; do sleep 0.5; done; journalctl --sync; systemctl reset-failed`)
	req.Settings.Limits.Steady = 1
	check("status after reset-failed", b.status(req).FailedUnits)
	v := b.deploy(req)
	b.want(v, tfhosts.Degraded, c.Out)
	check("next deploy", v.FailedUnits)

	// If the switch meets a restart, the journal still shows a loop. So the deploy has to watch as long as the status after it expects.
	req.Settings.Limits.Steady = 0
	const well = always + "ExecStart=sleep infinity\n"
	req.Built = b.closure(fleettest.ClosureSpec{Name: "fixed", Units: map[string]string{"pre.service": well, "slow.service": well}}).Out
	b.want(b.deploy(req), tfhosts.Deployed, req.Built)
	b.wantSettled(req.Built)
}

func TestSlowCrashLoopAfterAReboot(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "booted", Units: restarting("sleep 6; exit 1", 0)})
	settings := tfhosts.NodeSettings{Goal: "boot", RebootIfNeeded: new(true), Allow: []string{tfhosts.AllowUnguardedReboot}, Limits: tfhosts.Limits{Units: 1, Steady: 9}}
	b.want(b.deploy(runner.Request{Built: c.Out, Settings: settings}), tfhosts.Degraded, c.Out)
}

func TestSlowProbesDoNotDegradeADeploy(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	c := b.closure(fleettest.ClosureSpec{Name: "probes", Behaviour: map[string]fleettest.Behaviour{"activate": {Shell: `
systemd-run --quiet --unit=probe --on-unit-inactive=600 false
systemctl start probe
systemd-run --quiet --unit=left --description='/bin/podman healthcheck run 0123' false
systemd-run --quiet --unit=retried test -e /run/ready
for unit in probe left retried; do until systemctl -q is-failed $unit; do sleep 0.1; done; done
systemd-run --quiet sh -c 'sleep 2; touch /run/ready; systemctl start retried'`}}})
	b.want(b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{OnDegraded: "rollback"}}), tfhosts.Deployed, c.Out)
	b.wantSettled(c.Out)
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
