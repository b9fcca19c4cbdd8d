package steps

import (
	"encoding/base64"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
)

func oddNames() []string {
	return []string{"plain", "a b", "-x", "new\nline", "trailing\n", "$(id)", "it's", `"`, "ü", "*", `back\slash`, "100%s", "~", "#"}
}

// ansible 6013, 17396; pyinfra 603: a blank, a quote or a newline in a name.
func TestSlowBlankOrQuoteInANameBreaksTheStep(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		for _, name := range oddNames() {
			file := newStep(t, "file", Values{"path": "/srv/names/" + name, "content": "of " + name + "\n", "directory_mode": "755"})
			twice(t, b.Host, file)
			line := newStep(t, "line", Values{"path": "/srv/names/" + name, "line": "and " + strings.ReplaceAll(name, "\n", " ")})
			twice(t, b.Host, line)
			got, err := b.real.ReadFile(t.Context(), "/srv/names/"+name)
			if want := "of " + name + "\nand " + strings.ReplaceAll(name, "\n", " ") + "\n"; err != nil || got != want {
				t.Errorf("%q contains %q, want %q: %v", name, got, want, err)
			}
		}
		for _, name := range oddNames() {
			twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/names/" + name, "state": "absent"}))
		}
		if got := b.shell("ls -A /srv/names | wc -l"); got != "0" {
			t.Errorf("%s files are left", got)
		}
	})
}

// ansible 9196, 18321: the mode 755 becomes a decimal number, d-wxrw--wt.
func TestModeIsTakenForADecimalNumberOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		for written, want := range map[string]string{"755": "755", "0755": "755", "0640": "640", "400": "400", "1777": "1777"} {
			twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-mode-" + written, "content": "x", "mode": written}))
			if got := b.shell("stat -c %a /srv/f-mode-" + written); got != want {
				t.Errorf("mode %q became %s", written, got)
			}
		}
		typ, _ := Lookup("file")
		for _, mode := range []any{int64(755), "rwxr-xr-x", "888", "75", "07555"} {
			if typ.Check(Values{"path": "/x", "mode": mode}) == nil {
				t.Errorf("the mode %v was taken", mode)
			}
		}
	})
}

// ansible 13476, 7855, 12199, 12200; akuity 318: a missing line break at the end is "changed" in every run.
func TestContentWithoutItsLastNewlineIsChangedForEverOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		for _, content := range []string{"", "\n", "x", "x\n", "x\n\n", "\r\n", "x\r", " ", "ü\u00a0\n", "\ttab\n  "} {
			run(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-end", "state": "absent"}), map[bool]Outcome{true: Converged, false: Changed}[content == ""])
			twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-end", "content": content}))
			if got, err := b.real.ReadFile(t.Context(), "/srv/f-end"); err != nil || got != content {
				t.Errorf("%q arrived as %q, %v", content, got, err)
			}
		}
	})
}

// Binary files arrive unchanged.
func TestBinaryContentOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		all := make([]byte, 1024)
		for i := range all {
			all[i] = byte(i * 7)
		}
		twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-bytes", "content_base64": base64.StdEncoding.EncodeToString(all)}))
		if got := b.shell("sha256sum </srv/f-bytes"); !strings.HasPrefix(got, sumOf(all)) {
			t.Errorf("arrived: %s", got)
		}
	})
}

