//go:build vm && vmall

package runner_test

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// The firmware already prefers the new loader when its installer fails, and that loader cannot boot anything.
func TestVMHalfInstalledLoaderAfterATrial(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{VM: fleettest.SystemdBoot})
	old := b.system().Booted
	half := b.withRealLoader("half", fleettest.BootSpec{Loader: fleettest.GRUB, Initrd: 1}, "rm /boot/grub/grub.cfg; exit 1")
	b.want(b.deploy(runner.Request{Built: half, Settings: tfhosts.NodeSettings{RebootIfNeeded: new(true)}}), tfhosts.RolledBack, old)
}
