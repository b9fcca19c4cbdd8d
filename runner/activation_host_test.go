package runner_test

import (
	"errors"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
	"fediversity.eu/tf-hosts/runner/guard"
)

func quickLimits() tfhosts.Limits { return tfhosts.Limits{Steady: 1, Units: 1} }

func failingCheck() []tfhosts.HealthCheck {
	return []tfhosts.HealthCheck{{Name: "never", Command: []string{"false"}, Retries: new(0)}}
}

// withSecret returns a system whose activation script decrypts a secret with an identity, as agenix does. A service needs
// the secret.
func withSecret(path, identity string) fleettest.ClosureSpec {
	return fleettest.ClosureSpec{
		Name: "secret", Version: identity, Bare: true,
		Files: map[string]string{"activation/age": "rm -f /run/secret; grep -qx " + identity + " " + path +
			" || { echo no identity matches; exit 1; }; echo " + identity + " >/run/secret"},
		Units: map[string]string{"reader.service": "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=grep -x " + identity + " /run/secret\n"},
	}
}

func (b *bed) wantSecret(k tfhosts.KeyFile) {
	b.t.Helper()
	b.wantKeys(k)
	if got, want := b.shell("cat /run/secret; systemctl is-active reader.service || :"), string(k.Content)+"\nactive"; got != want {
		b.t.Errorf("the secret and its service are %q, want %q", got, want)
	}
}

func TestSlowKeysThatUnlockSecrets(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	const path = "/run/keys/identity"
	one, first := key(path, "one"), b.closure(withSecret(path, "one")).Out
	settings := tfhosts.NodeSettings{Limits: quickLimits()}
	onlyKeys := func(keys ...tfhosts.KeyFile) tfhosts.Verdict {
		return b.deploy(runner.Request{OnlyKeys: true, Settings: settings, Keys: keys})
	}
	b.want(b.deploy(runner.Request{Built: first, Settings: settings, Keys: []tfhosts.KeyFile{one}}), tfhosts.Deployed, first)

	b.row(t, "a rollback restores the keys that came with the system", func(*testing.T) {
		login := b.shell("cat /root/.ssh/authorized_keys")
		keys := []tfhosts.KeyFile{key(path, "two"), key("/root/.ssh/authorized_keys", "# nobody\n")}
		b.want(b.deploy(runner.Request{Built: b.closure(withSecret(path, "two")).Out, Settings: settings, Keys: keys}), tfhosts.RolledBack, first)
		b.wantSecret(one)
		b.wantKeys(key("/root/.ssh/authorized_keys", login+"\n"))
	})
	b.row(t, "an identity that unlocks nothing is rolled back", func(*testing.T) {
		b.want(onlyKeys(key(path, "wrong")), tfhosts.RolledBack, first)
		b.wantSecret(one)
	})
	b.row(t, "an identity returns after somebody's reboot", func(t *testing.T) {
		if err := b.host.Reboot(t.Context()); err != nil {
			t.Fatal(err)
		}
		// A rollback leaves the host as it was, although the activation script then fails.
		unhealthy := tfhosts.NodeSettings{Health: failingCheck(), Limits: quickLimits()}
		b.want(b.deploy(runner.Request{Built: first, Settings: unhealthy, Keys: []tfhosts.KeyFile{one}}), tfhosts.RolledBack, first)
		for range 2 {
			b.want(onlyKeys(key(path, "wrong")), tfhosts.Degraded, first)
		}
		if seen := b.status(runner.Request{}); !seen.ScriptFailed {
			t.Errorf("the host does not report its failed script: %+v", seen)
		}
		b.want(onlyKeys(one), tfhosts.Deployed, first)
		b.wantSecret(one)
		b.wantSettled(first)
	})
	b.row(t, "a service that does not return is named", func(t *testing.T) {
		b.shell(`printf '[Service]\nType=oneshot\nExecStart=false\n[Install]\nWantedBy=multi-user.target\n' >/run/systemd/system/other.service
			systemctl -q enable --runtime other; ! systemctl start other; rm ` + path)
		v := onlyKeys(one)
		b.want(v, tfhosts.Deployed, first)
		if !strings.Contains(v.Message, "other.service") || !b.warned("other.service") {
			t.Errorf("neither a warning nor the verdict names the failed unit: %s", v)
		}
		b.shell("rm " + path)
		b.want(onlyKeys(key(path, "one", "other.service")), tfhosts.Deployed, first) // it failed before the key came
		b.shell("rm /run/systemd/system/other.service; systemctl daemon-reload; systemctl reset-failed")
	})
	b.row(t, "an obstacle in the place of a key holds back no system", func(t *testing.T) {
		b.shell("install -d -o nobody /var/lib/app /var/lib/app/token")
		spec := withSecret(path, "one")
		spec.Name = "update"
		next := b.closure(spec).Out
		v := b.deploy(runner.Request{Built: next, Settings: settings, Keys: []tfhosts.KeyFile{one, key("/var/lib/app/token", "1")}})
		b.want(v, tfhosts.Degraded, next)
		if !strings.Contains(v.Message, "/var/lib/app/token") {
			t.Errorf("the verdict does not name the key: %s", v)
		}
	})
}

