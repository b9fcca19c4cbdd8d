package steps

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// aliceKey returns a key for alice's authorized_keys.
func aliceKey(n int) string {
	return fmt.Sprintf("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIPTO4bMvCmHxIWUeAqpRtBKzCbbSbpCmmZhqK4BO%04d alice", n)
}

// aliceSteps returns a step of each type that writes files, for the same path or beside it. A template is a file step.
func aliceSteps(t *testing.T, user, path string, n int) map[string]*Step {
	text := aliceKey(n) + "\n"
	return map[string]*Step{
		"directory": newStep(t, "directory", Values{"path": path + ".d", "owner": user, "mode": []string{"700", "755"}[n%2]}),
		"link":      newStep(t, "link", Values{"path": path + ".link", "target": fmt.Sprint("nowhere-", n)}),
		"file":      newStep(t, "file", Values{"path": path, "content": text, "owner": user, "mode": "600"}),
		"template":  newStep(t, "file", Values{"path": path, "content": "# rendered\n" + text, "directory_mode": "755"}),
		"line":      newStep(t, "line", Values{"path": path, "line": aliceKey(n), "create": true}),
		"key":       newStep(t, "authorized_key", Values{"user": user, "key": aliceKey(n)}),
	}
}

// Alice links her ~/.ssh to that of root, so that her key would become one of root's.
func TestHostUserCannotBecomeRootOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell(`id p-root >/dev/null 2>&1 || useradd -m p-root
mkdir -p -m 700 /srv/p-root/.ssh; echo of root >/srv/p-root/.ssh/authorized_keys; chmod 600 /srv/p-root/.ssh/authorized_keys
setpriv --reuid=p-root --regid=p-root --clear-groups ln -s /srv/p-root/.ssh /home/p-root/.ssh`)
		state := "cd /srv/p-root; find . -printf '%p %u %g %m %i\\n' | sort; cat .ssh/authorized_keys; ls -l /home/p-root/.ssh"
		before := b.shell(state)
		for name, s := range aliceSteps(t, "p-root", "/home/p-root/.ssh/authorized_keys", 1) {
			res := b.Converge(t.Context(), s)
			if err := res.Err; err == nil || !strings.Contains(err.Error(), "/home/p-root/.ssh") {
				t.Errorf("%s: %v, want an error that names the link", name, err)
			}
			s.Args["on_remove"] = DeleteTarget
			if b.Remove(t.Context(), recorded(t, b.Host, s)) == nil {
				t.Errorf("%s was removed through the link", name)
			}
			if after := b.shell(state); after != before {
				t.Fatalf("%s changed root's files from\n%s\nto\n%s", name, before, after)
			}
		}
	})
}

// Alice links her authorized_keys to /etc/shadow, to see that file in a plan, or to have it changed. She tries a
// symbolic link, and a hard link if the kernel allows it.
func TestHostUserReadsTheShadowFileThroughAPlanOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell(`id p-shadow >/dev/null 2>&1 || useradd -m p-shadow
echo 'root:$6$marker:1::::::' >/srv/p-shadow; chmod 640 /srv/p-shadow; chown root:shadow /srv/p-shadow`)
		const state = "cat /srv/p-shadow; stat -c '%a %U %G' /srv/p-shadow"
		before := b.shell(state)
		for _, link := range []string{"ln -s", "ln"} {
			for name, s := range aliceSteps(t, "p-shadow", "/home/p-shadow/.ssh/authorized_keys", 2) {
				b.shell("rm -rf /home/p-shadow/.ssh; mkdir /home/p-shadow/.ssh; " + link + " /srv/p-shadow /home/p-shadow/.ssh/authorized_keys; chown p-shadow /home/p-shadow/.ssh")
				s.Args["sha256"] = "of the state" // so that the content is asked for, as in a refresh
				b.DropCache()
				r, err := b.Read(t.Context(), s)
				if err != nil {
					t.Fatal(err)
				}
				delete(s.Args, "sha256")
				res := b.Converge(t.Context(), s)
				after := res.After
				if seen := fmt.Sprintf("%+v %s %+v %s %+v", r, r.Content, after, after.Content, res); strings.Contains(seen, "marker") {
					t.Errorf("%s shows the other file behind %q: %s", name, link, seen)
				}
				if err := res.Err; err != nil && !strings.Contains(err.Error(), "/home/p-shadow/.ssh/authorized_keys") {
					t.Errorf("%s: %v, want an error that names the link", name, err)
				}
				if err := res.Err; err != nil && link == "ln -s" && name != "line" && name != "key" {
					t.Errorf("%s does not replace the link: %v", name, err)
				}
				if got := b.shell(state); got != before {
					t.Fatalf("%s changed the file behind %q to\n%s", name, link, got)
				}
			}
		}
	})
}

