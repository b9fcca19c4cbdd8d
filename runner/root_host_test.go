package runner_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// passwordFile returns a new file with one line.
func (b *bed) passwordFile(password string) string {
	b.t.Helper()
	file := filepath.Join(b.t.TempDir(), "password")
	if err := os.WriteFile(file, []byte(password+"\n"), 0o600); err != nil {
		b.t.Fatal(err)
	}
	return file
}

// The new system removes the password for sudo, and makes the file a read-only mount, as userborn does for immutable users.
func TestSlowRollbackReturnsTheWayToRoot(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoPassword, Password: "secret"}}})
	req := runner.Request{Node: b.node("")}
	req.Node.Username = "deploy"
	req.Settings.BecomePasswordFile = b.passwordFile("secret")
	deploy := func(guard int, more string) tfhosts.Verdict {
		script := "usermod -p ! deploy; mount --bind -o ro /etc/shadow /etc/shadow; " + more
		req.Built = b.closure(fleettest.ClosureSpec{Bare: true, Files: map[string]string{"activation/users": script}}).Out
		req.Settings.Limits.Guard = guard
		return b.deploy(req)
	}
	const shadow = "sha256sum /etc/shadow; stat -c '%U %G %a' /etc/shadow; test -w /etc/shadow"
	before := b.shell(shadow)
	old := b.system().Running

	for _, row := range []struct {
		name, more string
		guard      int
	}{
		{"the old connection asks for the rollback", "", 3600},
		{"the old connection is lost", "pkill -KILL -u deploy", 10},
	} {
		b.row(t, row.name, func(t *testing.T) {
			const failures = "journalctl --sync; journalctl -q --cursor-file=/root/cursor | grep -c 'sudo:auth.*authentication failure' || :"
			v := deploy(row.guard, row.more)
			b.want(v, tfhosts.RolledBack, old)
			if !strings.Contains(v.Message, "sudo:") || b.shell(shadow) != before {
				t.Errorf("want sudo's error and the old passwords: %s", v)
			}
			if got := b.shell(failures); got != "1" {
				t.Errorf("sudo has got %s wrong passwords, want 1", got)
			}
		})
	}
	b.row(t, "power cut", func(t *testing.T) {
		b.shell("mount --mkdir -t tmpfs -o ro tmpfs /etc/systemd/system.control") // as in a read-only /etc
		b.failAt("activate.wait")
		deploy(3600, "")
		b.shell("until grep -qs '^phase confirm' /run/tf-hosts-run.*/record; do sleep 0.1; done")
		if err := errors.Join(b.host.Crash(t.Context()), b.host.Start(t.Context())); err != nil {
			t.Fatal(err)
		}
		if got := b.shell(shadow + "; find /nix/var /etc/systemd /usr/local -name 'tf-hosts-accounts*'"); got != before {
			t.Errorf("after the boot:\n%s\nwant:\n%s", got, before)
		}
	})
}

// With userborn, sops-nix decrypts in a unit that sysinit-reactivation.target requires.
func TestSlowUnitsOfTheActivation(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	b.write("/etc/systemd/system/sysinit-reactivation.target", "[Unit]\nRequires=sops.service\nAfter=sops.service\n")
	build := func(identity string) string {
		unit := "[Unit]\nDefaultDependencies=no\nBefore=local-fs.target\n[Service]\nType=oneshot\nRemainAfterExit=yes\n" +
			"ExecStart=/bin/sh -c 'grep " + identity + " /var/lib/keys/age >/run/secret || { echo no identity matches; false; }'\n"
		return b.closure(fleettest.ClosureSpec{Bare: true, Units: map[string]string{"sops.service": unit}}).Out
	}
	deploy := func(built, identity string, faults ...string) tfhosts.Verdict {
		b.failAt(faults...)
		return b.deploy(runner.Request{Built: built, Keys: []tfhosts.KeyFile{key("/var/lib/keys/age", identity)}})
	}
	const hasOldSecret = "grep -x right-1 /run/secret && grep -x right-1 /var/lib/keys/age"
	good := build("right")
	b.want(deploy(good, "right-1"), tfhosts.Deployed, good)

	for built, identity := range map[string]string{good: "wrong", build("other"): "right-1"} {
		v := deploy(built, identity)
		b.want(v, tfhosts.RolledBack, good)
		b.shell(hasOldSecret)
		if !strings.Contains(v.Message, "sops.service") || !strings.Contains(strings.Join(v.Log, "\n"), "sops.service: ") {
			t.Errorf("the verdict lacks the unit or its log: %s\n%q", v, v.Log)
		}
	}
	b.want(deploy(good, "right-2", "activate.reconnect"), tfhosts.RolledBack, good)
	b.shell(hasOldSecret)

	deploy(good, "right-2", "activate.wait")
	b.shell("until grep -qs '^phase confirm' /run/tf-hosts-run.*/record; do sleep 0.1; done; grep -x right-2 /run/secret")
	if err := errors.Join(b.host.Crash(t.Context()), b.host.Start(t.Context())); err != nil {
		t.Fatal(err)
	}
	b.shell(hasOldSecret)
}
