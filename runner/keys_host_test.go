package runner_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

func key(path, content string, restart ...string) tfhosts.KeyFile {
	return tfhosts.KeyFile{
		Name: path, Content: []byte(content),
		Key: tfhosts.Key{Path: path, Owner: "root", Group: "root", Mode: "0600", When: tfhosts.KeyBefore, Restart: restart},
	}
}

// readsKey returns a service that starts only if its user can read a key.
func readsKey(user, path string) string {
	return "[Service]\nType=exec\nUser=" + user + "\nExecStartPre=/bin/grep -qv broken " + path + "\nExecStart=/bin/sleep infinity\n"
}

// addsUser is started first by a switch, as NixOS creates users before it starts services.
const addsUser = "[Unit]\nBefore=app.service\n[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sh -c 'id app || useradd app'\n"

// wantKeys requires that the host has these keys, and no copies or temporary files beside them.
func (b *bed) wantKeys(keys ...tfhosts.KeyFile) {
	b.t.Helper()
	for _, k := range keys {
		got := b.shell(fmt.Sprintf(`p='%s'; stat -c '%%U %%G %%04a' "$p"; sha256sum <"$p"; ls -A "${p%%/*}" | grep tf-hosts || :`, k.Path))
		if want := fmt.Sprintf("%s %s %s\n%x  -", k.Owner, k.Group, k.Mode, sha256.Sum256(k.Content)); got != want {
			b.t.Errorf("%s is\n%s, want\n%s", k.Path, got, want)
		}
	}
}

func TestKeys(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	b.shell("ln -sf bash /bin/sh; mkdir /run/keys; mount -t ramfs -o mode=750 ramfs /run/keys") // as on NixOS
	settings := tfhosts.NodeSettings{OnDegraded: "rollback", Limits: tfhosts.Limits{Steady: 1, Units: 1}}
	owned, late := key("/var/lib/keys/owned", "1"), key("/run/keys/late", "1")
	owned.Owner, owned.Group, owned.Mode, late.When = "app", "app", "0440", tfhosts.KeyAfter
	late.Owner = "daemon" // who cannot enter /run/keys
	odd := []tfhosts.KeyFile{key("/var/lib/keys/empty", ""), key("/srv/a b/binary", strings.Repeat("\x00\x01\xff\n'", 20000))}
	c := b.closure(fleettest.ClosureSpec{
		Units:     map[string]string{"0-user.service": addsUser, "app.service": readsKey("app", owned.Path)},
		Behaviour: map[string]fleettest.Behaviour{"test": {Shell: "ls /run/keys /var/lib/keys >/srv/during 2>/dev/null"}},
	})
	onlyKeys := func(s tfhosts.NodeSettings, keys ...tfhosts.KeyFile) tfhosts.Verdict {
		return b.deploy(runner.Request{OnlyKeys: true, Settings: s, Keys: keys})
	}
	const identity = "stat -c '%i %z' /var/lib/keys/* /srv/a*/*; systemctl show -p InvocationID app.service"

	b.row(t, "the new system creates an owner", func(t *testing.T) {
		all := append([]tfhosts.KeyFile{owned, late}, odd...)
		b.want(b.deploy(runner.Request{Built: c.Out, Settings: settings, Keys: all}), tfhosts.Deployed, c.Out)
		b.wantKeys(all...)
		b.shell("systemctl is-active app.service")
		for k, want := range map[string]bool{owned.Path: false, late.Path: true} {
			warns := func(e tfhosts.Event) bool { return e.Kind == tfhosts.EventWarning && strings.Contains(e.Message, k) }
			if got := slices.ContainsFunc(b.events, warns); got != want {
				t.Errorf("a warning names %s: %t, want %t", k, got, want)
			}
		}
		if during := b.shell("cat /srv/during"); !strings.Contains(during, "owned") || strings.Contains(during, "late") {
			t.Errorf("during the activation, the host had: %s", during)
		}
	})
	b.row(t, "other keys are not touched", func(t *testing.T) {
		before := b.shell(identity)
		owned.Restart, late.Content = []string{"app.service"}, []byte("2")
		b.want(b.deploy(runner.Request{Built: c.Out, Settings: settings, Keys: append(odd, owned, late)}), tfhosts.Deployed, c.Out)
		b.wantKeys(late)
		if after := b.shell(identity); after != before {
			t.Errorf("before:\n%s\nafter:\n%s", before, after)
		}
	})
	b.row(t, "a rollback restores files, modes, links and what was missing", func(*testing.T) {
		b.shell("ln -s /nowhere /var/lib/keys/link")
		broken, open := owned, late
		broken.Content, broken.Mode, open.Mode = []byte("broken"), "0400", "0644"
		b.want(onlyKeys(settings, broken, open, key("/var/lib/keys/new", "1"), key("/var/lib/keys/link", "1")), tfhosts.RolledBack, c.Out)
		b.wantKeys(owned, late)
		b.shell(`systemctl is-active app.service && [ ! -e /var/lib/keys/new ] && [ "$(readlink /var/lib/keys/link)" = /nowhere ] && rm /var/lib/keys/link`)
	})
	b.row(t, "what cannot be done is refused", func(*testing.T) {
		changed, nobodys, unitless := owned, late, key("/var/lib/keys/new", "1", "typo.service")
		changed.Content, nobodys.Owner = []byte("2"), "typo"
		b.shell("runuser -u app -- ln -s /etc /tmp/planted")
		for _, wrong := range []tfhosts.KeyFile{nobodys, unitless, key("/tmp/planted/key", "1")} {
			b.want(onlyKeys(settings, changed, wrong), tfhosts.RolledBack, c.Out)
		}
		b.wantKeys(owned, late)
		b.shell("[ ! -e /etc/key ]")
	})
	b.row(t, "a unit that a key has broken stays a failure", func(*testing.T) {
		broken := owned
		broken.Content, settings.OnDegraded = []byte("broken"), ""
		b.want(onlyKeys(settings, broken), tfhosts.Degraded, c.Out)
		b.want(onlyKeys(settings, broken), tfhosts.Degraded, c.Out)
		b.want(onlyKeys(settings, owned), tfhosts.Deployed, c.Out)
		b.want(onlyKeys(settings, owned), tfhosts.Unchanged, c.Out)
	})
}

