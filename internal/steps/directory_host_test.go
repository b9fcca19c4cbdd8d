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