// A package brings a sample configuration, and a later version of it.
func TestFileFromAnotherOneOnTheHostOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("mkdir -p /srv/f-from/dir; cd /srv/f-from; rm -f copy; printf 'one\\0' >sample; chmod 600 sample; ln -sfn sample link; useradd -m f-eve 2>/dev/null || :")
		s := newStep(t, "file", Values{"path": "/srv/f-from/copy", "source_path": "/srv/f-from/link", "mode": "0640", "validate": "grep -q one %s"})
		twice(t, b.Host, s)
		if got := b.shell("cd /srv/f-from; cmp sample copy && stat -c %a copy"); got != "640" {
			t.Errorf("the copy has the mode %s", got)
		}
		b.shell("printf 'one and more' >/srv/f-from/sample")
		twice(t, b.Host, s)
		b.shell("echo by hand >/srv/f-from/copy")
		twice(t, b.Host, s)
		b.shell("echo wrong >/srv/f-from/sample")
		fails(t, b.Host, s, "validate refused")
		b.shell("rm /srv/f-from/sample")
		fails(t, b.Host, s, "there is no file at source_path")
		if got := b.shell("cat /srv/f-from/copy; ls -A /srv/f-from | grep tf-hosts || :"); got != "one and more" {
			t.Errorf("after a refused and a missing source, the copy is %q", got)
		}
		fails(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-from/copy", "source_path": "/srv/f-from/dir"}), "source_path", "a directory")
		// Root must not copy what another user only points to.
		b.shell("su f-eve -s /bin/sh -c 'ln -sfn /etc/shadow ~/sample'")
		fails(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-from/stolen", "source_path": b.shell("echo ~f-eve") + "/sample"}), "source_path", "symbolic link")
	})
}

// Several changes in one second have a copy each.
func TestCopiesOfWhatChangesOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("rm -rf /srv/f-copies; mkdir /srv/f-copies; echo 0 >/srv/f-copies/conf; chmod 640 /srv/f-copies/conf; chown 12 /srv/f-copies/conf")
		copies := func() string {
			return b.shell("cd /srv/f-copies; for f in conf.conn3x-*~; do stat -c '%a %u' $f | tr '\\n' ' '; cat $f; done; ls -A | grep -v '^conf' || :")
		}
		step := func(content string, more Values) *Step {
			args := Values{"path": "/srv/f-copies/conf", "content": content, "mode": "0600", "backup": true}
			for name, value := range more {
				args[name] = value
			}
			return newStep(t, "file", args)
		}
		twice(t, b.Host, step("1\n", nil))
		twice(t, b.Host, step("1\n", Values{"mode": "0644"}))
		fails(t, b.Host, step("2\n", Values{"validate": "false %s"}), "validate")
		if got := copies(); got != "600 12 0" {
			t.Errorf("the first copies are\n%s", got)
		}
		twice(t, b.Host, step("2\n", Values{"replace_in_place": true}))
		twice(t, b.Host, newStep(t, "line", Values{"path": "/srv/f-copies/conf", "line": "3", "regexp": "2", "backup": true}))
		if got := copies(); got != "600 12 0\n600 12 1\n600 12 2" {
			t.Errorf("the copies are\n%s", got)
		}
		twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-copies/conf", "state": "absent", "backup": true, "backup_keep": int64(2)}))
		if got := copies(); got != "600 12 2\n600 12 3" {
			t.Errorf("the last copies are\n%s", got)
		}
	})
}

// ansible 33010: a template for a masked unit, a link to /dev/null, deleted /dev/null.
func TestFileOverALinkToDevNullOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell(`mkdir -p /srv/f-taken/dir; cd /srv/f-taken
ln -sfn /dev/null null; ln -sfn nowhere dangling; ln -sfn dir folder; echo theirs >real; ln -sfn real link; ln -sfn loop loop
mkfifo fifo; mknod device c 1 3
perl -MIO::Socket::UNIX -e 'IO::Socket::UNIX->new(Local => "socket", Listen => 1) or die'`)
		state := "cd /srv/f-taken; stat -c '%i %F %N' dir fifo device socket real; stat -c '%F %t %T' /dev/null; cat real; ls dir"
		before := b.shell(state)
		for name, says := range map[string]string{"dir": "a directory", "fifo": "a fifo", "device": "a device", "socket": "a socket"} {
			fails(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-taken/" + name, "content": "ours\n"}), says)
		}
		// With follow, only a file is accepted, too.
		for name, says := range map[string]string{"null": "a device", "folder": "a directory"} {
			fails(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-taken/" + name, "content": "ours\n", "follow": true}), says)
		}
		fails(t, b.Host, newStep(t, "file", Values{"path": "/dev/null", "content": "ours\n"}), "a device")
		// The file replaces a link. What the link points to stays.
		fails(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-taken/link", "mode": "600"}), "a symbolic link")
		for _, name := range []string{"null", "dangling", "folder", "link", "loop"} {
			twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-taken/" + name, "content": "ours\n"}))
			if got := b.shell("stat -c %F /srv/f-taken/" + name + "; cat /srv/f-taken/" + name); got != "regular file\nours" {
				t.Errorf("%s is %q", name, got)
			}
		}
		if after := b.shell(state); after != before {
			t.Errorf("before:\n%s\nafter:\n%s", before, after)
		}
	})
}