// The boot does not end until the key is there, as with a service that waits for colmena's NAME-key.service.
func TestSlowKeysReturnAfterAReboot(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	yes := true
	settings := tfhosts.NodeSettings{Goal: "boot", RebootIfNeeded: &yes, Allow: []string{tfhosts.AllowUnguardedReboot}, Limits: tfhosts.Limits{Steady: 1, Units: 1, Reboot: 120}}
	k, onDisk := key("/run/keys/token", "1"), key("/var/lib/keys/token", "1")
	k.Owner, k.Group = "app", "app"
	spec := fleettest.ClosureSpec{Files: map[string]string{"kernel": "1"}, Units: map[string]string{
		"0-user.service": "[Unit]\nBefore=ssh.service\n" + addsUser,
		"app.service":    readsKey("app", k.Path),
		"wait.service":   "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sh -c 'until [ -e " + k.Path + " ]; do sleep 0.1; done'\n",
	}}
	one := b.closure(spec)
	b.want(b.deploy(runner.Request{Built: one.Out, Settings: settings, Keys: []tfhosts.KeyFile{k, onDisk}}), tfhosts.Deployed, one.Out)
	b.wantKeys(k, onDisk)
	b.shell("systemctl is-active app.service")

	// A rollback brings back only what its reboot has removed.
	spec.Version, spec.Files["kernel"], settings.Goal = "2", "2", ""
	two := b.closure(spec)
	b.want(b.deploy(runner.Request{Built: two.Out, Settings: settings, Keys: []tfhosts.KeyFile{k, onDisk}}), tfhosts.Deployed, two.Out)
	req := runner.Request{Name: "prod.h1", Node: b.node(""), Built: one.Out, Settings: settings, Keys: []tfhosts.KeyFile{k, key(onDisk.Path, "2")}}
	b.want(runner.New(b.cfg).Rollback(t.Context(), req), tfhosts.Restored, one.Out)
	b.wantKeys(k, onDisk)
}

func TestSlowKeysBelowANewMount(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old, next, same := key("/srv/keys/a", "old"), key("/srv/keys/a", "new"), key("/srv/keys/b", "same")
	deploy := func(spec fleettest.ClosureSpec, switches string, keys ...tfhosts.KeyFile) (tfhosts.Verdict, string) {
		spec.Behaviour = map[string]fleettest.Behaviour{"test": {Shell: switches}}
		c := b.closure(spec)
		return b.deploy(runner.Request{Built: c.Out, Keys: keys, Settings: tfhosts.NodeSettings{OnDegraded: "rollback"}}), c.Out
	}
	v, first := deploy(fleettest.ClosureSpec{}, "umount /srv/keys", old, same)
	b.want(v, tfhosts.Deployed, first)

	const mounts = "mount -t tmpfs -o mode=755 tmpfs /srv/keys"
	v, _ = deploy(fleettest.ClosureSpec{Units: map[string]string{"bad.service": fleettest.FailingUnit()}}, mounts, next, same)
	b.want(v, tfhosts.RolledBack, first)
	b.wantKeys(old, same)

	v, second := deploy(fleettest.ClosureSpec{}, mounts, next, same)
	b.want(v, tfhosts.Deployed, second)
	b.wantKeys(next, same)
}

