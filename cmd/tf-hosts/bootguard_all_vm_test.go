//go:build vm && vmall

package main

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// The deployer has logged in, so the timer of the trial no longer runs.
func TestVMDeployerDiesBeforeItConfirms(t *testing.T) {
	t.Parallel()
	r := newTrialRig(t, fleettest.SystemdBoot)
	r.killDuringTrial("activate.confirm", map[string]any{"guard": 60, "steady": 2})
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
