//go:build vm

package runner_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// shortDeadline is the deadline of a trial to which nobody will log in, in seconds.
const shortDeadline = 15

// machine is a bed with a virtual machine. Each of its rows begins and ends with the host on one system.
type machine struct {
	*bed
	loader fleettest.Loader
}

func newMachine(t *testing.T, loader fleettest.Loader) machine {
	t.Helper()
	return machine{newBed(t, fleettest.HostConfig{VM: loader}), loader}
}

// bootable builds a system for the machine's loader.
func (m machine) bootable(name string, boot fleettest.BootSpec) string {
	m.t.Helper()
	boot.Loader = m.loader
	return m.closure(fleettest.ClosureSpec{Name: name, Boot: &boot}).Out
}

// rebooting returns settings that allow a reboot. The deadline 0 is the default.
func rebooting(deadline int) tfhosts.NodeSettings {
	return tfhosts.NodeSettings{RebootIfNeeded: new(true), Limits: tfhosts.Limits{Steady: 1, BootGuard: deadline}}
}

// try deploys a system, and requires that the host boots this many times.
func (m machine) try(system string, settings tfhosts.NodeSettings, boots int) tfhosts.Verdict {
	m.t.Helper()
	before := m.host.Boots()
	v := m.deploy(runner.Request{Built: system, Settings: settings})
	if got := m.host.Boots() - before; got != boots {
		m.t.Errorf("the host has booted %d times, want %d", got, boots)
	}
	return v
}

// wantSettled is want for a host that has booted the system booted, and has nothing left of a trial.
func (m machine) wantSettled(v tfhosts.Verdict, status tfhosts.Status, system, booted string) {
	m.t.Helper()
	m.want(v, status, system)
	if v.NewPath != system {
		m.t.Errorf("the verdict says that the host runs %q, want %s", v.NewPath, system)
	}
	if got := m.shell("readlink /run/booted-system"); got != booted {
		m.t.Errorf("the host has booted %s, want %s", got, booted)
	}
	const leftovers = `find /boot /nix/var/tf-hosts-trial.sh /sys/firmware/efi/efivars -name 'tf-hosts*' -o -name 'LoaderEntryOneShot-*' 2>/dev/null
		grep -s tf-hosts /boot/loader/loader.conf /boot/grub/grub.cfg`
	if left := m.shell("set +e\n" + leftovers + "\ntrue"); left != "" {
		m.t.Errorf("the trial left behind:\n%s", left)
	}
}

// wantConsole requires a text on the console of the last boot, or of one that many boots ago.
func (m machine) wantConsole(ago int, text string) {
	m.t.Helper()
	if console, err := m.host.ConsoleOfBoot(m.host.Boots() - ago); err != nil || !strings.Contains(console, text) {
		m.t.Errorf("the console of boot %d does not have %q: %v\n%s", m.host.Boots()-ago, text, err, console)
	}
}

// wantBootsAgain reboots the host without tf-hosts, and requires the system, from an entry of NixOS.
func (m machine) wantBootsAgain(system string) {
	m.t.Helper()
	boots := m.host.Boots()
	if err := m.host.Reboot(m.t.Context()); err != nil {
		m.t.Fatal(err)
	}
	if got := m.shell("cat /proc/cmdline"); m.host.Boots() != boots+1 || !strings.Contains(got, "init="+system+"/init") || strings.Contains(got, "tf-hosts") {
		m.t.Errorf("after %d boots, the host has the kernel parameters %s, want those of %s", m.host.Boots()-boots, got, system)
	}
}

// onEachLoader starts a machine for each loader that is due, all at once. With t.Parallel, they would start after all other tests, and end alone.
func onEachLoader(t *testing.T, run func(t *testing.T, m machine)) {
	t.Parallel()
	loaders := rotation.Due([]fleettest.Loader{fleettest.SystemdBoot, fleettest.GRUB})
	tfhosts.Each(len(loaders), len(loaders), func(i int) {
		t.Run(string(loaders[i]), func(t *testing.T) { run(t, newMachine(t, loaders[i])) })
	})
}

// Each loader meets a kernel that panics, and a good one. What the other rows test does not depend on the loader.
// TestVMOtherCasesOfTheBootGuard runs them with the other one.
func TestVMBootGuard(t *testing.T) {
	onEachLoader(t, func(t *testing.T, m machine) {
		for _, row := range rotation.Due([]struct { // the loaders take turns in the same order as in onEachLoader
			loader fleettest.Loader
			name   string
			run    func()
		}{
			{fleettest.SystemdBoot, "dead network", m.hasNoNetwork},
			{fleettest.GRUB, "panic of the kernel and of the initrd", func() {
				m.rollsBack(fleettest.Panics, 0, "Kernel panic")
				m.findsNoDisk()
			}},
			{fleettest.SystemdBoot, "two systems that panic", m.survivesTwoBadSystems},
			{fleettest.GRUB, "failed health check", m.failsHealthCheck},
		}) {
			if row.loader == m.loader {
				m.row(t, row.name, func(*testing.T) { row.run() })
			}
		}
		m.row(t, "good kernel", func(*testing.T) { m.keepsGoodKernel() })
	})
}