// linkPlanter is a program of alice. Until /srv/stop-planting exists, it replaces everything in a directory by
// links: the temporary files of the steps, their targets, and the directory itself.
const linkPlanter = `use strict;
my ($dir, @victims) = @ARGV;
my ($up, $name) = $dir =~ m{(.*)/(.*)} or die;
chdir $up or die;
my $n = 0;
until (-e "/srv/stop-planting") {
	my $victim = $victims[$n++ % @victims];
	for my $at ($name, "moved") {
		opendir(my $d, $at) or next;
		for my $f (grep { !/^\.\.?$/ } readdir $d) {
			next if $f !~ /^\.tf-hosts/ and $n % 7;
			unlink "link";
			($n % 2 ? symlink($victim, "link") : link($victim, "link")) or symlink($victim, "link");
			rmdir "$at/$f";
			rename "link", "$at/$f";
		}
	}
	select undef, undef, undef, 0.0002; # the host needs some time for root, too
	next if $n % 5;
	my ($parent) = $victim =~ m{(.*)/};
	rename $name, "moved" and symlink $parent, $name;
	unlink $name;
	rename "moved", $name;
}
`

// Alice plants links in a tight loop while root writes her files, 200 times on one host. Nothing outside of her
// directories may change, whether the steps succeed or not.
func TestSlowLinksPlantedWhileRootWrites(t *testing.T) {
	// This test is not parallel, because no other test may change the hosts meanwhile.
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell(`id p-loop >/dev/null 2>&1 || useradd -m p-loop
mkdir -p /srv/p-victims/root; cd /srv/p-victims/root; rm -f /srv/stop-planting
echo root:secret >authorized_keys; chmod 600 authorized_keys
echo open >open; chmod 666 open # alice may make hard links to it
mkdir -p /home/p-loop/.ssh /home/p-loop/conf; chown -R p-loop:p-loop /home/p-loop; chmod 755 /home/p-loop`)
		b.write("/srv/planter", linkPlanter, 0o644)
		const state = `find /etc /root /srv/p-victims /usr/bin /usr/sbin /var/lib/tf-hosts -xdev \( -path /var/lib/tf-hosts/receipts -prune -o -printf '%p %u:%g %m %l\n' \) | sort | sha256sum
find /etc /root /srv/p-victims -xdev -type f -exec sha256sum {} + | sort`
		run(t, b.Host, aliceSteps(t, "p-loop", "/home/p-loop/conf/authorized_keys", 0)["key"], Changed)
		before := b.shell(state)
		b.shell(`for dir in .ssh conf; do
	systemd-run --quiet --collect --unit=planter-$dir --uid=p-loop perl /srv/planter /home/p-loop/$dir /srv/p-victims/root/authorized_keys /srv/p-victims/root/open /etc/shadow /etc/passwd
done`)
		rounds := 50 // of six writes
		if b.Name() != "h1" {
			rounds = 10
		}
		done, refused := 0, 0
		for n := range rounds {
			for name, s := range aliceSteps(t, "p-loop", "/home/p-loop/conf/authorized_keys", n) {
				res := b.Converge(t.Context(), s)
				r := res.After
				if err := res.Err; err == nil {
					done++
				} else if refused++; !strings.Contains(err.Error(), "/home/p-loop") && !errors.Is(err, ErrUnverified) {
					t.Errorf("%s: %v, want an error that names the link", name, err)
				}
				if strings.Contains(string(r.Content), "root:") {
					t.Errorf("%s read %q", name, r.Content)
				}
			}
		}
		b.shell(`touch /srv/stop-planting
while systemctl is-active --quiet 'planter-*'; do sleep 0.1; done`)
		t.Logf("%d writes were done, %d refused", done, refused)
		if after := b.shell(state); after != before {
			t.Errorf("outside of alice's folders it was\n%s\nand is\n%s", before, after)
		}
		if got := b.shell("find / -xdev -path /proc -prune -o -user p-loop -not -path '/home/p-loop*' -not -path '/var/*mail/*' -print"); got != "" {
			t.Errorf("alice owns %s", got)
		}
	})
}

