//go:build vm && vmall

package main

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// The deployer has logged in, so the timer of the trial no longer runs.
func TestVMDeployerDiesBeforeItConfirms(t *testing.T) {
	t.Parallel()
	r := newTrialRig(t, fleettest.SystemdBoot)
	r.killDuringTrial("activate.confirm", map[string]any{"guard": 60, "steady": 2})
}

func TestVMWatchOfATrialIsInterrupted(t *testing.T) {
	t.Parallel()
	r := newTrialRig(t, fleettest.SystemdBoot)
	r.killDuringTrial("units.watch", map[string]any{"guard": 30, "steady": 2})
	r.want(tfhosts.ExitChanges, "status")

	c := r.next(nil)
	cmd, stderr, release := r.applyUntil("units.watch")
	_, err := r.host.Exec(t.Context(), "systemd-run", "--on-active=2", "--timer-property=AccuracySec=1ms", "sh", "-c",
		"ss --kill state established; echo disconnected >/dev/console")
	r.check(err)
	r.check(r.host.Cut(t.Context()))
	release()
	r.check(r.host.WaitConsole(t.Context(), r.host.Boots(), "disconnected"))
	r.check(r.host.Restore(t.Context()))
	wantExit(t, 0, cmd, stderr)
	r.wantSettled(c.Out)
	r.want(0, "status")
}

func TestVMPowerCutsWithGRUB(t *testing.T) {
	t.Parallel()
	r := newTrialRig(t, fleettest.GRUB)
	r.cutDuringTrial()
	r.cutDuringCommit("before")
	r.cutDuringCommit("after")
}

func TestVMDeployerDiesDuringTheTrial(t *testing.T) {
	t.Parallel()
	r := newTrialRig(t, fleettest.GRUB)
	c := r.killDuringTrial("reboot.wait", map[string]any{"boot_guard": 15})

	// The next apply tries again. It also brings back a key that the reboot removes.
	r.writeFile("token", "a token\n")
	r.nodes[trialNode]["keys"] = map[string]any{"token": map[string]any{"file": "token", "path": "/run/keys/token"}}
	r.runner["health"] = []map[string]any{{"name": "key", "command": []string{"test", "-s", "/run/keys/token"}, "retries": 0}}
	r.want(0, "apply")
	r.wantVerdicts(deployed(trialNode))
	r.wantSettled(c.Out)
}
