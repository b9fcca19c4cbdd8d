package steps

import "testing"

func TestDirectoryAndLinkOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("id d-user >/dev/null 2>&1 || useradd -m d-user; groupadd -f d-group; mkdir -p /srv/d-top; chmod 2755 /srv/d-top; chgrp d-group /srv/d-top")
		twice(t, b.Host, newStep(t, "directory", Values{"path": "/srv/d-top/a/b c", "mode": "0750", "owner": "d-user", "group": "d-group"}))
		twice(t, b.Host, newStep(t, "directory", Values{"path": "/srv/d-top/a/b c", "mode": "2770", "owner": "0"}))
		twice(t, b.Host, newStep(t, "directory", Values{"path": "/srv/d-top/a/b c", "mode": "0755"}))
		twice(t, b.Host, newStep(t, "link", Values{"path": "/srv/d-top/a/link", "target": "b c"}))
		twice(t, b.Host, newStep(t, "link", Values{"path": "/srv/d-top/a/link", "target": "/no where"}))
		// New directories in that of a user belong to the user, who could not use them otherwise.
		twice(t, b.Host, newStep(t, "directory", Values{"path": "/home/d-user/one/two", "mode": "0700"}))
		twice(t, b.Host, newStep(t, "directory", Values{"path": "/home/d-user/of-root", "owner": "root"}))
		got := b.shell("cd /srv/d-top/a; stat -c '%n %a %U %G' 'b c'; readlink link; ls -A; cd /home/d-user; stat -c '%n %a %U %G' one one/two of-root")
		if want := "b c 755 root d-group\n/no where\nb c\nlink\none 755 d-user d-user\none/two 700 d-user d-user\nof-root 755 root d-user"; got != want {
			t.Errorf("the host has\n%s\nwant\n%s", got, want)
		}
		twice(t, b.Host, newStep(t, "directory", Values{"path": "/srv/d-top/a/b c", "state": "absent"}))
		removed(t, b.Host, newStep(t, "link", Values{"path": "/srv/d-top/a/link", "target": "/no where"}))
	})
}

func TestDirectoryBehindALinkOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("mkdir -m 700 /srv/d-real; ln -s d-real/ /srv/d-link; useradd -m d-linker; ln -s /srv/d-real /home/d-linker/link")
		fails(t, b.Host, newStep(t, "directory", Values{"path": "/srv/d-link"}), "follow")
		twice(t, b.Host, newStep(t, "directory", Values{"path": "/srv/d-link", "follow": true, "mode": "750"}))
		fails(t, b.Host, newStep(t, "directory", Values{"path": "/home/d-linker/link", "follow": true, "owner": "d-linker"}), "/home/d-linker/link")
		if got := b.shell("readlink /srv/d-link; stat -c '%a %U' /srv/d-real"); got != "d-real/\n750 root" {
			t.Errorf("the link and its target are %q", got)
		}
	})
}

// Directory services have such names.
func TestSlowNamesWithSpacesOnEachHost(t *testing.T) {
	// This test is not parallel, because it edits the files of the users without their lock.
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell(`set -e; groupadd s-team; groupadd s-more; useradd -m -g s-team -G s-more s-ada
sed -i -E 's/(^|:)s-(ada|team|more)/\1s \2/g' /etc/passwd /etc/shadow /etc/group /etc/gshadow`)
		twice(t, b.Host, newStep(t, "file", Values{"path": "/home/s-ada/new/file", "content": "a"}))
		if got := b.shell("stat -c %U /home/s-ada/new"); got != "s ada" {
			t.Errorf("the new directory belongs to %q", got)
		}
		for _, path := range []string{"/home/s-ada/it", "/srv/s-it"} {
			twice(t, b.Host, newStep(t, "file", Values{"path": path, "content": "a", "owner": "s ada", "group": "s more"}))
			twice(t, b.Host, newStep(t, "directory", Values{"path": path + ".d", "owner": "s ada", "group": "s more"}))
		}
		twice(t, b.Host, newStep(t, "authorized_key", Values{"user": "s ada", "key": adaKey}))
		run(t, b.Host, newStep(t, "user", Values{"name": "s ada", "group": "s team", "groups": []string{"s more"}}), Converged)
		twice(t, b.Host, newStep(t, "user", Values{"name": "s-bob", "groups": []string{"s more", "s team"}}))
	})
}
