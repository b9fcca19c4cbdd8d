//go:build vm && vmall

package fleettest_test

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

func TestVMBootsWhatItsLoaderNames(t *testing.T) {
	for _, loader := range []fleettest.Loader{fleettest.SystemdBoot, fleettest.GRUB} {
		t.Run(string(loader), func(t *testing.T) {
			t.Parallel()
			ctx := t.Context()
			h := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{VM: loader}}}).Hosts[0]
			check := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			c, err := fleettest.NewClosure(t.TempDir(), fleettest.ClosureSpec{Boot: &fleettest.BootSpec{Loader: loader, Initrd: 1}})
			check(err)
			check(c.Build(ctx))
			check(h.CopyClosure(ctx, c.Out))
			_, err = h.Shell(ctx, "nix-env -p /nix/var/nix/profiles/system --set "+c.Out+"\n"+c.Out+"/bin/switch-to-configuration boot")
			check(err)
			check(h.Reboot(ctx))
			got, err := h.System(ctx)
			check(err)
			if want := (fleettest.System{Running: c.Out, Profile: c.Out, Default: c.Out, Booted: c.Out, Demo: "1"}); got != want {
				t.Errorf("the host has %+v, want %+v", got, want)
			}
		})
	}
}
