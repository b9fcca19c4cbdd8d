//go:build vm && vmall

package main

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/fleettest"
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
