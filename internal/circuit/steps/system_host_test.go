package steps

import (
	"errors"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
)

func TestPasswordIsNotTakenForAHash(t *testing.T) {
	checkArguments(t, "user", Values{"name": "a"},
		map[string][]string{"password_hash_wo": {"$6$salt$hash", "*", "!"}},
		map[string][]string{"password_hash_wo": {"s3cret", "$6$s3cret:0:0"}})
}

func TestUserOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("groupadd -f u-one; groupadd -f u-two; groupadd -f u-three")
		const hash = "$6$salt$abcdefghijklmnopqrstuvwxyz"
		s := newStep(t, "user", Values{
			"name": "u-app", "uid": int64(4321), "group": "u-one", "groups": []string{"u-three", "u-two"}, "shell": "/bin/sh",
			"home": "/home/u-app", "locked": false, "password_hash_wo": hash,
		})
		twice(t, b.Host, s)
		if got := b.shell("getent passwd u-app; id -Gn u-app; getent shadow u-app | cut -d: -f2"); got != "u-app:x:4321:"+b.shell("getent group u-one | cut -d: -f3")+"::/home/u-app:/bin/sh\nu-one u-two u-three\n"+hash {
			t.Errorf("the user is %q", got)
		}
		twice(t, b.Host, newStep(t, "user", Values{"name": "u-app", "shell": "/bin/bash", "locked": true, "groups": []string{"u-two"}}))
		twice(t, b.Host, newStep(t, "user", Values{"name": "u-app", "groups": []string{"u-three"}, "append": true}))
		if got := b.shell("id -Gn u-app"); got != "u-one u-two u-three" {
			t.Errorf("groups = %q", got)
		}
		twice(t, b.Host, newStep(t, "user", Values{"name": "u-app", "uid": int64(3321), "home": "/srv/u-app"})) // useradd gives 4322 to other tests
		if got := b.shell("id -Gn u-app; ls -dn /home/u-app | awk '{ print $3 }'"); got != "u-one u-two u-three\n4321" && got != "u-one u-two u-three\n3321" {
			t.Errorf("after another ID and home directory: %q", got)
		}
		// A group can be named by its ID, and can be the primary one.
		twice(t, b.Host, newStep(t, "user", Values{"name": "u-app", "groups": []string{"u-one", b.shell("getent group u-two | cut -d: -f3")}}))
		twice(t, b.Host, newStep(t, "user", Values{"name": "u-app", "group": "u-three", "groups": []string{"u-two"}}))
		twice(t, b.Host, newStep(t, "user", Values{"name": "u-app", "group": "u-one", "groups": []string{"u-two", "u-three"}}))
		// A dot in a name is not a wildcard.
		fails(t, b.Host, newStep(t, "command", Values{"command": "true", "run_as": "u.app"}), "u.app")
		twice(t, b.Host, newStep(t, "user", Values{"name": "u.app", "system": true}))
		// Services have a home directory, too. A group of the same name can exist.
		b.shell("groupadd -f -r u-service")
		twice(t, b.Host, newStep(t, "user", Values{"name": "u-service", "system": true, "groups": []string{}, "home": "/var/lib/u-service/home", "shell": "/usr/sbin/nologin"}))
		if got := b.shell("stat -c '%U %G' /var/lib/u-service/home; [ $(id -u u-service) -lt 1000 ] && echo system"); got != "u-service u-service\nsystem" {
			t.Errorf("the service is %q", got)
		}
		// on_remove only removes a user that the step created.
		b.shell("useradd u-before")
		for _, name := range []string{"u-new", "u-before"} {
			own := newStep(t, "user", Values{"name": name, "shell": "/bin/sh", "on_remove": DeleteTarget})
			own.Revision = "00000000000000ae"
			if res := b.Converge(t.Context(), own); res.Err != nil {
				t.Fatal(res.Err)
			}
			err := b.Remove(t.Context(), own)
			if kept := b.shell("getent passwd " + name + " >/dev/null && echo kept || :"); (err == nil) != (kept == "") || (kept == "kept") != (name == "u-before") {
				t.Errorf("Remove() of %s = %v; it is %q", name, err, kept)
			}
		}
	})
}

func TestSlowPasswordOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		const shadow = "getent shadow p-ada | cut -d: -f2"
		s := newStep(t, "user", Values{"name": "p-ada", "password_wo": "s3cret: $x", "locked": false})
		s.Revision = "00000000000000c1"
		twice(t, b.Host, s)
		ours := b.shell(shadow)
		if !isPasswordOf("s3cret: $x", ours) {
			t.Errorf("the hash is %q", ours)
		}
		// A refresh knows the state, and not the password.
		stored := newStep(t, "user", Values{"name": "p-ada"})
		stored.Args["password_hmac"] = "hmac-sha256:1:2"
		drifted := func() bool {
			t.Helper()
			r, err := b.readNow(t.Context(), stored)
			if err != nil {
				t.Fatal(err)
			}
			return r.Values["password_hmac"] != stored.Args["password_hmac"]
		}
		if drifted() {
			t.Error("an unchanged password has drifted")
		}
		b.shell("usermod -p '$6$salt$abc' p-ada")
		if !drifted() {
			t.Error("another password has not drifted")
		}
		const passwordsDir = stateDir + "/passwords"
		b.shell("usermod -p '" + ours + "' p-ada; rm " + passwordsDir + "/p-ada")
		if !drifted() {
			t.Error("a password that was never compared has not drifted")
		}
		run(t, b.Host, s, Converged)
		if drifted() || b.shell(shadow) != ours {
			t.Error("the step has not noted the password that it found")
		}
		// With locked, the hash stays behind the lock.
		s = newStep(t, "user", Values{"name": "p-ada", "password_wo": "another", "locked": true})
		twice(t, b.Host, s)
		if got := b.shell(shadow); !strings.HasPrefix(got, "!$6$") {
			t.Errorf("the hash of a locked user is %q", got)
		}
		twice(t, b.Host, newStep(t, "user", Values{"name": "p-ada", "password_wo": "a third"}))
		if got := b.shell(shadow); !strings.HasPrefix(got, "!$6$") {
			t.Errorf("a new password took the lock away, which is not declared: %q", got)
		}
		// A user without a password can be locked and unlocked.
		twice(t, b.Host, newStep(t, "user", Values{"name": "p-keys", "locked": false}))
		twice(t, b.Host, newStep(t, "user", Values{"name": "p-keys", "password_hash_wo": "!"}))
		twice(t, b.Host, newStep(t, "user", Values{"name": "p-keys", "locked": false}))
		if got := b.shell("getent shadow p-keys | cut -d: -f2"); got != "*" {
			t.Errorf("the hash of an unlocked user without a password is %q", got)
		}
		if got := b.shell("stat -c %a " + passwordsDir); got != "700" {
			t.Errorf("the mode of %s is %s", passwordsDir, got)
		}
	})
}

func TestPasswordOnlyForANewUserOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		const shadow = "getent shadow p-new | cut -d: -f2"
		args := Values{"name": "p-new", "password_wo": "first", "password_on_create": true}
		s := newStep(t, "user", args)
		s.Revision = "00000000000000c2"
		twice(t, b.Host, s)
		if got := b.shell(shadow); !isPasswordOf("first", got) {
			t.Errorf("the hash of a new user is %q", got)
		}
		b.shell("usermod -p '$6$salt$abc' p-new")
		stored := newStep(t, "user", Values{"name": "p-new", "password_on_create": true})
		stored.Args["password_hmac"] = "hmac-sha256:1:2"
		if r, err := b.readNow(t.Context(), stored); err != nil || r.Values["password_hmac"] != stored.Args["password_hmac"] {
			t.Errorf("the user's own password has drifted: %v", err)
		}
		run(t, b.Host, s, Converged)
		if got := b.shell(shadow); got != "$6$salt$abc" {
			t.Errorf("the user's own password was replaced: %q", got)
		}
		args["password_on_create"] = false
		run(t, b.Host, newStep(t, "user", args), Changed)

		twice(t, b.Host, newStep(t, "user", Values{"name": "p-locked", "password_wo": "first", "locked": true}))
		if got := b.shell("getent shadow p-locked | cut -d: -f2"); !strings.HasPrefix(got, "!$6$") {
			t.Errorf("the hash of a new locked user is %q", got)
		}
	})
}

func TestGroupOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		twice(t, b.Host, newStep(t, "group", Values{"name": "g-app", "gid": int64(4400)}))
		twice(t, b.Host, newStep(t, "group", Values{"name": "g-app", "gid": int64(4300)})) // useradd in other tests takes the ID after the highest
		run(t, b.Host, newStep(t, "group", Values{"name": "g-app"}), Converged)
		fails(t, b.Host, newStep(t, "group", Values{"name": "g-app", "gid": int64(0)}), "0")
		own := newStep(t, "group", Values{"name": "g-own", "system": true, "on_remove": DeleteTarget})
		own.Revision = "00000000000000af"
		twice(t, b.Host, own)
		if err := b.Remove(t.Context(), own); err != nil {
			t.Error(err)
		}
		before := newStep(t, "group", Values{"name": "g-app", "on_remove": DeleteTarget})
		before.Revision = "00000000000000b0"
		run(t, b.Host, before, Converged)
		if err := b.Remove(t.Context(), before); !errors.Is(err, ErrNotOurs) {
			t.Errorf("Remove() of a group that existed before = %v", err)
		}
		if got := b.shell("getent group g-app g-own || :"); got != "g-app:x:4300:" {
			t.Errorf("groups = %q", got)
		}
	})
}

