package steps

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// persist changes from true to false.
func TestSysctlIsNotKeptAnyMore(t *testing.T) {
	file := filepath.Join(t.TempDir(), "70-ostype.conf")
	args := Values{"name": "kernel.ostype", "value": "Linux", "file": file}
	h := NewHost(Config{})
	twice(t, h, newStep(t, "sysctl", args))
	args["persist"] = false
	twice(t, h, newStep(t, "sysctl", args))
	if _, err := os.Stat(file); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the file that keeps it is still there: %v", err)
	}
	const theirs = "vm.swappiness = 1\nkernel.ostype = Linux\n"
	if err := os.WriteFile(file, []byte(theirs), 0o600); err != nil {
		t.Fatal(err)
	}
	fails(t, h, newStep(t, "sysctl", args), file)
	if b, err := os.ReadFile(file); err != nil || string(b) != theirs {
		t.Errorf("a file with more in it contains %q, %v", b, err)
	}
}

// If the kernel refuses the old value, the step is still there for the next run.
func TestSysctlThatCannotBeRestored(t *testing.T) {
	h, file := privateHost(t), filepath.Join(t.TempDir(), "ostype.conf")
	s := newStep(t, "sysctl", Values{"name": "kernel.ostype", "value": "Linux", "file": file, "on_remove": RestoreTarget})
	s.Revision = "0123456789abcdef"
	run(t, h, s, Changed)
	for range 2 {
		if err := h.Remove(t.Context(), s); err == nil || errors.Is(err, ErrNotOurs) {
			t.Errorf("removing it: %v, want the error of the kernel", err)
		}
	}
	if _, err := os.Stat(file); err != nil {
		t.Error(err)
	}
}

// The kernel prints a value in its own form.
func TestSysctlValueInAnotherForm(t *testing.T) {
	for _, row := range []struct {
		want, printed string
		same          bool
	}{
		{"0x403", "1027", true},
		{"010", "8", true},
		{"010", "10", false},
		{"4096  0x10", "4096\t16", true},
		{"30000-32767,8081,8080", "8080-8081,30000-32767", true},
		{"8080,8082", "8080-8082", false},
		{"18446744073709551615", "18446744073709551614", false},
		{"core-%e", "core-%p", false},
	} {
		s := newStep(t, "sysctl", Values{"name": "net.a", "value": row.want})
		want, _ := s.Wanted()
		r := parseSysctl(s, "-\nv "+row.printed+"\no /etc/sysctl.conf "+row.printed)
		plan, err := s.Plan(want, r)
		if err != nil || plan.changes("running") == row.same || r.Values.Has("overridden_by") == row.same {
			t.Errorf("%+v: %+v, %v, %v", row, plan, r.Values, err)
		}
	}
}
