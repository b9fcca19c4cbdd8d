//go:build vm && vmall

package runner_test

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

func TestVMOtherCasesOfTheBootGuard(t *testing.T) {
	onEachLoader(t, func(t *testing.T, m machine) {
		m.row(t, "emergency mode", func(*testing.T) {
			old := m.system().Running
			bad := m.bootable("emergency", fleettest.BootSpec{Params: []string{"systemd.unit=emergency.target"}})
			m.wantSettled(m.try(bad, rebooting(shortDeadline), 2), tfhosts.RolledBack, old, old)
		})
		if m.loader == fleettest.GRUB {
			m.row(t, "garbage kernel", func(*testing.T) { m.rollsBack(fleettest.GarbageKernel, 0, "invalid magic number") })
			m.row(t, "dead network", func(*testing.T) { m.hasNoNetwork() })
			m.row(t, "two systems that panic", func(*testing.T) { m.survivesTwoBadSystems() })
			m.row(t, "lost password", func(*testing.T) { m.losesPassword() })
		} else {
			m.row(t, "initrd without a disk", func(*testing.T) { m.findsNoDisk() })
			m.row(t, "failed health check", func(*testing.T) { m.failsHealthCheck() })
			m.row(t, "without EFI variables", func(*testing.T) { m.countsInsteadOfVariables() })
		}
		m.row(t, "staged system", func(t *testing.T) {
			old, staged := m.system().Running, m.bootable("staged", fleettest.BootSpec{Initrd: 2})
			m.wantEach(m.try(staged, tfhosts.NodeSettings{Goal: "boot"}, 0), tfhosts.RebootPending, old, staged, staged)
			v := runner.New(m.cfg).Reboot(t.Context(), runner.Request{Name: "prod.h1", Node: m.node(""), Settings: rebooting(0)})
			t.Log(v, v.Log)
			m.wantSettled(v, tfhosts.Deployed, staged, staged)
		})
	})
}

// losesPassword boots a system that removes the password for sudo.
func (m machine) losesPassword() {
	m.shell(`useradd -m ops; echo ops:secret | chpasswd; cp -r /root/.ssh ~ops; chown -R ops ~ops; echo "ops ALL=(ALL) ALL" >/etc/sudoers.d/ops; sync`)
	old := m.system().Running
	bad := m.closure(fleettest.ClosureSpec{
		Boot:  &fleettest.BootSpec{Loader: m.loader, Params: []string{"immutable=1"}},
		Files: map[string]string{"activation/users": "usermod -p ! ops"},
	})
	req := runner.Request{Built: bad.Out, Node: m.node(""), Settings: rebooting(m.deadlineAfterLogin())}
	req.Node.Username = "ops"
	req.Settings.BecomePasswordFile = m.passwordFile("secret")
	v := m.deploy(req)
	m.wantSettled(v, tfhosts.RolledBack, old, old)
	if !strings.Contains(v.Message, "sudo:") {
		m.t.Errorf("the verdict lacks sudo's error: %s", v)
	}
}

// countsInsteadOfVariables tries a bad and a good system on a host whose EFI variables are read-only.
func (m machine) countsInsteadOfVariables() {
	const readOnly = "mount -o remount,ro /sys/firmware/efi/efivars"
	old := m.system()
	m.shell(readOnly)
	m.wantSettled(m.try(m.bootable("bad", fleettest.BootSpec{Defect: fleettest.Panics}), rebooting(0), 2), tfhosts.RolledBack, old.Running, old.Booted)
	m.wantConsole(1, "Kernel panic")
	m.shell(readOnly)
	good := m.bootable("good", fleettest.BootSpec{Initrd: 1})
	m.wantSettled(m.try(good, rebooting(0), 1), tfhosts.Deployed, good, good)
}

// GRUB cannot write to btrfs, so it cannot record that it has started an entry.
func TestVMGRUBOnBtrfsDoesNotLoop(t *testing.T) {
	t.Parallel()
	m := newMachine(t, fleettest.GRUBOnBtrfs)
	old, bad := m.system().Running, m.bootable("bad", fleettest.BootSpec{Defect: fleettest.Panics})
	v := m.try(bad, rebooting(0), 0)
	m.wantSettled(v, tfhosts.CheckRefused, old, old)
	if !strings.Contains(v.Message, "btrfs") {
		t.Errorf("the verdict does not name the obstacle: %s", v)
	}

	// If tf-hosts takes such storage for writable, GRUB skips the trial.
	m.shell(`mv /usr/bin/findmnt /usr/bin/findmnt.real
		printf '#!/bin/sh\nfindmnt.real "$@" | sed s/btrfs/ext4/\n' >/usr/bin/findmnt
		chmod +x /usr/bin/findmnt`)
	m.wantSettled(m.try(bad, rebooting(0), 1), tfhosts.RolledBack, old, old)
}