func TestSlowKeysOfAnInterruptedDeploy(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	system, old, next := b.system().Running, key("/var/lib/keys/vpn", "old"), key("/var/lib/keys/vpn", "new")
	deploy := func(guard int, built string, k tfhosts.KeyFile, faults ...string) tfhosts.Verdict {
		b.failAt(faults...)
		settings := tfhosts.NodeSettings{Limits: tfhosts.Limits{Guard: guard, Steady: 1}}
		return b.deploy(runner.Request{OnlyKeys: built == "", Built: built, Keys: []tfhosts.KeyFile{k}, Settings: settings})
	}
	const onTrial = `until grep -qs '^phase confirm' /run/tf-hosts-run.*/record; do sleep 0.1; done; grep -x new /var/lib/keys/vpn`
	b.want(deploy(0, "", old), tfhosts.Deployed, system)

	for _, op := range []string{"keys.compare", "keys.stage", "activate.start", "activate.reconnect"} {
		if v := deploy(1, "", next, op); !v.IsError() {
			t.Errorf("a fault at %s = %s, want a failure", op, v)
		}
		b.wantKeys(old)
		b.shell("rm -rf /run/tf-hosts-run.*")
	}

	b.row(t, "power cut", func(t *testing.T) {
		for _, built := range []string{"", b.closure(fleettest.ClosureSpec{}).Out} {
			deploy(600, built, next, "activate.wait")
			b.shell(onTrial)
			if err := errors.Join(b.host.Crash(t.Context()), b.host.Start(t.Context())); err != nil {
				t.Fatal(err)
			}
			b.wantKeys(old)
			b.shell("! ls -R /etc/systemd/system.control | grep tf-hosts")
			b.failAt()
			if v := b.deploy(runner.Request{Built: system, Settings: tfhosts.NodeSettings{Goal: "dry-activate"}}); v.Status != tfhosts.DryRun {
				t.Errorf("dry run = %s", v)
			}
			b.shell("grep -L ^verdict /nix/var/tf-hosts-run.* | grep .") // a dry run settles nothing
			b.want(deploy(0, "", old), tfhosts.Unchanged, system)
		}
	})
	b.row(t, "a key that was written after the trial stays", func(*testing.T) {
		deploy(600, "", next, "activate.wait")
		b.shell(onTrial + `; printf repaired >/var/lib/keys/vpn; touch -d tomorrow /var/lib/keys/vpn
			systemctl stop 'tf-hosts-*.service'; grep -x repaired /var/lib/keys/vpn`)
		b.want(deploy(0, "", old), tfhosts.Deployed, system)
	})
	b.row(t, "the next deploy does not trust a key that is on trial", func(*testing.T) {
		deploy(10, "", next, "activate.wait")
		b.shell(onTrial)
		if v := deploy(0, "", next); v.Status != tfhosts.Deployed {
			b.t.Errorf("verdict = %s", v)
		}
		b.wantKeys(next)
	})
}

// The record is that of a host that has booted its fallback. The switch to the system that ran waits for a key in /run.
func TestSlowKeysReturnBeforeTheSwitchAfterAFailedTrial(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	k, booted := key("/run/keys/token", "1"), b.system().Running
	ran := b.closure(fleettest.ClosureSpec{Bare: true, Units: map[string]string{
		"wait.service": "[Service]\nType=oneshot\nRemainAfterExit=yes\nTimeoutStartSec=20\n" +
			"ExecStart=/bin/sh -c 'until [ -e " + k.Path + " ]; do sleep 0.1; done'\nExecStopPost=/bin/sh -c 'echo $SERVICE_RESULT >>/srv/results'\n",
	}}).Out
	req := runner.Request{Built: ran, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Steady: 1, Units: 1}}, Keys: []tfhosts.KeyFile{k}}
	b.want(b.deploy(req), tfhosts.Deployed, ran)
	b.shell(fmt.Sprintf(`%[1]s/bin/switch-to-configuration test; rm %[3]s
		printf '%%s\n' 'new /nix/store/bad' 'action switch' 'haskeys true' 'fallback %[1]s' 'old %[2]s' 'olddefault %[2]s' 'home %[2]s' \
			'trialloader systemd-boot|/boot/loader/loader.conf|/boot/loader/entries' "oldgen $(readlink /nix/var/nix/profiles/system)" \
			'oldboot earlier' 'phase trial' >/nix/var/tf-hosts-run.failed`, booted, ran, k.Path))
	b.want(b.deploy(req), tfhosts.Unchanged, ran)
	b.wantKeys(k)
	b.shell("systemctl is-active wait.service && ! grep timeout /srv/results")
}