// ansible 28655, 15238: a link is followed although it should be replaced, or the reverse.
func TestLinkIsSilentlyFollowedOrReplacedOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell(`mkdir -p "/srv/f-links/a b"; cd /srv/f-links; echo theirs >"a b/real"; ln -sfn "a b/real" link; ln -sfn link twice`)
		twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-links/twice", "content": "ours\n", "mode": "600", "follow": true}))
		if got := b.shell(`cd /srv/f-links; readlink twice link; cat "a b/real"; stat -c '%a %F' "a b/real"; ls -A . "a b" | grep tf-hosts || :`); got != "link\na b/real\nours\n600 regular file" {
			t.Errorf("the links are %q", got)
		}
		link := newStep(t, "file", Values{"path": "/srv/f-links/link", "content": "new\n"})
		if r, err := b.Read(t.Context(), link); err != nil || !r.Link || r.Exists {
			t.Errorf("a link in the place of the file is read as %+v, %v", r, err)
		}
		twice(t, b.Host, link)
		if got := b.shell(`cd /srv/f-links; cat link "a b/real"`); got != "new\nours" {
			t.Errorf("the files hold %q", got)
		}
	})
}

// on_remove undoes the changes of the step, also through a link. It does not touch what somebody
// else has written since.
func TestSlowRemovalOfAFileOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		state := func() string {
			return b.shell("cd /srv/f-away; for f in old new link; do [ -e $f ] && stat -c '%n %a %U' $f && cat $f || echo $f gone; done; ls -A | grep tf-hosts || :")
		}
		for _, row := range []struct{ name, how, since, left string }{
			{"old", RestoreTarget, "", "old 640 daemon\ntheirs\nnew gone\nlink 777 root\ntheirs"},
			{"new", RestoreTarget, "", "old 640 daemon\ntheirs\nnew gone\nlink 777 root\ntheirs"},
			{"old", DeleteTarget, "", "old gone\nnew gone\nlink gone"},
			{"new", DeleteTarget, "", "old 640 daemon\ntheirs\nnew gone\nlink 777 root\ntheirs"},
			{"link", RestoreTarget, "", "old 640 daemon\ntheirs\nnew gone\nlink 777 root\ntheirs"},
			{"link", DeleteTarget, "", "old gone\nnew gone\nlink gone"},
			{"new", DeleteTarget, "edited", "old 640 daemon\ntheirs\nnew 600 root\nedited\nlink 777 root\ntheirs"},
			{"old", RestoreTarget, "edited", "old 600 root\nedited\nnew gone\nlink 777 root\nedited"},
		} {
			b.shell("rm -rf /srv/f-away; mkdir /srv/f-away; cd /srv/f-away; echo theirs >old; chmod 640 old; chown daemon old; ln -s old link")
			s := newStep(t, "file", Values{"path": "/srv/f-away/" + row.name, "content": "ours\n", "mode": "600", "owner": "root", "follow": row.name == "link", "on_remove": row.how})
			s.Revision = "00000000000000ad"
			b.forget(s)
			stored := run(t, b.Host, s, Changed)
			if row.since != "" {
				b.shell("echo " + row.since + " >/srv/f-away/" + row.name)
			}
			s.Args["sha256"] = stored.Values["sha256"] // as the state has it
			if err := b.Remove(t.Context(), s); errors.Is(err, ErrNotOurs) != (row.since != "") || err != nil && row.since == "" {
				t.Errorf("%s %s %s: %v", row.how, row.name, row.since, err)
			}
			if got := state(); got != row.left {
				t.Errorf("after %s of %s, %q since:\n%s\nwant\n%s", row.how, row.name, row.since, got, row.left)
			}
		}
	})
}

