package steps

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"testing"
)

func TestDirectory(t *testing.T) {
	h, top := privateHost(t), t.TempDir()
	if err := os.Chmod(top, 0o2755); err != nil { // new directories inherit the bit
		t.Fatal(err)
	}
	for _, name := range []string{"a b", "-x", "new\nline", "it's"} {
		s := newStep(t, "directory", Values{"path": filepath.Join(top, "parent", name), "mode": "0750"})
		run(t, h, s, Changed)
		if r := run(t, h, s, Converged); r.Values["mode"] != "0750" || r.Values["state"] != "present" {
			t.Errorf("%q is read as %v", name, r.Values)
		}
	}
	info, err := os.Stat(filepath.Join(top, "parent"))
	if err != nil || info.Mode().Perm() != 0o755 {
		t.Errorf("the parent directory has %v, %v", info.Mode(), err)
	}
	// In a pass, a directory without a mode is like one that mkdir creates.
	plain := newStep(t, "directory", Values{"path": filepath.Join(top, "plain")})
	if r := run(t, h, plain, Changed); r.Values["mode"] != "0755" {
		t.Errorf("without a mode, it has %v", r.Values["mode"])
	}
	// Only an empty directory is removed.
	absent := newStep(t, "directory", Values{"path": filepath.Join(top, "parent"), "state": "absent"})
	fails(t, h, absent, "not empty")
	twice(t, h, newStep(t, "directory", Values{"path": plain.Args.Text("path"), "state": "absent"}))
	s := newStep(t, "directory", Values{"path": filepath.Join(top, "parent", "a b"), "on_remove": DeleteTarget})
	s.Revision = "0000000000000001"
	run(t, h, s, Converged)
	if err := h.Remove(t.Context(), s); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(s.Args.Text("path")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("after its removal: %v", err)
	}
	if errs := s.Type.Check(Values{"path": "/x", "state": "absent", "mode": "755"}); errs == nil {
		t.Error("a mode was accepted together with absent")
	}
}

// A file or a link in the place of a directory stays, and so does a file or a directory in the place of a link.
func TestDirectoryAndLinkReplaceNothingElse(t *testing.T) {
	h, top := privateHost(t), t.TempDir()
	file, dir, link := filepath.Join(top, "file"), filepath.Join(top, "dir"), filepath.Join(top, "link")
	err := errors.Join(os.WriteFile(file, nil, 0o600), os.Mkdir(dir, 0o700), os.Symlink(dir, link))
	if err != nil {
		t.Fatal(err)
	}
	fails(t, h, newStep(t, "directory", Values{"path": file}), "a regular file")
	fails(t, h, newStep(t, "directory", Values{"path": link, "mode": "755"}), "a symbolic link")
	fails(t, h, newStep(t, "directory", Values{"path": link, "state": "absent"}), "a symbolic link")
	fails(t, h, newStep(t, "link", Values{"path": file, "target": "x"}), "a regular file")
	fails(t, h, newStep(t, "link", Values{"path": dir, "target": "x"}), "a directory")
	info, err := os.Stat(dir)
	if err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("the directory has %v, %v", info.Mode(), err)
	}
	if got, err := os.Readlink(link); got != dir || err != nil {
		t.Errorf("the link points to %q, %v", got, err)
	}
}

