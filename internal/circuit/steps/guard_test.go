package steps

import (
	"context"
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

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// guardStand is a directory that the guard takes for a host with systemd and sshd. The test sets its clock.
type guardStand struct {
	t      *testing.T
	root   string
	limit  time.Duration
	guard  *Guard
	host   *Host
	logins atomic.Int32
	// refuse returns why a new login fails, or nil. It is refusal by default.
	refuse   func() error
	warnings atomic.Int32
}

// onStand runs a script of a Host with the paths of the stand $0.
const onStand = `export HOME=$0
script=$(sed -E -e "s,([ '\"])/(etc|run)/,\1$0/\2/,g" -e "s|` + stateDir + `|$0/.local/state/tf-hosts|g" -e "s|/proc/uptime|$0/uptime|" \
	-e "s|^login_path=|&$0/bin:|" -e "s| PATH=/usr/local/sbin| PATH=$0/bin:/usr/local/sbin|" -e "s|^is_root\(\) .*|is_root() { [ ! -e $0/unprivileged ]; }|" <&3)
exec 3<&-
eval "$script"`

// standPrograms take the place of the programs that would change this machine. A unit is a directory in units, with a
// file for each property. A restart copies etc/UNIT to loaded, and sshd does so with etc/sshd.conf.
func standPrograms() map[string]string {
	return map[string]string{
		"systemd-run": `while [ "$1" != /bin/sh ]; do shift; done; setsid "$@" </dev/null >/dev/null 2>&1 6<&- &`,
		"systemctl": `while [ "${1#--}" != "$1" ]; do shift; done
verb=$1 keys=$3 IFS=,
for unit; do
	cd "$HOME/units/$unit" 2>/dev/null || continue
	case $verb in
	show) for key in $keys; do read -r value <"$key"; echo "$key=$value"; done ;;
	is-active) read -r value <ActiveState; [ "$value" = active ]; exit ;;
	enable | disable) echo "${verb}d" >UnitFileState ;;
	stop) echo inactive >ActiveState ;;
	restart) echo active >ActiveState; echo $$ >InvocationID; cp "$HOME/etc/$unit" "$HOME/loaded/" ;;
	esac
	case $verb in stop | restart | reload) echo $$ >StateChangeTimestampMonotonic ;; esac
	case $verb/$unit in restart/ssh.service | reload/ssh.service) sshd ;; esac
done
[ "$verb" != is-active ]`,
		"sshd": `case $1 in
-t) ! grep typo "$HOME/etc/sshd.conf" ;;
-T) echo authorizedkeysfile keys ;;
*) cp "$HOME/etc/sshd.conf" "$HOME/loaded/"; echo none >"$HOME/run/sshd.pid" ;;
esac`,
		"getent":  `echo "$2:x:1000:1000::$HOME/home:/bin/sh"`,
		"usermod": `echo "$@" >"$HOME/loaded/user"`,
		"nft":     "",
		"sync":    "",
		"sleep":   `[ "$1" = 1 ] || exec /bin/sleep "$1"; echo >>"$HOME/ticks"; exec /bin/sleep 0.1`,
	}
}

// newIdleStand returns a stand without a trial, on which the user ci logs in. Its uptime is 100.
func newIdleStand(t *testing.T, limit time.Duration) *guardStand {
	t.Parallel()
	fleettest.Tool(t, "flock")
	root, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	s := &guardStand{t: t, root: root, limit: limit}
	s.refuse = s.refusal
	for name, text := range standPrograms() {
		s.write("bin/"+name, "#!/bin/sh\n"+text+"\n")
	}
	for name, text := range map[string]string{
		"run/systemd/system/unit": "", "run/sshd.pid": "none", "ticks": "", "config": "old", "home/keys": "old",
		"etc/ssh/sshd_config": "Include " + root + "/etc/sshd.conf", "etc/sshd.conf": "old", "loaded/sshd.conf": "old",
		"etc/passwd": "ci:x:1000:1000::/home/ci:/bin/sh\n", "etc/shadow": "ci:*:1::::::\n", "etc/group": "wheel:x:10:ci\n",
	} {
		s.write(name, text)
	}
	for _, unit := range []string{"ssh.service", "nftables.service", "gate.service"} {
		s.write("etc/"+unit, "old")
		s.write("loaded/"+unit, "old")
		for key, value := range map[string]string{"ActiveState": "active", "UnitFileState": "enabled", "InvocationID": "0", "StateChangeTimestampMonotonic": "0"} {
			s.write("units/"+unit+"/"+key, value+"\n")
		}
	}
	s.setClock(100)
	s.newRun()
	t.Cleanup(func() {
		s.guard.pause()
		s.killWatcher()
	})
	return s
}

// newGuardStand starts a trial with a time limit at the uptime 100, in which the file "config" changes from old to new.
func newGuardStand(t *testing.T, limit time.Duration) *guardStand {
	s := newIdleStand(t, limit)
	step := newStep(t, "file", Values{"path": s.root + "/config", "content": "new"})
	if err := s.guard.save(t.Context(), s.host, step, "config", fileItems(s.root+"/config"), false); err != nil {
		t.Fatal(err)
	}
	s.guard.noteChange(s.host)
	s.write("config", "new")
	return s
}

// newRun replaces the Guard and the Host, as if the program was killed and started again.
func (s *guardStand) newRun() {
	if s.guard != nil {
		s.guard.pause()
	}
	s.guard = NewGuard()
	s.guard.loginPause = 100 * time.Millisecond
	s.host = s.newHost("ci", func() error { return s.refuse() })
	s.host.cfg.Guard = s.guard
}

// newHost returns a Host on which a user is logged in. Its new logins fail if refuse returns an error.
func (s *guardStand) newHost(user string, refuse func() error) *Host {
	cfg := Config{ConfirmAfter: s.limit, Events: func(e tfhosts.Event) {
		if e.Kind == tfhosts.EventWarning {
			s.warnings.Add(1)
		}
	}}
	cfg.LogIn = func() *Host {
		s.logins.Add(1)
		if err := refuse(); err != nil {
			return NewHost(Config{Dial: func(context.Context) (*remote.Conn, error) { return nil, err }})
		}
		return s.newHost(user, refuse)
	}
	h := NewHost(cfg)
	h.shell, h.login = []string{"/bin/sh", "-c", onStand, s.root}, user
	return h
}

// refusal refuses a login if sshd is stopped, if others can write to the home, or if a file that is in use contains "bad".
func (s *guardStand) refusal() error {
	if s.read("units/ssh.service/ActiveState") != "active" {
		return remote.ErrAuth
	}
	if home, err := os.Stat(s.root + "/home"); err != nil || home.Mode()&0o002 != 0 {
		return remote.ErrAuth
	}
	for _, name := range []string{"loaded/sshd.conf", "loaded/ssh.service", "loaded/nftables.service", "loaded/gate.service", "loaded/user", "home/keys", "etc/group"} {
		if strings.Contains(s.read(name), "bad") {
			return remote.ErrAuth
		}
	}
	return nil
}

// shell runs a script in the stand, with its programs.
func (s *guardStand) shell(script string) string {
	s.t.Helper()
	cmd := exec.CommandContext(s.t.Context(), "/bin/sh", "-ec", script)
	cmd.Dir, cmd.Env = s.root, []string{"HOME=" + s.root, "PATH=" + s.root + "/bin:" + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	if err != nil {
		s.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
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
	standBootUnit = "etc/systemd/system/sysinit.target.wants/tf-hosts-guard.service"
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

// abandon leaves the trial without a watcher and a run, and moves its beginning into the past.
func (s *guardStand) abandon() {
	s.newRun()
	s.killWatcher()
	s.shell("touch -t 202001010000 config " + standGuard + "*.armed")
}

func TestOverdueTrialKeepsLaterFiles(t *testing.T) {
	for later, want := range map[string]string{"true": "old", "echo repaired >config": "repaired"} {
		t.Run(want, func(t *testing.T) {
			s := newGuardStand(t, time.Hour)
			s.abandon()
			s.shell(later)
			s.setClock(5)
			unit := s.bootUnit()
			if err := unit.Start(); err != nil {
				t.Fatal(err)
			}
			s.until("the new deadline", func() bool { return strings.HasPrefix(s.read(standGuard+"*.armed"), "3605 ") })
			s.setClock(3606)
			if err := unit.Wait(); err != nil || s.read("config") != want {
				t.Errorf("after the rollback, the file is %q, want %q: %v", s.read("config"), want, err)
			}
		})
	}
}

func TestNextRunClosesAnOverdueTrial(t *testing.T) {
	s := newGuardStand(t, time.Hour)
	s.abandon()
	if _, err := s.guard.begin(t.Context(), s.host); err != nil {
		t.Fatal(err)
	}
	left := s.read(standGuard+"*.armed") + s.read(standGuard+"saved/*/items") + s.read(standBootUnit)
	if left != "" || s.read("config") != "new" || s.warnings.Load() != 1 {
		t.Errorf("the file is %q after %d warnings, and the host still has %q", s.read("config"), s.warnings.Load(), left)
	}
}

func TestLinkOfAUserAddsNoLineToTheReport(t *testing.T) {
	s := newIdleStand(t, time.Hour)
	s.shell("ln -sf 'x\nstate rolled_back' home/keys")
	if facts, err := s.guard.begin(t.Context(), s.host); err != nil || facts["state"] != nil {
		t.Errorf("begin() = %q, %v", facts, err)
	}
}
