package steps

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/fleettest"
)

// guardStand is a directory that the guard takes for a host with systemd. The test sets its clock.
type guardStand struct {
	t      *testing.T
	root   string
	guard  *Guard
	host   *Host
	logins atomic.Int32
}

// onStand runs a script of a Host with the paths of the stand $0.
const onStand = `export HOME=$0
script=$(sed -e "s|` + stateDir + `|$0/.local/state/tf-hosts|g" -e "s| PATH=/usr/local/sbin| PATH=$0/bin:/usr/local/sbin|" \
	-e "s|/etc/systemd/|$0/etc/|g" -e "s|/run/systemd/|$0/run/|g" -e "s|/proc/uptime|$0/uptime|" -e 's|^is_root() .*|is_root() { :; }|' <&3)
exec 3<&-
eval "$script"`

// newGuardStand starts a trial with a time limit at the uptime 100, in which the file "config" changes from old to new.
func newGuardStand(t *testing.T, limit time.Duration) *guardStand {
	t.Parallel()
	fleettest.Tool(t, "flock")
	s := &guardStand{t: t, root: t.TempDir(), guard: NewGuard()}
	for name, text := range map[string]string{
		"bin/systemd-run": "#!/bin/sh\nwhile [ \"$1\" != /bin/sh ]; do shift; done\nsetsid \"$@\" </dev/null >/dev/null 2>&1 6<&- &\n",
		"bin/systemctl":   "#!/bin/sh\n",
		"bin/sync":        "#!/bin/sh\n",
		"bin/sleep":       "#!/bin/sh\necho >>\"$HOME/ticks\"\nexec /bin/sleep 0.02\n",
		"run/system/unit": "", "ticks": "", "config": "old",
	} {
		s.write(name, text)
	}
	s.setClock(100)
	cfg := Config{ConfirmAfter: limit}
	newHost := func() *Host {
		h := NewHost(cfg)
		h.shell = []string{"/bin/sh", "-c", onStand, s.root}
		return h
	}
	cfg.LogIn = func() *Host {
		s.logins.Add(1)
		return newHost()
	}
	s.host = newHost()
	s.host.cfg.Guard = s.guard
	t.Cleanup(func() {
		s.guard.pause()
		s.killWatcher()
	})
	step := newStep(t, "file", Values{"path": s.root + "/config", "content": "new"})
	if err := s.guard.save(t.Context(), s.host, step, "config", fileItems(s.root+"/config"), false); err != nil {
		t.Fatal(err)
	}
	s.guard.noteChange(s.host)
	s.write("config", "new")
	return s
}

// write replaces a file atomically, because the watcher may be reading it.
func (s *guardStand) write(name, text string) {
	s.t.Helper()
	path := s.root + "/" + name
	syscall.ForkLock.RLock() // a program that another test starts now would inherit the open file, and nobody could run it
	defer syscall.ForkLock.RUnlock()
	err := os.MkdirAll(filepath.Dir(path), 0o755)
	if err == nil {
		err = os.WriteFile(s.root+"/next", []byte(text), 0o755)
	}
	if err == nil {
		err = os.Rename(s.root+"/next", path)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *guardStand) setClock(uptime int) { s.write("uptime", fmt.Sprintf("%d.00 0.00\n", uptime)) }

// read returns the file that matches a pattern, or "".
func (s *guardStand) read(pattern string) string {
	files, _ := filepath.Glob(s.root + "/" + pattern) // the patterns are valid
	if len(files) == 0 {
		return ""
	}
	text, _ := os.ReadFile(files[0]) // the watcher may have removed it
	return strings.TrimSpace(string(text))
}

const (
	standGuard    = ".local/state/tf-hosts/guard/"
	standBootUnit = "etc/system/sysinit.target.wants/tf-hosts-guard.service"
)

func (s *guardStand) until(what string, done func() bool) {
	s.t.Helper()
	for end := time.Now().Add(time.Minute); !done(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			s.t.Fatal("waited in vain for " + what)
		}
	}
}