func TestHostnameAndTimezoneOnEachHost(t *testing.T) {
	onEachHost(t, func(t *testing.T, b *bed) {
		was := b.shell("uname -n")
		twice(t, b.Host, newStep(t, "hostname", Values{"name": "other.example.org"}))
		if got := b.shell("uname -n; cat /etc/hostname"); got != "other.example.org\nother.example.org" {
			t.Errorf("the names are %q", got)
		}
		b.shell("hostname by-hand")
		twice(t, b.Host, newStep(t, "hostname", Values{"name": was}))

		b.shell("echo old >/etc/timezone; mkdir -p /usr/share/zoneinfo/T; echo TZif2 >/usr/share/zoneinfo/T/est") // not every image has tzdata
		twice(t, b.Host, newStep(t, "timezone", Values{"name": "T/est"}))
		if got := b.shell("readlink /etc/localtime; cat /etc/timezone; ls -A /etc | grep tf-hosts || :"); got != "/usr/share/zoneinfo/T/est\nT/est" {
			t.Errorf("the time zone is %q", got)
		}
		fails(t, b.Host, newStep(t, "timezone", Values{"name": "No/where"}), "tzdata")
		b.shell("rm /etc/localtime /etc/timezone; cp /usr/share/zoneinfo/T/est /etc/localtime")
		twice(t, b.Host, newStep(t, "timezone", Values{"name": "T/est"}))
		b.shell("ln -sfn /usr/share/zoneinfo/Etc/UTC /etc/localtime") // as tzdata writes it
		run(t, b.Host, newStep(t, "timezone", Values{"name": "UTC"}), Converged)
	})
}

func TestAuthorizedKeyOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("id k-ada >/dev/null 2>&1 || useradd -m k-ada")
		key := func(text string, more Values) *Step {
			args := Values{"user": "k-ada", "key": text, "on_remove": DeleteTarget}
			for name, value := range more {
				args[name] = value
			}
			return newStep(t, "authorized_key", args)
		}
		file := func() string { return b.shell("cat ~k-ada/.ssh/authorized_keys") }

		run(t, b.Host, key(adaKey, Values{"state": "absent"}), Converged)
		ada := key(adaKey+" ada\n", nil)
		ada.Revision = "00000000000000b1"
		twice(t, b.Host, ada)
		if got := b.shell("stat -c '%a %U %G' ~k-ada/.ssh ~k-ada/.ssh/authorized_keys"); got != "700 k-ada k-ada\n600 k-ada k-ada" {
			t.Errorf("modes and owners: %q", got)
		}
		b.shell("echo '# by hand' >>~k-ada/.ssh/authorized_keys")
		twice(t, b.Host, key("no-pty "+graceKey, nil))
		if got, want := file(), adaKey+" ada\n# by hand\nno-pty "+graceKey; got != want {
			t.Errorf("the file is\n%s\nwant\n%s", got, want)
		}
		twice(t, b.Host, key(graceKey, Values{"state": "absent"}))

		// A new key replaces the old one, without a moment in which neither can log in.
		next := key(graceKey, nil)
		next.Prior, next.PriorRevision, next.Revision = ada.Args, ada.Revision, "00000000000000b2"
		run(t, b.Host, next, Changed)
		next.Prior, next.PriorRevision = next.Args, next.Revision
		run(t, b.Host, next, Converged)
		if got := file(); got != "# by hand\n"+graceKey {
			t.Errorf("after another key, the file is\n%s", got)
		}
		if err := b.Remove(t.Context(), next); err != nil || file() != "# by hand" {
			t.Errorf("Remove() = %v; the file is\n%s", err, file())
		}

		b.shell("echo some text >>~k-ada/.ssh/authorized_keys")
		twice(t, b.Host, key(adaKey+"\n"+graceKey+"\n", Values{"exclusive": true, "on_remove": ForgetTarget}))
		if got := file(); got != "# by hand\n"+adaKey+"\n"+graceKey {
			t.Errorf("with exclusive, the file is\n%s", got)
		}
		fails(t, b.Host, newStep(t, "authorized_key", Values{"user": "k-nobody", "key": adaKey}), "k-nobody does not exist")
	})
}

// A user without any rights manages her own keys. This is the file that let her in.
func TestSlowAuthorizedKeyOfTheLogin(t *testing.T) {
	t.Parallel()
	b := realHost(t, "sudo")
	h := b.as("plain", remote.Become{})
	s := newStep(t, "authorized_key", Values{"user": "plain", "key": adaKey + " ada", "on_remove": DeleteTarget})
	s.Revision = "00000000000000b3"
	twice(t, h, s)
	if err := h.Remove(t.Context(), s); err != nil {
		t.Error(err)
	}
	twice(t, realHost(t, "sudo").as("plain", remote.Become{}), newStep(t, "authorized_key", Values{"user": "plain", "key": graceKey}))
	fails(t, h, newStep(t, "authorized_key", Values{"user": "root", "key": adaKey}), "/root")
}