func TestSlowSecretsAfterABoot(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	reboots := tfhosts.NodeSettings{Reboot: true, Allow: []string{tfhosts.AllowUnguardedReboot}, Limits: quickLimits()}
	deploy := func(spec fleettest.ClosureSpec, settings tfhosts.NodeSettings, keys ...tfhosts.KeyFile) (tfhosts.Verdict, string) {
		c := b.closure(spec)
		return b.deploy(runner.Request{Built: c.Out, Settings: settings, Keys: keys}), c.Out
	}
	inMemory := key("/run/keys/identity", "one")

	b.row(t, "our reboot", func(*testing.T) {
		v, system := deploy(withSecret(inMemory.Path, "one"), reboots, inMemory)
		b.want(v, tfhosts.Deployed, system)
		b.wantSecret(inMemory)
	})
	b.row(t, "another service holds up the boot", func(*testing.T) {
		spec := withSecret(inMemory.Path, "one")
		spec.Units["slow.service"] = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=sh -c 'until [ -e /run/secret ]; do sleep 0.1; done; sleep 3'\n"
		v, system := deploy(spec, reboots, inMemory)
		b.want(v, tfhosts.Deployed, system)
		b.wantSecret(inMemory)
	})
	b.row(t, "a power cut during the trial of an identity", func(t *testing.T) {
		onDisk := key("/var/lib/keys/identity", "one")
		v, system := deploy(withSecret(onDisk.Path, "one"), tfhosts.NodeSettings{Limits: quickLimits()}, onDisk)
		b.want(v, tfhosts.Deployed, system)
		b.failAt("activate.wait")
		deploy(withSecret(onDisk.Path, "two"), tfhosts.NodeSettings{Limits: tfhosts.Limits{Guard: 600}}, key(onDisk.Path, "two"))
		b.failAt()
		b.shell("until grep -qs '^phase confirm' /run/tf-hosts-run.*/record; do sleep 0.1; done")
		if err := errors.Join(b.host.Crash(t.Context()), b.host.Start(t.Context())); err != nil {
			t.Fatal(err)
		}
		b.wantSecret(onDisk)
	})
	b.row(t, "the script fails only after the reboot", func(t *testing.T) {
		b.shell("touch /run/until-the-reboot")
		v, system := deploy(fleettest.ClosureSpec{Bare: true, Files: map[string]string{"activation/needs": "ls /run/until-the-reboot"}}, reboots, inMemory)
		b.want(v, tfhosts.Degraded, system)
		b.wantKeys(inMemory)
		if !strings.Contains(strings.Join(v.Log, "\n"), "/run/until-the-reboot") {
			t.Errorf("the log lacks the error of the script: %q", v.Log)
		}
		// The keys are not the cause, so they can still be changed. No setting makes the failure a success.
		rotated, tolerant := key(inMemory.Path, "two"), tfhosts.NodeSettings{OnDegraded: "warn", Limits: quickLimits()}
		if v = b.deploy(runner.Request{OnlyKeys: true, Settings: tolerant, Keys: []tfhosts.KeyFile{rotated}}); v.Status != tfhosts.Degraded || !v.IsError() {
			t.Errorf("a new key beside the failing script: %s", v)
		}
		b.wantKeys(rotated)
	})
	b.row(t, "a staged system changes a unit that had failed", func(t *testing.T) {
		broken := fleettest.ClosureSpec{Bare: true, Units: map[string]string{"bad.service": fleettest.FailingUnit()}}
		deploy(broken, tfhosts.NodeSettings{Limits: quickLimits()})
		broken.Units["bad.service"] += "# a repair that does not work\n"
		v, staged := deploy(broken, tfhosts.NodeSettings{Goal: "boot"})
		if v.Status != tfhosts.RebootPending {
			t.Errorf("before the reboot: %s", v)
		}
		b.want(runner.New(b.cfg).Reboot(t.Context(), runner.Request{Name: "prod.h1", Node: b.node(""), Settings: reboots}), tfhosts.Degraded, staged)
	})
}