// rollsBack deploys a system with a defect, whose boot prints the symptom.
func (m machine) rollsBack(defect fleettest.Defect, deadline int, symptom string) tfhosts.Verdict {
	old := m.system().Running
	v := m.try(m.bootable(string(defect), fleettest.BootSpec{Defect: defect}), rebooting(deadline), 2)
	m.wantSettled(v, tfhosts.RolledBack, old, old)
	m.wantConsole(1, symptom)
	return v
}

func (m machine) findsNoDisk() { m.rollsBack(fleettest.NoDisk, 0, "found no disk") }

func (m machine) hasNoNetwork() {
	v := m.rollsBack(fleettest.NoNetwork, shortDeadline, "virtio_net is blacklisted")
	// On a slow machine, the deadline may pass before there is a journal.
	if m.shell("journalctl --boot=-1 --dmesg | grep -c module_blacklist || true") != "0" && !strings.Contains(strings.Join(v.Log, "\n"), "virtio_net") {
		m.t.Errorf("the verdict does not have the journal of the failed boot: %q", v.Log)
	}
}

// failsHealthCheck begins with a system that the host has not booted, but to which it can switch.
func (m machine) failsHealthCheck() {
	booted, old := m.system().Booted, m.bootable("switched", fleettest.BootSpec{})
	m.want(m.try(old, rebooting(0), 0), tfhosts.Deployed, old)
	bad := m.closure(fleettest.ClosureSpec{
		Name: "unhealthy", Boot: &fleettest.BootSpec{Loader: m.loader, Params: []string{"unhealthy=1"}},
		Units: map[string]string{"warn.service": "[Service]\nType=oneshot\nExecStart=/bin/echo '<4>a warning of the trial'\n"},
	}).Out
	settings := rebooting(0)
	settings.Health = []tfhosts.HealthCheck{{Name: "parameters", Command: []string{"grep", "-qv", "unhealthy=1", "/proc/cmdline"}, Retries: new(0)}}
	v := m.try(bad, settings, 2)
	m.wantSettled(v, tfhosts.RolledBack, old, booted)
	m.wantConsole(1, "starting "+bad)
	if got := results(v); got != "parameters after false" {
		m.t.Errorf("checks: %s, want the one that failed", got)
	}
	if !strings.Contains(strings.Join(v.Log, "\n"), "a warning of the trial") {
		m.t.Errorf("the verdict does not have the journal of the failed boot: %q", v.Log)
	}
}

// survivesTwoBadSystems fills a menu of two entries with systems that do not boot.
func (m machine) survivesTwoBadSystems() {
	booted := m.system().Booted
	for i := range 2 {
		bad := m.bootable(fmt.Sprint("bad", i), fleettest.BootSpec{Defect: fleettest.Panics, Initrd: i, ConfigurationLimit: 2})
		m.want(m.try(bad, tfhosts.NodeSettings{Limits: tfhosts.Limits{Steady: 1}}, 0), tfhosts.Deployed, bad)
	}
	v := runner.New(m.cfg).Reboot(m.t.Context(), runner.Request{Name: "prod.h1", Node: m.node(""), Settings: rebooting(0)})
	m.t.Log(v, v.Log)
	m.wantSettled(v, tfhosts.RolledBack, booted, booted)
	m.wantConsole(1, "Kernel panic")
	m.wantBootsAgain(booted)
}

// deadlineAfterLogin returns a deadline in seconds that leaves time to log in. Tests wait until it has passed, so it follows the
// duration of the last boot. On an idle machine, that takes 12 seconds.
func (m machine) deadlineAfterLogin() int {
	microseconds, err := strconv.Atoi(m.shell("systemctl is-system-running --wait >/dev/null || :; systemctl show --property=FinishTimestampMonotonic --value"))
	if err != nil {
		m.t.Fatal(err)
	}
	return max(60, 3*microseconds/1e6)
}

func (m machine) keepsGoodKernel() {
	deadline := m.deadlineAfterLogin()
	m.shell(`echo secret >/root/secret
		mkdir -p /run/further/extra && cd /run/further && echo further >extra/further
		find extra | busybox cpio -o -H newc >/boot/further.cpio`)
	boot := fleettest.BootSpec{Loader: m.loader, Kernel: 1, InitrdSecret: "/root/secret", ExtraInitrds: []string{"further.cpio"}}
	want := map[fleettest.Loader]string{fleettest.SystemdBoot: "further\nsecret", fleettest.GRUB: "secret"}[m.loader]
	good := m.bootable("good", boot)
	m.wantSettled(m.try(good, rebooting(deadline), 1), tfhosts.Deployed, good, good)
	if got := m.shell("cat " + fleettest.InitrdExtraDir + "/*"); got != want {
		m.t.Errorf("the initrd of the trial had %q, want %q", got, want)
	}

	// A real switch starts all active targets, and with them the timer of the trial.
	const startTargets = "systemctl start default.target"
	boots := m.host.Boots()
	later := m.closure(fleettest.ClosureSpec{Name: "later", Boot: &boot, Behaviour: map[string]fleettest.Behaviour{"activate": {Shell: startTargets}}}).Out
	m.wantSettled(m.try(later, rebooting(deadline), 0), tfhosts.Deployed, later, good)
	m.shell(fmt.Sprintf(`until read -r now _ </proc/uptime && [ "${now%%.*}" -gt %d ]; do sleep 1; done
		%s
		systemctl is-system-running`, deadline+5, startTargets))
	if m.host.Boots() != boots {
		m.t.Error("the confirmed system has not outlived its deadline")
	}
	m.wantBootsAgain(later)
}
