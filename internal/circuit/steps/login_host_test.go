package steps

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
)

// ansible 9635, 77213; community.general 11774: a login with a German locale, a noisy profile, or another shell.
func TestSlowLoginThatIsNoisyLocalisedOrFish(t *testing.T) {
	t.Parallel()
	b := realHost(t, "logins")
	b.shell(`localedef -i de_DE -f UTF-8 de_DE.UTF-8
printf 'LANG=de_DE.UTF-8\nLANGUAGE=de\n' >/etc/default/locale
mkdir -p /home/fishy/.config/fish /srv/l
printf 'echo hello from fish\necho trouble >&2\nset -x GREP_OPTIONS --color=always\nset -x POSIXLY_CORRECT 1\n' >/home/fishy/.config/fish/config.fish
chown -R fishy: /home/fishy/.config
for f in .bashrc .profile .bash_profile; do
	printf 'echo "hello from %s"; echo trouble >&2; export LC_ALL=de_DE.UTF-8 GREP_OPTIONS=--color=always CDPATH=/srv POSIXLY_CORRECT=1; alias ls="ls -l"; umask 000; cd /srv\n' $f >/home/noisy/$f
done`)
	if got := b.shell("LC_ALL=de_DE.UTF-8 LANGUAGE=de date -d 2024-03-01 +%B"); got != "März" {
		t.Fatalf("the host does not speak German: %q", got)
	}
	b.write("/etc/systemd/system/s-login.service", sleeper, 0o644)
	b.shell("systemctl daemon-reload; rm -f /etc/apt/sources.list.d/*")
	for _, user := range []string{"fishy", "noisy"} {
		h := b.as(user, remote.Become{})
		for name, s := range map[string]*Step{
			"file":    newStep(t, "file", Values{"path": "/srv/l/file", "content": "of " + user + "\n", "owner": user, "group": "daemon"}),
			"line":    newStep(t, "line", Values{"path": "/srv/l/lines", "line": user, "create": true}),
			"user":    newStep(t, "user", Values{"name": "u-" + user, "shell": "/bin/sh", "groups": []string{"daemon"}, "locked": true}),
			"command": newStep(t, "command", Values{"command": "date -d 2024-03-01 +%B >/srv/l/month; id -un >>/srv/l/month; pwd >>/srv/l/month", "creates": "/srv/l/month"}),
		} {
			if name == "command" {
				b.shell("rm -f /srv/l/month")
			}
			twice(t, h, s)
		}
		if got := b.shell("cat /srv/l/file; stat -c '%a %U %G' /srv/l/file; cat /srv/l/month"); got != "of "+user+"\n644 "+user+" daemon\nMärz\nroot\n/" {
			t.Errorf("%s left %q", user, got)
		}
		fails(t, h, newStep(t, "service", Values{"name": "s-none", "state": "started"}), "s-none")
		fails(t, h, newStep(t, "package", Values{"name": "no-such-package"}), `package "no-such-package" not found`)
		run(t, h, newStep(t, "package", Values{"name": "fish"}), Converged)
		service := newStep(t, "service", Values{"name": "s-login", "state": map[string]string{"fishy": "started", "noisy": "stopped"}[user], "settle": "0s"})
		if r := twice(t, h, service); r.Values["running"] != (user == "fishy") {
			t.Errorf("reading = %v", r.Values)
		}
	}
}