func TestSlowKeysOfAStagedSystem(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	const path = "/run/keys/identity"
	one, first := key(path, "one"), b.closure(withSecret(path, "one")).Out
	b.want(b.deploy(runner.Request{Built: first, Keys: []tfhosts.KeyFile{one}}), tfhosts.Deployed, first)
	stage := func(spec fleettest.ClosureSpec, keys ...tfhosts.KeyFile) {
		c, settings := b.closure(spec), tfhosts.NodeSettings{Goal: "boot", Limits: quickLimits()}
		b.wantEach(b.deploy(runner.Request{Built: c.Out, Settings: settings, Keys: keys}), tfhosts.RebootPending, first, c.Out, c.Out)
	}

	// A lost identity brings back the secrets of the running system.
	if err := b.host.Reboot(t.Context()); err != nil {
		t.Fatal(err)
	}
	update := withSecret(path, "one")
	update.Name = "update"
	stage(update, one)
	b.wantSecret(one)

	// The identity of the next system does not take them away.
	stage(withSecret(path, "two"), key(path, "two"), key("/run/keys/new", "1"))
	stage(withSecret(path, "two"), key(path, "two"), key("/run/keys/new", "2"), key("/run/keys/newer", "1"))
	b.shell("grep -x one /run/secret")
}

func TestSlowVerdictsAfterEarlierFailures(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	base, settings := b.system().Running, tfhosts.NodeSettings{Limits: quickLimits()}
	deploy := func(spec fleettest.ClosureSpec) (tfhosts.Verdict, string) {
		spec.Bare = true
		c := b.closure(spec)
		return b.deploy(runner.Request{Built: c.Out, Settings: settings, Origin: tfhosts.Origin{Who: "ann"}}), c.Out
	}
	backup := map[string]string{"backup.service": "[Service]\nType=oneshot\nExecStart=sh -c 'seq 30; exit 1'\n"}
	v, failing := deploy(fleettest.ClosureSpec{Units: backup})
	b.want(v, tfhosts.Degraded, failing)

	b.row(t, "the activation script fails beside a failed unit", func(t *testing.T) {
		v, _ := deploy(fleettest.ClosureSpec{Units: backup, Files: map[string]string{"activation/age": "echo no identity matches; exit 1", "activation/later": "seq 30"}})
		b.want(v, tfhosts.RolledBack, failing)
		if log := strings.Join(v.Log, "\n"); !strings.Contains(log, "no identity matches") || strings.Contains(log, "backup.service") {
			t.Errorf("the log is not about the cause of the rollback:\n%s", log)
		}
		if !strings.Contains(v.Hint.String(), guard.SavedLog) {
			t.Errorf("the hint does not name the log: %s", v.Hint)
		}
		b.shell("grep -q 'no identity matches' " + guard.SavedLog)
	})
	b.row(t, "a second broken edit", func(*testing.T) {
		backup["backup.service"] += "# a repair that does not work\n"
		v, failing = deploy(fleettest.ClosureSpec{Units: backup})
		b.want(v, tfhosts.Degraded, failing)
	})
	b.row(t, "the checks of the new system do not undo a rollback", func(t *testing.T) {
		strict := tfhosts.NodeSettings{Health: failingCheck(), OnDegraded: "rollback", Limits: quickLimits()}
		rollback := func(system string) tfhosts.Verdict {
			req := runner.Request{Name: "prod.h1", Node: b.node(""), Built: system, Settings: strict, Origin: tfhosts.Origin{Who: "bob"}}
			return runner.New(b.cfg).Rollback(t.Context(), req)
		}
		b.want(rollback(base), tfhosts.Restored, base)
		if !b.warned(`"never" failed`) {
			t.Error("no warning names the failed check")
		}
		b.want(rollback(failing), tfhosts.Degraded, failing)
		strict.Health[0].ServedBy = tfhosts.StateServerUnit
		b.want(rollback(base), tfhosts.RolledBack, failing)
	})
	b.row(t, "nobody of the history has made a switch by hand", func(t *testing.T) {
		if who := b.status(runner.Request{}).Last.Who; who != "bob" {
			t.Errorf("the last change is by %q, want bob", who)
		}
		b.shell(base + "/bin/switch-to-configuration test")
		if who := b.status(runner.Request{}).Last.Who; who != "" {
			t.Errorf("the last change is by %q, want nobody", who)
		}
	})
}

