//go:build vm && vmall

package runner_test

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// withRealLoader builds a system that names its installer, as those of NixOS do. It runs afterwards after the installer.
func (b *bed) withRealLoader(name string, boot fleettest.BootSpec, afterwards string) string {
	b.t.Helper()
	return b.closure(fleettest.ClosureSpec{Name: name, Bare: true, Boot: &boot, Files: map[string]string{
		"bin/switch-to-configuration": `#!/bin/sh -e
export INSTALL_BOOTLOADER='@toplevel@/install-` + string(boot.Loader) + `.sh'
case $1 in boot | switch) @toplevel@/install-loader @toplevel@; ` + afterwards + ` ;; esac
case $1 in test | switch) ln -sfn @toplevel@ /run/current-system ;; esac
`,
	}}).Out
}

func TestVMChangeOfTheBootLoader(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{VM: fleettest.SystemdBoot})
	deploy := func(system string, install bool, status tfhosts.Status, hint string) {
		t.Helper()
		v := b.deploy(runner.Request{Built: system, Settings: tfhosts.NodeSettings{InstallBootloader: install}})
		if v.Status != status || !strings.Contains(v.Hint.String(), hint) {
			t.Fatalf("status = %s, want %s with %q in the hint", v.Status, status, hint)
		}
	}
	grub := b.withRealLoader("grub", fleettest.BootSpec{Loader: fleettest.GRUB}, ":")
	systemdBoot := b.withRealLoader("systemd-boot", fleettest.BootSpec{Loader: fleettest.SystemdBoot}, ":")

	deploy(systemdBoot, false, tfhosts.Deployed, "")
	b.shell(`bootctl set-default "$(basename "$(grep -l 'Generation 1 ' /boot/loader/entries/nixos-*.conf)")"`)
	deploy(systemdBoot, false, tfhosts.Degraded, "bootctl set-default")
	b.shell(`bootctl set-default ""`)
	deploy(grub, false, tfhosts.Deployed, "")

	b.shell("bootctl install") // the firmware prefers systemd-boot again
	deploy(grub, false, tfhosts.Degraded, "--install-bootloader")
	deploy(grub, true, tfhosts.Deployed, "")
	if err := b.host.Reboot(t.Context()); err != nil {
		t.Fatal(err)
	}
	if booted := b.system().Booted; booted != grub { // only GRUB has an entry for it
		t.Errorf("the host has booted %s, want %s", booted, grub)
	}
	deploy(systemdBoot, false, tfhosts.Deployed, "")
}
