package steps

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
)

func TestFileOnThisMachine(t *testing.T) {
	h := NewHost(Config{})
	for _, name := range []string{"plain", "a b", "-x", "new\nline", "trailing\n", "$(id)", "it's", `"`, "ü", "*", `back\slash`, "100%s"} {
		path := filepath.Join(t.TempDir(), name)
		s := newStep(t, "file", Values{"path": path, "content": "one\n" + name})
		run(t, h, s, Changed)
		r := run(t, h, s, Converged)
		if b, err := os.ReadFile(path); err != nil || string(b) != "one\n"+name {
			t.Errorf("%q contains %q, %v", name, b, err)
		}
		if r.Values.Text("mode") != "0644" {
			t.Errorf("%q has mode %v, want that of a new file", name, r.Values["mode"])
		}
		left, _ := filepath.Glob(filepath.Dir(path) + "/.tf*")
		if len(left) > 0 {
			t.Errorf("left behind: %v", left)
		}
		twice(t, h, newStep(t, "file", Values{"path": path, "state": "absent"}))
	}
}

func TestPlanOfAnAbsentFileHasNoSum(t *testing.T) {
	planned, err := fileType().Predict(Values{"path": "/a", "state": "absent"}, nil, false)
	for _, name := range []string{"sha256", "size", "source_sha256"} {
		if err != nil || planned[name] != nil {
			t.Errorf("%s = %#v, %v, want null", name, planned[name], err)
		}
	}
}

func TestEditAfterThePlanStays(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	h, s := NewHost(Config{}), newStep(t, "file", Values{"path": path, "content": "ours", "mode": "0600"})
	r := twice(t, h, s)
	if err := os.WriteFile(path, []byte("edited"), 0o600); err != nil {
		t.Fatal(err)
	}
	s.Prior, s.Reviewed = Values{"path": path, "content": "ours", "mode": "0644", "sha256": r.Values["sha256"]}, true // the plan shows only the mode
	s.Args, s.Prior = s.Type.Defaults(s.Args), s.Type.Defaults(s.Prior)
	res := h.Converge(t.Context(), s)
	if text, err := os.ReadFile(path); err != nil || string(text) != "edited" || !errors.Is(res.Err, ErrUnplanned) {
		t.Errorf("the step returned %v, and the file is %q, %v", res.Err, text, err)
	}
}

// notRoot returns this machine with a login that is not root, and a directory of that login.
func notRoot(t *testing.T) (h *Host, dir string) {
	h = NewHost(Config{})
	dir, err := os.MkdirTemp("", "steps")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if os.Getuid() == 0 {
		const nobody = 65534
		if err := os.Chown(dir, nobody, nobody); err != nil {
			t.Fatal(err)
		}
		h.shell = []string{"setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "/bin/sh"}
	}
	h.shell = append([]string{"env", "HOME=" + dir}, h.shell...)
	return h, dir
}

// A file that the login cannot read is an error. It must not count as missing: a step would then add what is already there.
func TestContentThatCannotBeRead(t *testing.T) {
	h, dir := notRoot(t)
	path := filepath.Join(dir, "keys")
	if err := os.WriteFile(path, []byte("key\n"), 0); err != nil {
		t.Fatal(err)
	}
	b := newBatch()
	b.add(section{script: `content "$1"`, args: []string{path}})
	answers, _, err := b.run(t.Context(), h, script{limit: readLimit})
	if err != nil {
		t.Fatal(err)
	}
	if text, err := parseContent(strings.TrimSpace(answers[0].out), maxEncoded); err == nil || errors.Is(err, errAnswer) {
		t.Errorf("%q, %v, want why it cannot be read", text, err)
	}
}

// A login that is not root keeps receipts, and copies of what was there before, in its home.
func TestFileOfALoginThatIsNotRoot(t *testing.T) {
	h, dir := notRoot(t)
	path := filepath.Join(dir, "motd")
	s := newStep(t, "file", Values{"path": path, "content": "one\n", "on_remove": DeleteTarget})
	s.Revision = "0123456789abcdef"
	run(t, h, s, Changed)
	if err := h.Remove(t.Context(), s); err != nil {
		t.Errorf("removing: %v", err)
	}
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the file is still there: %v", err)
	}
	line := newStep(t, "line", Values{"path": path, "line": "one", "create": true})
	line.Revision = s.Revision
	run(t, h, line, Changed)
	s.Args["on_remove"] = RestoreTarget
	s.Args["content"] = "two\n"
	run(t, h, s, Changed)
	if err := h.Remove(t.Context(), s); err != nil {
		t.Errorf("restoring: %v", err)
	}
	run(t, h, line, Converged)
}

