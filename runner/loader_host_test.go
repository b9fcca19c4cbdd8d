package runner_test

import (
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// installers copy what the installers in nixos/modules/system/boot/loader do when their loader is not the installed one.
// The loader in /boot/firmware starts next. The installers fail at their end if the system has the file "fails".
var installers = map[string]struct{ name, script string }{
	// It refuses to update a loader that was never installed.
	"systemd-boot": {"install-systemd-boot.sh", `[ "$NIXOS_INSTALL_BOOTLOADER" = 1 ] && echo systemd-boot >/boot/firmware && touch /boot/sd.efi
		[ -e /boot/sd.efi ] || exit 1
		echo "options init=$1/init" >/boot/loader/entries/x.conf; echo 'default x.conf' >/boot/loader/loader.conf`},
	// It installs itself only if its state file is missing.
	"grub": {"install-grub.sh", `echo "linux /x init=$1/init" >/boot/grub/grub.cfg
		[ "$NIXOS_INSTALL_BOOTLOADER" != 1 ] && [ -e /boot/grub/state ] || { echo grub >/boot/firmware; touch /boot/grub/state; }`},
	// It always installs itself, and boots the newest generation.
	"limine": {"limine-install.sh", `newest=$(ls -dv /nix/var/nix/profiles/system-*-link | tail -n 1)
		printf '/NixOS\ncmdline: init=%s/init\n' "$(readlink "$newest")" >/boot/limine/limine.conf; echo limine >/boot/firmware`},
}

// switchWith returns a switch-to-configuration that names its installer, as that of NixOS does.
func switchWith(installer string) string {
	return `#!/bin/sh
export INSTALL_BOOTLOADER='@toplevel@/` + installer + `'
case $1 in boot | switch) sh "$INSTALL_BOOTLOADER" @toplevel@ || { echo Failed to install bootloader; exit 1; }; ln -sfn @toplevel@ /boot/default ;; esac
case $1 in test | switch) ln -sfn @toplevel@ /run/current-system ;; esac
`
}

// withLoader builds a system that has a boot loader.
func (b *bed) withLoader(name, loader string, moreFiles ...string) string {
	b.t.Helper()
	installer := installers[loader]
	files := map[string]string{
		installer.name:                "mkdir -p /boot/grub /boot/limine /boot/loader/entries\n" + installer.script + "\n[ ! -e \"$1/fails\" ]\n",
		"bin/switch-to-configuration": switchWith(installer.name),
	}
	for _, file := range moreFiles {
		files[file] = ""
	}
	return b.closure(fleettest.ClosureSpec{Name: name, Bare: true, Files: files}).Out
}

// wantLoader deploys, and compares the verdict, the system and the loader that the firmware starts.
func (b *bed) wantLoader(req runner.Request, status tfhosts.Status, system, loader string) tfhosts.Verdict {
	b.t.Helper()
	v := b.deploy(req)
	b.want(v, status, system)
	if got := b.shell("cat /boot/firmware"); got != loader {
		b.t.Errorf("the firmware starts %s, want %s", got, loader)
	}
	return v
}

func TestSlowBootLoaderIsInstalledAgain(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	grub, systemdBoot, limine := b.withLoader("a", "grub"), b.withLoader("b", "systemd-boot"), b.withLoader("c", "limine")
	b.wantLoader(runner.Request{Built: grub}, tfhosts.Deployed, grub, "grub")
	b.wantLoader(runner.Request{Built: b.withLoader("half", "systemd-boot", "fails")}, tfhosts.RolledBack, grub, "grub")
	b.wantLoader(runner.Request{Built: systemdBoot}, tfhosts.Deployed, systemdBoot, "systemd-boot")

	b.shell("rm /boot/sd.efi; echo other >/boot/firmware")
	b.wantLoader(runner.Request{Built: systemdBoot}, tfhosts.Unchanged, systemdBoot, "other")
	if v := b.wantLoader(runner.Request{Built: b.withLoader("next", "systemd-boot")}, tfhosts.RolledBack, systemdBoot, "other"); !strings.Contains(v.Hint.String(), "--install-bootloader") {
		t.Errorf("hint = %q, want the flag", v.Hint)
	}
	b.wantLoader(runner.Request{Built: systemdBoot, Settings: tfhosts.NodeSettings{InstallBootloader: true}}, tfhosts.Deployed, systemdBoot, "systemd-boot")

	b.wantLoader(runner.Request{Built: grub}, tfhosts.Deployed, grub, "grub")
	b.wantLoader(runner.Request{Built: limine}, tfhosts.Deployed, limine, "limine")
	b.wantLoader(runner.Request{Built: b.withLoader("rejected", "limine", "fails")}, tfhosts.RolledBack, limine, "limine")
	if got := b.shell("cat /boot/limine/limine.conf"); !strings.Contains(got, limine) {
		t.Errorf("after the rollback, Limine boots\n%s", got)
	}
}

// The installer has a limit of two generations, and lists only one profile.
func TestSlowWarningBeforeTheBootedSystemLeavesTheMenu(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	b.shell("mkdir /boot/extlinux; touch /boot/extlinux/extlinux.conf")
	booted := b.system().Running
	for i, name := range []string{"first", "second", "third"} {
		c := b.closure(fleettest.ClosureSpec{Name: name, Bare: true, Files: map[string]string{
			"install-extlinux-conf.sh": "builder -g 2 -t 50\n",
			"bin/switch-to-configuration": "#!/bin/sh\nexport INSTALL_BOOTLOADER='@toplevel@/install-extlinux-conf.sh'\n" +
				"case $1 in test) ln -sfn @toplevel@ /run/current-system ;; boot) ln -sfn @toplevel@ /boot/default ;; esac\n",
		}})
		b.ops()
		b.want(b.deploy(runner.Request{Built: c.Out}), tfhosts.Deployed, c.Out)
		warns := slices.ContainsFunc(b.events, func(e tfhosts.Event) bool {
			return e.Kind == tfhosts.EventWarning && strings.Contains(e.Message, booted)
		})
		if warns != (i == 1) {
			t.Errorf("the %s deploy warns: %t", name, warns)
		}
	}
}