func TestLink(t *testing.T) {
	h, top := privateHost(t), t.TempDir()
	path := filepath.Join(top, "a b", "link")
	for _, target := range []string{"/etc", "nowhere", "link", "-x y", ".."} {
		s := newStep(t, "link", Values{"path": path, "target": target})
		run(t, h, s, Changed)
		run(t, h, s, Converged)
		if got, err := os.Readlink(path); got != target || err != nil {
			t.Errorf("the link points to %q, %v, want %q", got, err, target)
		}
	}
	// A link that was changed since then stays, as a changed file does.
	s := newStep(t, "link", Values{"path": path, "target": "other", "on_remove": DeleteTarget})
	s.Revision = "0000000000000001"
	if err := h.Remove(t.Context(), s); !errors.Is(err, ErrNotOurs) {
		t.Errorf("removing a changed link: %v", err)
	}
	run(t, h, s, Changed)
	if err := h.Remove(t.Context(), s); err != nil {
		t.Error(err)
	}
	left, err := os.ReadDir(filepath.Dir(path))
	if err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

// Alice can replace her directory with a link after the step has looked at it.
func TestDirectoryIsNotEnteredThroughALink(t *testing.T) {
	top := t.TempDir()
	if err := errors.Join(os.Mkdir(filepath.Join(top, "real"), 0o700), os.Symlink("real", filepath.Join(top, "beside")), os.Symlink("/etc", filepath.Join(top, "away"))); err != nil {
		t.Fatal(err)
	}
	b := newBatch()
	for _, name := range []string{"real", "beside", "away"} {
		b.add(section{script: "cd " + quote(top) + "; at=$PWD base=" + name + "; inside"})
	}
	answers, _, err := b.run(t.Context(), NewHost(Config{}), script{limit: readLimit})
	if err != nil || answers[0].code != 0 || answers[1].code == 0 || answers[2].code == 0 {
		t.Errorf("a directory and two links: %+v, %v", answers, err)
	}
}

// Alice replaces each new directory with a link at once. The function copies the mkdir of BusyBox (libbb/make_directory.c), which
// applies -m with a chmod of the name.
func TestNewDirectoryIsReplacedWithALink(t *testing.T) {
	top := t.TempDir()
	victim := filepath.Join(top, "shadow")
	if err := os.WriteFile(victim, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	mkdir := `mkdir() {
	local mode=
	while [ $# -gt 1 ]; do [ "$1" != -m ] || mode=$2; shift; done
	command mkdir "$1" && rmdir "$1" && ln -s ` + quote(victim) + ` "$1" && { [ -z "$mode" ] || chmod "$mode" "$1"; }
}
`
	b := newBatch()
	b.add(section{script: mkdir + "makedir " + quote(top+"/above") + " 755"})
	b.add(section{script: mkdir + "set -- " + quote(top+"/target") + "\n" + loadScript("directory/change.sh")})
	answers, _, err := b.run(t.Context(), NewHost(Config{}), script{limit: readLimit})
	if err != nil || answers[0].code == 0 || answers[1].code == 0 {
		t.Errorf("both must fail: %+v, %v", answers, err)
	}
	for _, name := range []string{"above", "target"} {
		if info, err := os.Stat(filepath.Join(top, name)); err != nil || info.Mode() != 0o600 {
			t.Errorf("the file behind %s: %v, %v; want the mode 0600", name, info.Mode(), err)
		}
	}
}

func TestAbsentFileRemovesALinkAndNotItsTarget(t *testing.T) {
	h, top := privateHost(t), t.TempDir()
	link := filepath.Join(top, "link")
	if err := errors.Join(os.WriteFile(filepath.Join(top, "file"), nil, 0o600), os.Mkdir(filepath.Join(top, "dir"), 0o700)); err != nil {
		t.Fatal(err)
	}
	for _, target := range []string{"file", "dir", "nothing"} {
		for _, follow := range []bool{false, true} {
			if err := os.Symlink(target, link); err != nil {
				t.Fatal(err)
			}
			args := Values{"path": link, "state": "absent", "follow": follow}
			fails(t, h, newStep(t, "directory", args), "use a file step")
			twice(t, h, newStep(t, "file", args))
			if left, err := os.ReadDir(top); len(left) != 2 {
				t.Fatalf("a link to %s, with follow = %t, leaves %v, %v", target, follow, left, err)
			}
		}
	}
}

func TestOwnerAloneWidensNoMode(t *testing.T) {
	h, top := privateHost(t), t.TempDir()
	owner := strconv.Itoa(max(os.Getuid(), 1))
	key, dir, program := filepath.Join(top, "key"), filepath.Join(top, "dir"), filepath.Join(top, "program")
	if err := errors.Join(os.WriteFile(key, nil, 0o600), os.Mkdir(dir, 0o700), os.WriteFile(program, nil, 0o700|os.ModeSetuid)); err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		kind, want string
		args       Values
	}{
		{"file", "0600", Values{"path": key}},
		{"download", "0600", Values{"dest": key, "url": "http://localhost/", "sha256": sumOf("")}},
		{"directory", "0700", Values{"path": dir}},
		{"file", map[bool]string{true: "0700", false: "4700"}[os.Getuid() == 0], Values{"path": program}},
	} {
		row.args["owner"] = owner
		s := newStep(t, row.kind, row.args)
		s.Args = s.Type.Defaults(s.Args)
		if res := h.Converge(t.Context(), s); res.Err != nil || res.After.Values["mode"] != row.want {
			t.Errorf("%s has the mode %v, want %s: %v", s.Title(), res.After.Values["mode"], row.want, res.Err)
		}
	}
}