// Root writes a file only if at most one other user can change the directories above it. In a sticky directory, the
// owner of the directory inside it counts.
func TestSlowFoldersAboveAFileThatOthersCanChange(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell(`for user in p-alice p-bob; do id $user >/dev/null 2>&1 || useradd -M $user; done
getent group p-team >/dev/null || groupadd p-team; usermod -aG p-team p-alice; usermod -aG p-team p-bob
getent group p-one >/dev/null || groupadd p-one; usermod -aG p-one p-bob; getent group p-none >/dev/null || groupadd p-none
rm -rf /srv/p-dirs; mkdir -p /srv/p-dirs; cd /srv/p-dirs
make() { mkdir -p "$1/in"; chown "$2" "$1"; chmod "$3" "$1"; }
make alice p-alice:p-alice 755; make private p-alice:p-alice 775; make open root:root 777; make team root:p-team 775
make one root:p-one 775; make none root:p-none 2775; make sticky root:root 1777
make mixed p-alice:p-alice 755; chown p-bob mixed/in; make taken root:root 1777; ln -s /srv/p-dirs/alice taken/link; rmdir taken/in
ln -s alice root-link; ln -s ../one alice/link; chown -h p-alice alice/link
ln -s "/srv/p-dirs/none/in/../in" "$(printf 'odd\nlink')"`)
		for folder, ok := range map[string]bool{
			"alice": true, "alice/in": true, "private/in": true, "open": true, "open/in": false, "team": true, "team/in": false,
			"one/in": true, "none/in": true, "sticky": true, "sticky/in": true, "mixed": true, "mixed/in": false,
			"root-link": true, "root-link/in": true, "alice/link": false, "alice/link/in": false, "taken/link": false, "odd\nlink": true,
		} {
			path := "/srv/p-dirs/" + folder + "/file"
			for _, s := range []*Step{
				newStep(t, "file", Values{"path": path, "content": "ours\n"}),
				newStep(t, "line", Values{"path": path, "line": "ours, too"}),
			} {
				if !ok {
					fails(t, b.Host, s, "/srv/p-dirs/"+folder[:strings.IndexByte(folder+"/", '/')])
					continue
				}
				twice(t, b.Host, s)
			}
			if !ok {
				continue
			}
			twice(t, b.Host, newStep(t, "file", Values{"path": path, "state": "absent"}))
		}
		if got := b.shell("find /srv/p-dirs -type f"); got != "" {
			t.Errorf("left behind: %s", got)
		}
	})
}

// If a FIFO replaces a file between the check and the open, the step does not hang.
func TestSlowFIFOInThePlaceOfAFileOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("mkdir -p /srv/p-fifo; rm -f /srv/p-fifo/f; mkfifo /srv/p-fifo/f")
		batch := newBatch()
		batch.add(section{script: "cd /srv/p-fifo; at=/srv/p-fifo base=f other=alice\nopen_file && code=0 || code=$?\necho $code"})
		answers, _, err := batch.run(t.Context(), b.Host, script{limit: readLimit})
		if err != nil || strings.TrimSpace(answers[0].out) != "2" {
			t.Errorf("opening it: %+v, %v, want that it is refused", answers, err)
		}
	})
}