// wantOnTrial requires that the watcher looks at the clock twice, and leaves the change alone.
func (s *guardStand) wantOnTrial() {
	s.t.Helper()
	ticks := func() int {
		text, _ := os.ReadFile(s.root + "/ticks") // it exists
		return len(text)
	}
	start := ticks()
	s.until("the watcher", func() bool { return ticks() > start+2 || s.read("config") != "new" })
	if got := s.read("config"); got != "new" {
		s.t.Fatalf("before the deadline, the file is %q", got)
	}
}

func (s *guardStand) wantRollback() {
	s.t.Helper()
	s.until("the rollback", func() bool { return s.read(standGuard+"*.rolled_back") != "" && s.read(standGuard+"*.pid") == "" })
	if s.read("config") != "old" || s.read(standBootUnit) != "" {
		s.t.Errorf("after the rollback, the file is %q, and the unit for a boot is %q", s.read("config"), s.read(standBootUnit))
	}
}

// killWatcher ends the watcher, which the stand has started in a process group of its own.
func (s *guardStand) killWatcher() {
	if pid, err := strconv.Atoi(s.read(standGuard + "*.pid")); err == nil {
		_ = syscall.Kill(-pid, syscall.SIGKILL) // it may have ended
		s.until("the end of the watcher", func() bool {
			_, err := os.Stat(fmt.Sprintf("/proc/%d/fd/7", pid))
			return err != nil
		})
	}
}

// bootUnit returns the command of the unit that a boot starts.
func (s *guardStand) bootUnit() *exec.Cmd {
	s.t.Helper()
	_, rest, ok := strings.Cut(s.read(standBootUnit), "\nExecStart=")
	if !ok {
		s.t.Fatal("no unit continues the trial after a boot")
	}
	line, _, _ := strings.Cut(rest, "\n")
	cmd := exec.CommandContext(s.t.Context(), "/bin/sh", "-c", "exec "+line)
	cmd.Env, cmd.SysProcAttr = []string{"HOME=" + s.root}, &syscall.SysProcAttr{Setsid: true}
	return cmd
}

func TestTrialIsUndoneAtItsDeadline(t *testing.T) {
	s := newGuardStand(t, time.Hour)
	s.setClock(100 + 3600)
	s.wantOnTrial()
	s.setClock(100 + 3601)
	s.wantRollback()
	if lockout := s.guard.Confirm(t.Context(), true); lockout == nil || s.read("config") != "old" {
		t.Errorf("a late confirmation = %v, and the file is %q", lockout, s.read("config"))
	}
}

func TestConfirmedTrialStays(t *testing.T) {
	s := newGuardStand(t, time.Hour)
	if lockout := s.guard.Confirm(t.Context(), true); lockout != nil || s.logins.Load() != 1 {
		t.Fatalf("Confirm() = %v after %d new logins, want one", lockout, s.logins.Load())
	}
	if s.read(standGuard+"*.armed") != "" || s.read(standBootUnit) != "" || s.read("config") != "new" {
		t.Error("the trial has not ended with the new file")
	}
}

func TestTrialIsRenewedOverNewLogins(t *testing.T) {
	s := newGuardStand(t, time.Second)
	s.setClock(101)
	s.until("a later deadline", func() bool { return strings.HasPrefix(s.read(standGuard+"*.armed"), "102 ") })
	if s.logins.Load() == 0 {
		t.Error("the trial was renewed without a new login")
	}
}

func TestTrialContinuesAfterABoot(t *testing.T) {
	s := newGuardStand(t, time.Hour)
	s.killWatcher()
	s.setClock(5)
	unit := s.bootUnit()
	if err := unit.Start(); err != nil {
		t.Fatal(err)
	}
	s.wantOnTrial()
	s.setClock(5 + 3601)
	s.wantRollback()
	if err := unit.Wait(); err != nil {
		t.Error(err)
	}
}

// A switch of NixOS starts the unit for a boot, too.
func TestUnitForABootLeavesAWatchedTrialAlone(t *testing.T) {
	s := newGuardStand(t, time.Hour)
	s.setClock(200)
	unit, deadline := s.bootUnit(), s.read(standGuard+"*.armed")
	ended := make(chan error, 1)
	go func() { ended <- unit.Run() }()
	s.until("the unit", func() bool { return len(ended) > 0 || s.read(standGuard+"*.armed") != deadline })
	if got := s.read(standGuard + "*.armed"); got != deadline {
		t.Errorf("the deadline has moved from %q to %q", deadline, got)
	}
}