// ansible 48886: an immutable file ends in a traceback and leaves a temporary file behind.
func TestImmutableFileOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell(`mkdir -p /srv/f-fixed; echo theirs >/srv/f-fixed/file; mkdir -p /srv/f-fixed/dir; chattr +i /srv/f-fixed/file /srv/f-fixed/dir`)
		fails(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-fixed/file", "content": "ours\n"}), "chattr -i")
		fails(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-fixed/file", "mode": "600"}), "chattr -i")
		fails(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-fixed/dir/new", "content": "ours\n"}), "chattr -i")
		fails(t, b.Host, newStep(t, "line", Values{"path": "/srv/f-fixed/file", "line": "ours"}), "chattr -i")
		fails(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-fixed/file", "state": "absent"}), "chattr -i")
		if got := b.shell("cat /srv/f-fixed/file; find /srv/f-fixed -name '.tf-hosts*'; chattr -i /srv/f-fixed/file /srv/f-fixed/dir"); got != "theirs" {
			t.Errorf("the file is %q", got)
		}
	})
}

// ansible 16691: everybody can read the temporary file, or it is in /tmp.
func TestTemporaryFileThatOthersCanReadOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("mkdir -p /srv/f-temp; echo theirs >/srv/f-temp/open; chmod 666 /srv/f-temp/open")
		s := newStep(t, "file", Values{
			"path": "/srv/f-temp/open", "content_wo": "secret", "mode": "640", "group": "daemon",
			"validate": `tmp=other; stat -c '%a %n' %s >/srv/f-seen; grep -rl secret /tmp /var/tmp >>/srv/f-seen || :; grep -q secret %s`,
		})
		run(t, b.Host, s, Changed)
		seen := b.shell("cat /srv/f-seen")
		if !strings.HasPrefix(seen, "640 /srv/f-temp/.tf-hosts.") || strings.Contains(seen, "\n") {
			t.Errorf("while it was checked: %q", seen)
		}
		// The content is only written when nobody else can read the new file.
		if !strings.Contains(fileScript, "inherit\nfill\n") || !strings.Contains(pathScript, "\tchmod 600 \"$new\"\n}") {
			t.Error("the script fills the file before it closes it")
		}
	})
}

// salt 38452: editing a line removes the extended attributes. The tools of BusyBox cannot copy them.
func TestEditTakesExtendedAttributesAway(t *testing.T) {
	t.Parallel()
	b := realHost(t, "ufw") // it has Python, which sets attributes
	b.shell(`mkdir -p /srv/f-attr; echo a=1 >/srv/f-attr/file; python3 -c 'import os; os.setxattr("/srv/f-attr/file", "user.note", b"kept")'`)
	read := `python3 -c 'import os; print(os.getxattr("/srv/f-attr/file", "user.note").decode())'`
	twice(t, b.Host, newStep(t, "line", Values{"path": "/srv/f-attr/file", "line": "b=2"}))
	if got := b.shell(read); got != "kept" {
		t.Errorf("after a line: %q", got)
	}
	twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-attr/file", "content": "all new\n"}))
	if got := b.shell(read); got != "kept" {
		t.Errorf("after a file: %q", got)
	}
}

