//go:build vm

package runner_test

import (
	"errors"
	"slices"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// The kernel of a virtual machine writes nothing to the disk by itself, so the power cut loses all that was not synced.
func TestVMPowerCutAfterTheCopy(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{VM: fleettest.SystemdBoot})
	old := b.system().Running
	system := func(name string, initrd int) string {
		return b.closure(fleettest.ClosureSpec{Name: name, Bare: true, Boot: &fleettest.BootSpec{Loader: fleettest.SystemdBoot, Initrd: initrd}}).Out
	}
	synced, unsynced, next := system("synced", 1), system("unsynced", 2), system("next", 2)
	deployUntil := func(op, system string) {
		b.failAt(op)
		defer b.failAt()
		if v := b.deploy(runner.Request{Built: system}); !slices.Contains(b.ops(), op) {
			t.Fatalf("the deploy ended before %s: %s", op, v)
		}
	}
	deployUntil("copy.check", synced)
	deployUntil("copy.sync", unsynced)
	if err := errors.Join(b.host.PowerCut(t.Context()), b.host.Start(t.Context())); err != nil {
		t.Fatal(err)
	}
	b.wantWhole(synced)
	if got := b.shell("nix-store --check-validity " + unsynced + "; nix-store --verify-path $(nix-store -q --references " + unsynced + " | grep initrd) || echo damaged"); got != "damaged" {
		t.Fatal("the power cut has not damaged the initrd that was not synced")
	}

	b.wantEach(b.deploy(runner.Request{Built: next, Settings: tfhosts.NodeSettings{Goal: "boot"}}), tfhosts.RebootPending, old, next, next)
	b.wantWhole(next)
	b.shell("initrd=$(readlink -f " + next + `/initrd); cmp "$initrd" /boot/EFI/nixos/"$(basename "${initrd%/*}")"-initrd.efi`)
}