func TestSlowSwitchesThatBreakTheNextOne(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	settings := tfhosts.NodeSettings{Limits: quickLimits()}
	// As on NixOS, the activation script replaces the configuration of D-Bus.
	first := b.closure(fleettest.ClosureSpec{Marker: "first", Files: map[string]string{"activation/dbus": "rm -f /run/systemd/system/dbus.*"}}).Out
	b.want(b.deploy(runner.Request{Built: first, Settings: settings}), tfhosts.Deployed, first)

	b.row(t, "the new system breaks D-Bus", func(t *testing.T) {
		c := b.closure(fleettest.ClosureSpec{
			Marker: "broken", Files: map[string]string{"activation/dbus": "ln -sf /dev/null /run/systemd/system/dbus.socket; ln -sf /dev/null /run/systemd/system/dbus.service"},
			Behaviour: map[string]fleettest.Behaviour{"test": {Shell: "systemctl stop dbus.socket dbus.service systemd-logind.service"}},
		})
		unhealthy := settings
		unhealthy.Health = failingCheck()
		b.want(b.deploy(runner.Request{Built: c.Out, Settings: unhealthy}), tfhosts.RolledBack, first)
		if got := b.system().Demo; got != "first" {
			t.Errorf("the service shows %q, want first", got)
		}
	})
	b.row(t, "the new system has no Nix", func(t *testing.T) {
		c := b.closure(fleettest.ClosureSpec{Behaviour: map[string]fleettest.Behaviour{"test": {Shell: "mv /usr/bin/nix-store /usr/bin/away"}}})
		v := b.deploy(runner.Request{Built: c.Out, Settings: settings})
		b.shell("mv /usr/bin/away /usr/bin/nix-store")
		b.want(v, tfhosts.RolledBack, first)
	})
	b.row(t, "a service waits for a key that comes after the switch", func(t *testing.T) {
		late := key("/run/keys/late", "1")
		late.When = tfhosts.KeyAfter
		c := b.closure(fleettest.ClosureSpec{Units: map[string]string{
			"late-key.service": "[Service]\nType=oneshot\nExecStart=sh -c 'until [ -e /run/keys/late ]; do sleep 0.1; done'\n",
		}})
		impatient := tfhosts.NodeSettings{Limits: tfhosts.Limits{Activate: 15}}
		v := b.deploy(runner.Request{Built: c.Out, Settings: impatient, Keys: []tfhosts.KeyFile{late}})
		b.want(v, tfhosts.RolledBack, first)
		if !strings.Contains(v.Hint.String(), late.Name) {
			t.Errorf("the hint does not name the key: %s", v.Hint)
		}
	})
	b.row(t, "an installer of systemd-boot was killed", func(*testing.T) {
		b.shell("touch /boot/loader/loader.tmp")
		c := b.closure(fleettest.ClosureSpec{Marker: "next"})
		b.want(b.deploy(runner.Request{Built: c.Out, Settings: settings}), tfhosts.Deployed, c.Out)
	})
}

// The installer copies the lines of install-grub.pl with mirroredBoots and default = "saved".
func TestSlowGRUBThatBootsASavedEntry(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	build := func(name string) string {
		return b.closure(fleettest.ClosureSpec{Name: name, Bare: true, Files: map[string]string{
			"install-grub.sh": `: @toplevel@/grub-config.xml
				mkdir -p /mirror/grub
				entry() { printf 'menuentry "%s" {\n  savedefault\n  linux /k init=%s/init\n}\n' "$1" "$(readlink -f "$2")"; }
				{
					echo 'set default="${saved_entry}"'
					entry NixOS "$1"
					echo 'submenu "All" {'
					for link in /nix/var/nix/profiles/system-*-link; do entry "${link##*/}" "$link"; done
					echo '}'
				} >/mirror/grub/grub.cfg`,
			"grub-config.xml":             "<attr name=\"bootPath\">\n  <string value=\"/mirror\" />\n</attr>\n",
			"bin/switch-to-configuration": switchWith("install-grub.sh"),
		}}).Out
	}
	b.shell("mkdir /boot/grub; echo 'linux /k init=/nix/store/stale/init' >/boot/grub/grub.cfg")
	first, second := build("first"), build("second")
	b.want(b.deploy(runner.Request{Built: first}), tfhosts.Deployed, first)
	b.shell("echo 'saved_entry=All>system-2-link' >/mirror/grub/grubenv")
	v := b.deploy(runner.Request{Built: second})
	b.want(v, tfhosts.Degraded, second)
	if !strings.Contains(v.Message, first) {
		t.Errorf("the verdict does not name the system that GRUB boots: %s", v)
	}
}