// ansible 2810, 3412, 87285: a new file keeps the SELinux label of the temporary one. The kernel of the test hosts
// has no SELinux, so its directory and two commands are stand-ins, and the label is an ordinary attribute.
func TestRenameLeavesTheWrongLabel(t *testing.T) {
	t.Parallel()
	b := realHost(t, "ufw") // it has Python, which sets attributes
	b.shell(`mkdir -p /srv/f-label/fs/cgroup /srv/f-label/fs/selinux
mount --rbind /sys/fs/cgroup /srv/f-label/fs/cgroup
echo 1 >/srv/f-label/fs/selinux/enforce
mount --rbind /srv/f-label/fs /sys/fs
cat >/usr/local/bin/matchpathcon <<'EOF'
#!/bin/sh
case $2 in
/srv/f-label/*) echo "type_of_${2##*/}" ;;
*) exit 1 ;; # another test's
esac
EOF
cat >/usr/local/bin/chcon <<'EOF'
#!/usr/bin/python3
import os, sys
os.setxattr(sys.argv[2], "user.label", sys.argv[1].encode())
EOF
chmod 755 /usr/local/bin/matchpathcon /usr/local/bin/chcon`)
	defer b.shell("umount -R -l /sys/fs; rm /usr/local/bin/matchpathcon /usr/local/bin/chcon")
	for _, s := range []*Step{
		newStep(t, "file", Values{"path": "/srv/f-label/whole", "content": "new\n"}),
		newStep(t, "line", Values{"path": "/srv/f-label/edited", "line": "new", "create": true}),
	} {
		twice(t, b.Host, s)
		name := strings.TrimPrefix(s.Args.Text("path"), "/srv/f-label/")
		if got := b.shell(`python3 -c 'import os; print(os.getxattr("/srv/f-label/` + name + `", "user.label").decode())'`); got != "type_of_"+name {
			t.Errorf("%s has the label %q", name, got)
		}
	}
}

// A reader sees the old content or the new one, and never a part of one (spec 003).
func TestSlowReaderSeesHalfAFileOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		content := func(c string) string { return strings.Repeat(c, 1<<16) }
		twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-half", "content": content("a")}))
		b.write("/srv/f-reader", `open my $log, ">", "/srv/f-half-seen"; my %seen; my $n = 0;
while ($n < 10000 or not -e "/srv/f-stop") { open my $f, "<", "/srv/f-half" or die; local $/; my $t = <$f>; my $c = substr($t, 0, 1); $seen{length($t) . $c . ($t eq $c x length($t) ? "" : "mixed")}++; $n++ }
print $log join(" ", sort keys %seen), "\n"; close $log; rename "/srv/f-half-seen", "/srv/f-half-done";
`, 0o644)
		b.shell("rm -f /srv/f-stop /srv/f-half-done; systemd-run --quiet --collect perl /srv/f-reader")
		for range 3 {
			run(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-half", "content": content("b")}), Changed)
			run(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-half", "content": content("a")}), Changed)
		}
		run(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-half", "content": content("c")}), Changed)
		if res := b.Converge(t.Context(), newStep(t, "wait_for", Values{"command": "touch /srv/f-stop; test -e /srv/f-half-done", "interval": "100ms", "timeout": "2m"})); res.Err != nil {
			t.Fatal(res.Err)
		}
		seen := b.shell("cat /srv/f-half-done")
		for what := range strings.FieldsSeq(seen) {
			if n, err := strconv.Atoi(strings.TrimRight(what, "abc")); err != nil || n != 1<<16 {
				t.Errorf("a reader saw %q", seen)
			}
		}
		if !strings.Contains(seen, "a") {
			t.Errorf("the reader saw nothing: %q", seen)
		}
	})
}

// A source of 400 MiB is copied without being held in memory.
func TestSlowSourceLargerThanTheMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("it carries 400 MiB")
	}
	b := realHost(t, "h1")
	source := filepath.Join(t.TempDir(), "source")
	f, err := os.Create(source)
	if err != nil {
		t.Fatal(err)
	}
	_, err = io.WriteString(f, "begin")
	if err == nil {
		err = f.Truncate(400 << 20) // twice the limit below
	}
	if cerr := f.Close(); err != nil || cerr != nil {
		t.Fatal(err, cerr)
	}
	if err := os.WriteFile("/proc/self/clear_refs", []byte("5"), 0o600); err != nil { // resets the peak
		t.Fatal(err)
	}
	twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-large", "source": source}))
	if got := b.shell("stat -c %s /srv/f-large; head -c 5 /srv/f-large; rm /srv/f-large"); got != "419430400\nbegin" {
		t.Errorf("arrived: %s", got)
	}
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(status)) {
		if peak, ok := strings.CutPrefix(line, "VmHWM:"); ok {
			if kib, err := strconv.Atoi(strings.Fields(peak)[0]); err != nil || kib > 200<<10 {
				t.Errorf("the process took %s KiB", strings.TrimSpace(peak))
			}
			return
		}
	}
	t.Error("the peak of the memory is unknown")
}