// What was there before the step is not removed. That is not a failure, which would come back in each apply.
func TestRemovalOfWhatWasThereBefore(t *testing.T) {
	path := filepath.Join(t.TempDir(), "theirs")
	if err := os.WriteFile(path, []byte("theirs\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, s := range []*Step{
		newStep(t, "file", Values{"path": path, "content": "theirs\n", "on_remove": RestoreTarget}),
		newStep(t, "package", Values{"name": "no-such-package-here", "on_remove": DeleteTarget}),
		newStep(t, "user", Values{"name": "no-such-user-here", "on_remove": DeleteTarget}),
	} {
		h := privateHost(t)
		if err := h.Remove(t.Context(), recorded(t, h, s)); !errors.Is(err, ErrNotOurs) {
			t.Errorf("%s: %v, want that it was left, and why", s.Type.Name, err)
		}
	}
	if b, err := os.ReadFile(path); err != nil || string(b) != "theirs\n" {
		t.Errorf("the file contains %q, %v", b, err)
	}
}

// A step that keeps something away has made nothing that its removal could delete.
func TestRemovalOfAStepThatKeepsSomethingAway(t *testing.T) {
	path := filepath.Join(t.TempDir(), "made later")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, s := range []*Step{
		newStep(t, "file", Values{"path": path, "state": "absent", "on_remove": DeleteTarget}),
		newStep(t, "package", Values{"name": "no-such-package-here", "state": "absent", "on_remove": DeleteTarget}),
	} {
		h := privateHost(t)
		if err := h.Remove(t.Context(), recorded(t, h, s)); err != nil {
			t.Errorf("%s: %v", s.Type.Name, err)
		}
	}
	if _, err := os.Stat(path); err != nil {
		t.Error(err)
	}
}

// privateHost returns this machine with its own /var/lib, for receipts and backups.
func privateHost(t *testing.T) *Host {
	h := NewHost(Config{})
	namespace := "-m"
	if os.Getuid() != 0 {
		namespace = "-rm"
	}
	h.shell = []string{"unshare", namespace, "/bin/sh", "-c", "mount --bind " + quote(t.TempDir()) + ` /var/lib && exec "$@"`, "sh", "/bin/sh"}
	return h
}

// A host that root has taken over prints something else. A panic would end the whole run, with the deploys of other hosts.
func TestHostPrintsTooFewFacts(t *testing.T) {
	for _, out := range []string{"", "f", "f x", "u x", "F x", "f x\n644 0 0 1 1 root root", "x", "x 1"} {
		if readings, err := parseFiles(out, 1); !errors.Is(err, errAnswer) {
			t.Errorf("%q: %+v, %v", out, readings, err)
		}
	}
}

// If one of two steps with the same target makes a change, the other keeps its revision.
func TestReceiptsOfTwoStepsWithOneTarget(t *testing.T) {
	h := privateHost(t)
	args := Values{"path": filepath.Join(t.TempDir(), "conf"), "content": "one\n"}
	for i, want := range []Outcome{Changed, Converged} {
		s := newStep(t, "file", args)
		s.Revision, s.Key = fmt.Sprintf("rev%d", i+1), fmt.Sprintf("key%d", i+1)
		run(t, h, s, want)
	}
	h.DropCache()
	for key, byAnother := range map[string]bool{"key1": true, "key2": false, "": false} { // an imported step has no key
		s := newStep(t, "file", args)
		s.Key = key
		if got, err := h.Read(t.Context(), s); err != nil || got.Revision != "rev2" || got.ByAnother != byAnother {
			t.Errorf("the step with key %q reads %+v, %v; want the change of another step: %v", key, got, err, byAnother)
		}
	}
}

// If a step found the file as wanted, its first change comes later. restore brings back what that change replaced.
func TestRestoreOfWhatWasAdopted(t *testing.T) {
	h := privateHost(t)
	path := filepath.Join(t.TempDir(), "conf")
	if err := os.WriteFile(path, []byte("theirs\n"), 0o640); err != nil {
		t.Fatal(err)
	}
	s := newStep(t, "file", Values{"path": path, "content": "theirs\n", "on_remove": RestoreTarget})
	s.Revision = "0000000000000001"
	run(t, h, s, Converged)
	s = newStep(t, "file", Values{"path": path, "content": "ours\n", "on_remove": RestoreTarget})
	s.Revision, s.Prior = "0000000000000002", Values{"path": path, "content": "theirs\n"}
	run(t, h, s, Changed)
	if err := h.Remove(t.Context(), s); err != nil {
		t.Error(err)
	}
	if b, err := os.ReadFile(path); err != nil || string(b) != "theirs\n" {
		t.Errorf("the file contains %q, %v, want what was there before", b, err)
	}
}

// In a container, /etc/hosts is a bind mount, which a rename cannot replace.
func TestFileThatIsABindMount(t *testing.T) {
	h, path := privateHost(t), filepath.Join(t.TempDir(), "hosts")
	if err := os.WriteFile(path, []byte("theirs\n"), 0o640); err != nil {
		t.Fatal(err)
	}
	h.shell = append(h.shell[:2:2], "/bin/sh", "-c", "mount --bind "+quote(path)+" "+quote(path)+` && exec "$@"`, "sh", "/bin/sh")
	fails(t, h, newStep(t, "file", Values{"path": path, "content": "ours\n"}), "replace_in_place = true")
	twice(t, h, newStep(t, "file", Values{"path": path, "content": "ours\n", "replace_in_place": true}))
}

func TestFileCreatesParentDirectoriesWithTheirMode(t *testing.T) {
	top := t.TempDir()
	s := newStep(t, "file", Values{"path": filepath.Join(top, "a", "b", "secret"), "content": "", "directory_mode": "0700"})
	run(t, NewHost(Config{}), s, Changed)
	for _, dir := range []string{"a", "a/b"} {
		if info, err := os.Stat(filepath.Join(top, dir)); err != nil || info.Mode().Perm() != 0o700 {
			t.Errorf("%s has %v, %v, want the mode 0700", dir, info.Mode(), err)
		}
	}
}

// A backup of an earlier step is only used if the file is still as that step wrote it: then its state was lost.
func TestRestoreAfterAnEarlierStep(t *testing.T) {
	for _, row := range []struct {
		name, since, first, want string
	}{
		{"the file is another one by now", "theirs\n", "new\n", "theirs\n"},
		{"and the new step found it as it wanted it", "theirs\n", "theirs\n", "theirs\n"},
		{"the state of the first run was lost", "", "new\n", "old\n"},
	} {
		t.Run(row.name, func(t *testing.T) {
			h := privateHost(t)
			path := filepath.Join(t.TempDir(), "conf")
			write := func(text string) {
				if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			apply := func(content, revision string, prior Values) *Step {
				s := newStep(t, "file", Values{"path": path, "content": content, "on_remove": RestoreTarget})
				s.Revision, s.Prior = revision, prior
				if res := h.Converge(t.Context(), s); res.Err != nil {
					t.Fatal(res.Err)
				}
				return s
			}
			write("old\n")
			apply("ours\n", "0000000000000001", nil)
			if row.since != "" {
				write(row.since)
			}
			first := apply(row.first, "0000000000000002", nil)
			if err := h.Remove(t.Context(), apply("last\n", "0000000000000003", first.Args)); err != nil {
				t.Error(err)
			}
			if b, err := os.ReadFile(path); err != nil || string(b) != row.want {
				t.Errorf("the file contains %q, %v, want %q", b, err, row.want)
			}
		})
	}
}

// A replaced file can contain an old secret. The host only keeps a copy for on_remove = "restore", and deletes it
// with the step, or when the step does not need it any more.
func TestOldSecretStaysInTheBackupFolder(t *testing.T) {
	h := privateHost(t)
	path := filepath.Join(t.TempDir(), "token")
	kept := func() string {
		res, err := runHere(t.Context(), script{text: "cd /var/lib/tf-hosts || exit; find . -type f -exec grep -l 'old secret' {} +; find . ! -user $(id -u) -o -perm /077 ! -path './backup/*'"}, h.shell)
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(string(res.Stdout) + string(res.Stderr))
	}
	if err := os.WriteFile(path, []byte("old secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var prior Values
	apply := func(content, how string) *Step {
		s := newStep(t, "file", Values{"path": path, "content": content, "on_remove": how})
		s.Revision, s.Prior = rand.Text()[:16], prior
		run(t, h, s, Changed)
		prior = s.Args
		return s
	}
	apply("one\n", ForgetTarget)
	if got := kept(); got != "" {
		t.Errorf("with on_remove = forget: %s", got)
	}
	// There is no backup, and what the step wrote itself is not one.
	if err := h.Remove(t.Context(), apply("two\n", RestoreTarget)); err == nil || errors.Is(err, ErrNotOurs) {
		t.Errorf("restoring what was not kept: %v", err)
	}
	if b, err := os.ReadFile(path); err != nil || string(b) != "two\n" {
		t.Errorf("the file contains %q, %v", b, err)
	}
	for _, end := range []string{"removed", "not needed any more"} {
		if err := os.WriteFile(path, []byte("old secret\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		prior = nil
		s := apply("three\n", RestoreTarget)
		if got := kept(); !strings.HasPrefix(got, "./backup/") || strings.Contains(got, "\n") {
			t.Errorf("with on_remove = restore: %q", got)
		}
		if end == "removed" {
			if err := h.Remove(t.Context(), s); err != nil {
				t.Error(err)
			}
		} else {
			apply("four\n", ForgetTarget)
		}
		if got := kept(); got != "" {
			t.Errorf("after the step was %s: %s", end, got)
		}
	}
}

// restore brings back a symbolic link as a link.
func TestRestoreOfALink(t *testing.T) {
	h := privateHost(t)
	path := filepath.Join(t.TempDir(), "resolv.conf")
	if err := os.Symlink("no where\n", path); err != nil {
		t.Fatal(err)
	}
	s := newStep(t, "file", Values{"path": path, "content": "ours\n", "on_remove": RestoreTarget})
	s.Revision = "0000000000000001"
	run(t, h, s, Changed)
	if err := h.Remove(t.Context(), s); err != nil {
		t.Error(err)
	}
	if got, err := os.Readlink(path); err != nil || got != "no where\n" {
		t.Errorf("the link leads to %q, %v", got, err)
	}
}

// TestNewStepNeedsOneRoundTrip: the target of a new step is only read before the change if it exists. What is there
// then is compared as always.
func TestNewStepNeedsOneRoundTrip(t *testing.T) {
	h, dir := privateHost(t), t.TempDir()
	trips := func(typ string, args Values, want Outcome) int {
		t.Helper()
		before := h.Trips()
		s := newStep(t, typ, args)
		s.Revision = "0000000000000001"
		run(t, h, s, want)
		return h.Trips() - before
	}
	file := Values{"path": filepath.Join(dir, "sub/file"), "content": "one\n"}
	for _, c := range []struct {
		typ   string
		args  Values
		want  Outcome
		trips int
	}{
		{"file", file, Changed, 1},
		{"file", file, Converged, 2},
		{"file", Values{"path": filepath.Join(dir, "sub/file"), "content": "two\n"}, Changed, 2},
		{"directory", Values{"path": filepath.Join(dir, "new")}, Changed, 1},
		{"link", Values{"path": filepath.Join(dir, "link"), "target": "new"}, Changed, 1},
		{"file", Values{"path": filepath.Join(dir, "link"), "content": "a file instead of the link\n"}, Changed, 2},
		{"file", Values{"path": filepath.Join(dir, "none"), "state": "absent"}, Converged, 2},
	} {
		if n := trips(c.typ, c.args, c.want); n != c.trips {
			t.Errorf("%s %v took %d round trips, want %d", c.typ, c.args, n, c.trips)
		}
	}
	fails(t, h, newStep(t, "file", Values{"path": filepath.Join(dir, "new"), "content": "x"}), "a directory")
	fails(t, h, newStep(t, "file", Values{"path": filepath.Join(dir, "no content")}), "has no content")
	fails(t, h, newStep(t, "file", Values{"path": filepath.Join(dir, "bad"), "content": "x", "validate": "! test -e %s"}), "the command printed no reason")
}

// A copy of an old file must not stay open after the file was closed to others, and must not keep setuid. If the clock
// was set back, the copies of before look newer than the one that was just made.
func TestCopyOfAnOldFile(t *testing.T) {
	h, dir := privateHost(t), t.TempDir()
	path := filepath.Join(dir, "tool")
	if err := errors.Join(os.WriteFile(path, []byte("one\n"), 0o600), os.Chmod(path, 0o755|os.ModeSetuid)); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{".conn3x-29990101T000000Z.0~", ".conn3x-notes~"} {
		if err := os.WriteFile(path+name, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	run(t, h, newStep(t, "file", Values{"path": path, "content": "two\n", "mode": "0750", "backup": true, "backup_keep": int64(1)}), Changed)
	copies, err := filepath.Glob(path + ".conn3x-2*~")
	if err != nil || len(copies) != 1 {
		t.Fatalf("the copies are %q, %v, want one", copies, err)
	}
	text, err := os.ReadFile(copies[0])
	info, err2 := os.Stat(copies[0])
	if errors.Join(err, err2) != nil || string(text) != "one\n" || info.Mode() != 0o750 {
		t.Errorf("the copy has the mode %v and the content %q", info.Mode(), text)
	}
	if _, err := os.Stat(path + ".conn3x-notes~"); err != nil {
		t.Error(err)
	}
}

// The record that nothing was there must not outlive a failed creation: what somebody makes by hand then is theirs.
func TestRestoreOfWhatWasMadeAfterAFailedStep(t *testing.T) {
	h, path := privateHost(t), filepath.Join(t.TempDir(), "conf")
	s := newStep(t, "file", Values{"path": path, "content": "ours\n", "on_remove": RestoreTarget, "validate": "false %s"})
	s.Revision = "0000000000000001"
	fails(t, h, s, "validate")
	if err := os.WriteFile(path, []byte("theirs\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	delete(s.Args, "validate")
	run(t, h, s, Changed)
	if err := h.Remove(t.Context(), s); err != nil {
		t.Error(err)
	}
	if b, err := os.ReadFile(path); err != nil || string(b) != "theirs\n" {
		t.Errorf("the file contains %q, %v, want what was there before", b, err)
	}
	group := newStep(t, "group", Values{"name": "no-such-group-here", "gid": int64(0), "on_remove": DeleteTarget})
	group.Revision = s.Revision
	fails(t, h, group, "'0'")
	if err := h.Remove(t.Context(), group); !errors.Is(err, ErrNotOurs) {
		t.Errorf("a group that the step could not create: %v, want that it was left", err)
	}
}

// Without stat, every file seemed to be missing.
func TestHostWithoutStat(t *testing.T) {
	h, path := privateHost(t), filepath.Join(t.TempDir(), "conf")
	if err := os.WriteFile(path, []byte("theirs\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	h.shell = append(h.shell[:2:2], "/bin/sh", "-c", `mount --bind /dev/null "$(readlink -f "$(command -v stat)")" && exec "$@"`, "sh", "/bin/sh")
	for _, typ := range []string{"file", "directory", "link"} {
		s := newStep(t, typ, map[string]Values{"file": {"path": path, "content": "ours\n"}, "directory": {"path": path}, "link": {"path": path, "target": "x"}}[typ])
		fails(t, h, s, "no working stat")
		if r, err := h.Read(t.Context(), s); err != nil || r.Err == nil {
			t.Errorf("%s: %+v, %v, want that it cannot be read", typ, r, err)
		}
	}
}

// 10,000 reads during at least 20 writes never see a part of the file, and the file is never missing.
func TestReaderSeesTheOldOrTheNewContent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "page")
	contents := []string{strings.Repeat("old\n", 20_000), strings.Repeat("newer\n", 30_000)}
	h := NewHost(Config{})
	run(t, h, newStep(t, "file", Values{"path": path, "content": contents[0]}), Changed)
	var writes atomic.Int64
	reading, stopped := make(chan struct{}), make(chan struct{})
	var seen [2]int
	go func() {
		defer close(stopped)
		for n := 0; n < 10_000 || writes.Load() < 20; n++ {
			select {
			case <-reading: // the writer has failed
				return
			default:
			}
			got, err := os.ReadFile(path)
			switch {
			case err != nil:
				t.Error(err)
				return
			case string(got) == contents[0]:
				seen[0]++
			case string(got) == contents[1]:
				seen[1]++
			default:
				t.Errorf("a read sees %d bytes that are neither the old content nor the new", len(got))
				return
			}
		}
	}()
	defer func() {
		close(reading)
		<-stopped
	}()
	for i := 1; ; i++ {
		select {
		case <-stopped:
			if seen[0] == 0 || seen[1] == 0 {
				t.Errorf("%d reads of one content and %d of the other: nothing was written meanwhile", seen[0], seen[1])
			}
			return
		default:
		}
		run(t, h, newStep(t, "file", Values{"path": path, "content": contents[i%2]}), Changed)
		writes.Add(1)
	}
}

// On hosts in a Windows domain, files belong to the group "domain users".
func TestGroupWithASpaceInItsName(t *testing.T) {
	for _, mode := range []os.FileMode{0o700, 0o777 | os.ModeSticky} { // files are read differently if others can replace them
		dir := t.TempDir()
		path, text := filepath.Join(dir, "group"), "domain users:x:0:\n"
		if err := errors.Join(os.WriteFile(path, []byte(text), 0o644), os.Chmod(dir, mode)); err != nil {
			t.Fatal(err)
		}
		h := privateHost(t)
		h.shell = append(h.shell[:2:2], "/bin/sh", "-c", "mount --bind "+quote(path)+` /etc/group && exec "$@"`, "sh", "/bin/sh")
		for name, s := range map[string]*Step{
			"file":        newStep(t, "file", Values{"path": path}),
			"directory":   newStep(t, "directory", Values{"path": dir}),
			"data source": fileData().New(Values{"path": path}),
		} {
			r, err := h.Read(t.Context(), s)
			if err != nil || r.Values["group"] != "domain users" || name != "directory" && r.Values["sha256"] != sumOf(text) {
				t.Errorf("%s with %v: %+v, %v", name, mode, r, err)
			}
		}
	}
}