// junos 87; docker 262: a session for each step exceeds limits of sshd. 300 steps share one.
func TestSlowASessionForEachStepTripsLimits(t *testing.T) {
	t.Parallel()
	b := realHost(t, "counted") // no other test logs in there; MaxSessions 1
	h := b.as("deploy", remote.Become{})
	before, err := b.real.SSHCount(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var all []*Step
	for i := range 300 {
		all = append(all, newStep(t, "file", Values{"path": "/srv/many/" + strconv.Itoa(i), "content": strconv.Itoa(i), "directory_mode": "755"}))
	}
	for _, done := range passOf(t, h, all...) {
		if done.Outcome() != Changed {
			t.Fatalf("%s came out %s: %v", done.Name, done.Outcome(), done.Err)
		}
	}
	trips := h.Trips()
	if err := h.Prefetch(t.Context(), all); err != nil {
		t.Fatal(err)
	}
	if n := h.Trips() - trips; n != 1 {
		t.Errorf("300 reads took %d round trips", n)
	}
	after, err := b.real.SSHCount(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if n := after.Accepted - before.Accepted; n > 1 {
		t.Errorf("300 steps took %d logins", n)
	}
}

// What a file step of Conn3x does: it creates missing directories, replaces a link and leaves what the link points to, and
// removes a file with state = "absent".
func TestSlowFileWithoutItsDirectoryOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell(`id f-user >/dev/null 2>&1 || useradd -m f-user
rm -rf /srv/f-none /srv/f-real /home/f-user/*; echo real >/srv/f-real; mkdir /srv/f-none; ln -s /srv/f-real /srv/f-none/link`)
		twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-none/a/b/conf", "content": "x\n"}))
		twice(t, b.Host, newStep(t, "file", Values{"path": "/home/f-user/.config/app/conf", "content": "x\n", "owner": "f-user"}))
		twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-none/link", "content": "x\n"}))
		twice(t, b.Host, newStep(t, "line", Values{"path": "/srv/f-none/c/conf", "line": "x", "create": true}))
		twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-none/a/b/conf", "state": "absent"}))
		want := "755 root a\n755 root a/b\n755 root c\n644 root c/conf\n644 root link\nreal\n755 f-user .config/app"
		if got := b.shell("cd /srv/f-none; stat -c '%a %U %n' a a/b c c/conf link; cat /srv/f-real; cd /home/f-user; stat -c '%a %U %n' .config/app; ls /srv/f-none/a/b"); got != want {
			t.Errorf("the host has\n%s\nwant\n%s", got, want)
		}
		// A link is removed without its target, and a directory not at all.
		b.shell("ln -s /srv/f-real /srv/f-none/other")
		twice(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-none/other", "state": "absent"}))
		b.shell("test -e /srv/f-real && test ! -L /srv/f-none/other")
		fails(t, b.Host, newStep(t, "file", Values{"path": "/srv/f-none", "state": "absent"}), "a directory")
	})
}

// In /tmp, a user can make the file before root writes a secret to it.
func TestSecretInAFileOfAnotherUserOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("id f-early >/dev/null 2>&1 || useradd -M f-early; rm -f /tmp/f-early; echo theirs >/tmp/f-early; chown f-early /tmp/f-early")
		fails(t, b.Host, newStep(t, "file", Values{"path": "/tmp/f-early", "content_wo": "marker"}), "set owner")
		if got := b.shell("cat /tmp/f-early; ls -A /tmp | grep tf-hosts || :"); got != "theirs" {
			t.Errorf("the file is %q", got)
		}
		run(t, b.Host, newStep(t, "file", Values{"path": "/tmp/f-early", "content_wo": "marker", "owner": "root", "mode": "600"}), Changed)
		res := b.Converge(t.Context(), newStep(t, "file", Values{"path": "/tmp/f-early", "content_wo": "new marker", "owner": "root", "validate": "cat %s; false"}))
		if res.Err == nil || strings.Contains(res.Err.Error(), "marker") {
			t.Errorf("the error of validate is %v", res.Err)
		}
	})
}
