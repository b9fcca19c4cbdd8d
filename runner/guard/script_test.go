package guard

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// stand is a directory that the scripts use as a host. It has three systems: one runs, one is the
// profile, and one is the boot default.
type stand struct {
	t    *testing.T
	root string
}

const standSTC = `#!/bin/sh
self=${0%/bin/*} ROOT=@root@
. "$self/behaviour"
before "$1"
case $1 in
test | switch) ln -sfn "$self" "$ROOT/run/current-system" ;;
esac
case $1 in
boot | switch) echo "options init=$self/init" >"$ROOT/boot/loader/entries/x.conf" ;;
esac
after "$1"
exit 0
`

const standNixEnv = `#!/bin/sh
P=$2
[ ! -e @root@/set-fails ] || [ "$3" != --set ] || exit 1
case $3 in
--set)
	n=7
	ln -s "$4" "${P%/*}/system-7-link"
	;;
--switch-generation) n=$4 ;;
--rollback) n=4 ;;
esac
ln -sfn "system-$n-link" "$P"
`

func newStand(t *testing.T) *stand {
	t.Helper()
	s := &stand{t: t, root: t.TempDir()}
	for _, dir := range []string{"run/nixos", "run/systemd/system", "boot/loader/entries", "nix/var/nix/profiles", "nix/var/nix/gcroots/tf-hosts", "run/tf-hosts-run.r"} {
		s.must(os.MkdirAll(filepath.Join(s.root, dir), 0o755))
	}
	for _, name := range []string{"ran", "profile", "default", "new"} {
		s.must(os.MkdirAll(s.store(name)+"/bin", 0o755))
		s.must(os.MkdirAll(s.store(name)+"/sw/bin", 0o755))
		s.must(os.MkdirAll(s.store(name)+"/etc/systemd/system", 0o755))
		s.write("nix/store/"+name+"/bin/switch-to-configuration", standSTC)
		s.write("nix/store/"+name+"/sw/bin/nix-env", standNixEnv)
		s.behaviour(name, "", "")
		s.must(os.Symlink("/bin/true", s.store(name)+"/sw/bin/sync")) // these tests need no power cut, and a disk may be slow
		s.must(os.Symlink("/bin/true", s.store(name)+"/sw/bin/fallocate"))
		s.write("nix/store/"+name+"/sw/bin/systemctl", "#!/bin/sh\n[ ! -e @root@/deaf ] || exit 1\nexit 0\n")
		s.write("nix/store/"+name+"/sw/bin/journalctl", "#!/bin/sh\necho why it failed\n")
	}
	s.must(os.Symlink(s.store("ran"), s.root+"/run/current-system"))
	s.must(os.Symlink(s.store("profile"), s.root+"/nix/var/nix/profiles/system-5-link"))
	s.must(os.Symlink(s.store("default"), s.root+"/nix/var/nix/profiles/system-6-link"))
	s.must(os.Symlink("system-5-link", s.root+"/nix/var/nix/profiles/system"))
	s.write("boot/loader/loader.conf", "default x.conf\n")
	s.write("boot/loader/entries/x.conf", "options init="+s.store("default")+"/init\n")
	s.write("script", string(activateScript()))
	s.write("decide", system.RecordFunctions+confirmBody)
	for file, text := range map[string]string{
		"new": s.store("new"), "action": "switch", "limit": "20", "guard": "1",
		"inhibitor": "", "wait": "20", "who": "test", "check": "20", "units": "3",
	} {
		s.record(file, text)
	}
	return s
}

func (s *stand) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *stand) store(name string) string { return s.root + "/nix/store/" + name }

// write writes a file. Paths of a host in it become paths below the stand.
func (s *stand) write(path, text string) {
	s.t.Helper()
	text = strings.ReplaceAll(text, "@root@", s.root)
	if !strings.Contains(text, s.root) {
		for _, dir := range []string{"/nix/var/", "/nix/store/", "/run/", "/boot/", "/var/log/tf-hosts", "/usr/local/lib/"} {
			text = strings.ReplaceAll(text, dir, s.root+dir)
		}
		text = strings.ReplaceAll(text, "ETC=/etc", "ETC="+s.root+"/etc")
		text = strings.ReplaceAll(text, "/proc/cmdline", s.root+"/cmdline")
	}
	syscall.ForkLock.RLock() // a program that another test starts now would inherit the open file, and nobody could run it
	defer syscall.ForkLock.RUnlock()
	s.must(os.WriteFile(filepath.Join(s.root, path), []byte(text), 0o755))
}

// record sets a key of the record, and of its copy on disk.
func (s *stand) record(key, value string) {
	s.t.Helper()
	for _, path := range []string{"/run/tf-hosts-run.r/record", "/nix/var/tf-hosts-run.r"} {
		text, _ := os.ReadFile(s.root + path) // absent is empty
		s.must(os.WriteFile(s.root+path, fmt.Appendln(text, key, value), 0o644))
	}
}

// behaviour sets the shell code that the switch of a system runs before and after its work. $1 is
// the action.
func (s *stand) behaviour(name, before, after string) {
	s.write("nix/store/"+name+"/behaviour", "before() { :; "+before+"\n}\nafter() { :; "+after+"\n}\n")
}

func (s *stand) command(verb ...string) *exec.Cmd {
	cmd := sh(append([]string{s.root + "/script", verb[0], "r"}, verb[1:]...)...)
	log, err := os.OpenFile(s.root+"/run/tf-hosts-run.r/log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	s.must(err)
	s.t.Cleanup(func() { _ = log.Close() })
	cmd.Stdout, cmd.Stderr = log, log
	return cmd
}

func (s *stand) read(file string) string {
	b, _ := os.ReadFile(s.root + "/run/tf-hosts-run.r/" + file) // absent is empty
	return string(b)
}

func (s *stand) get(key string) (value string) {
	for line := range strings.Lines(s.read("record")) {
		if rest, ok := strings.CutPrefix(line, key+" "); ok {
			value = strings.TrimSpace(rest)
		}
	}
	return value
}

// until waits until the record reaches a phase.
func (s *stand) until(phase string) {
	s.t.Helper()
	for end := time.Now().Add(time.Minute); s.get("phase") != phase; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			s.t.Fatalf("the record came to phase %q, not to %q\n%s", s.get("phase"), phase, s.read("log"))
		}
	}
}

func (s *stand) decide(word string, programs ...string) string {
	s.t.Helper()
	out, err := sh(append([]string{s.root + "/decide", "r", word, ""}, programs...)...).Output()
	s.must(err)
	answer, _, _ := strings.Cut(string(out), "\n")
	return answer
}

// has returns the running system, the link of the profile, and the boot default.
func (s *stand) has() string {
	running, _ := os.Readlink(s.root + "/run/current-system")
	profile, _ := os.Readlink(s.root + "/nix/var/nix/profiles/system")
	entry, _ := os.ReadFile(s.root + "/boot/loader/entries/x.conf")
	fallback := filepath.Base(filepath.Dir(strings.TrimSpace(strings.TrimPrefix(string(entry), "options init="))))
	return filepath.Base(running) + " " + profile + " " + fallback
}

const (
	asBefore = "ran system-5-link default"
	asWanted = "new system-7-link new"
)

// sh returns a command of the /bin/sh of NixOS.
func sh(args ...string) *exec.Cmd {
	return exec.Command("bash", append([]string{"--posix"}, args...)...)
}

// unitFails is the behaviour of a switch that leaves a failed unit.
const unitFails = "[ $1 != test ] || exit 4"

// scriptFails is the output of a switch whose activation script has failed.
const scriptFails = `[ $1 != test ] || { echo "Activation script snippet 'age' failed (1)"; echo Failed to run activate script; }; `

// TestActivateScript runs the script. The running system, the profile and the boot
// default of the host are three different systems.
func TestActivateScript(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name          string
		before, after string // of the new system
		record        map[string]string
		prepare       func(*stand)
		word          string // the decision of the deployer, when the host waits for it
		verdict, has  string
	}{
		{name: "confirmed", word: "confirmed", verdict: "deployed", has: asWanted},
		{name: "nobody answers", verdict: "rolled_back no confirmation within 1 s", has: asBefore},
		{name: "sent back", word: "expired", prepare: func(s *stand) { s.write("run/tf-hosts-run.r/why", "a check failed\n") }, verdict: "rolled_back a check failed", has: asBefore},
		{name: "the switch fails", before: "[ $1 != test ] || exit 3", verdict: "rolled_back the switch failed with exit code 3", has: asBefore},
		{
			name: "a key cannot be written", record: map[string]string{"keys": "true"}, verdict: "rolled_back a key could not be written: no space", has: asBefore,
			prepare: func(s *stand) {
				s.must(os.Mkdir(s.root+"/run/tf-hosts-run.r/keys", 0o700))
				s.write("run/tf-hosts-run.r/keys/keys.sh", `[ "$2" != before ] || { echo no space >&2; exit 1; }`)
			},
		},
		{name: "the switch panics", before: "[ $1 != test ] || exit 101", verdict: "rolled_back the switch failed with exit code 101", has: asBefore},
		{name: "the switch fails after its work", after: "[ $1 != test ] || exit 2", verdict: "rolled_back the switch failed with exit code 2", has: asBefore},
		{name: "the switch hangs", after: "[ $1 != test ] || sleep 60", record: map[string]string{"limit": "1"}, verdict: "rolled_back the switch did not end within 1 s", has: asBefore},
		{
			name: "the switch ignores TERM", record: map[string]string{"limit": "1"},
			after:   "[ $1 != test ] || { trap '' TERM; sleep 60; rm @root@/nix/store/ran/bin/*; }", // if it survives, the rollback fails
			verdict: "rolled_back the switch did not end within 1 s", has: asBefore,
		},
		{
			name: "no system can write to a full /boot", word: "confirmed", before: "[ $1 != boot ] || exit 1",
			prepare: func(s *stand) { s.behaviour("default", "[ $1 != boot ] || exit 1", "") },
			verdict: "rolled_back making it the boot default failed with exit code 1", has: asBefore,
		},
		{
			name: "the rollback goes one generation too far", word: "confirmed", verdict: "rolled_back the profile could not be set", has: asBefore,
			prepare: func(s *stand) {
				s.write("set-fails", "")
				s.must(os.Symlink(s.store("ran"), s.root+"/nix/var/nix/profiles/system-4-link"))
			},
		},
		{name: "boot fails", word: "confirmed", after: "[ $1 != boot ] || exit 1", verdict: "rolled_back making it the boot default failed with exit code 1", has: asBefore},
		{name: "the profile cannot be set", word: "confirmed", prepare: func(s *stand) { s.write("set-fails", "") }, verdict: "rolled_back the profile could not be set", has: asBefore},
		{name: "the lock cannot be written", prepare: func(s *stand) { s.record("run", "no/such/directory") }, verdict: "not_started the host's lock could not be written", has: asBefore},
		{name: "an inhibitor stops it", before: "[ $1 != test ] || exit 100", verdict: "init_changed", has: asBefore},
		{name: "an inhibitor, then boot", before: "[ $1 != test ] || exit 100", record: map[string]string{"inhibitor": "boot"}, verdict: "reboot_pending the init interface changed (exit 100)", has: "ran system-7-link new"},
		{name: "the old system does not come back", prepare: func(s *stand) { s.behaviour("ran", "[ $1 != test ] || exit 5", "") }, verdict: "rollback_failed no confirmation within 1 s", has: "new system-5-link default"},
		{name: "units fail, which the deployer judges", word: "confirmed", after: unitFails, verdict: "deployed", has: asWanted},
		{name: "the script fails beside a failed unit", after: scriptFails + unitFails, verdict: "rolled_back the activation script failed in its snippet 'age'", has: asBefore},
		{
			name: "the script of the old system fails beside a failed unit", verdict: "rollback_failed no confirmation within 1 s", has: asBefore,
			prepare: func(s *stand) { s.behaviour("ran", "", scriptFails+unitFails) },
		},
		{
			name: "the status of a unit quotes a failed script", word: "confirmed", verdict: "deployed", has: asWanted,
			after: "echo 'warning: the following units failed: bad.service'; " + scriptFails + unitFails,
		},
		{
			name: "an interrupted installer has left a file", word: "confirmed", verdict: "deployed", has: asWanted,
			before:  `f=@root@/boot/loader/loader.tmp; [ $1 != boot ] || [ ! -e $f ] || { echo "FileExistsError: [Errno 17] File exists: '$f'"; exit 1; }`,
			prepare: func(s *stand) { s.write("boot/loader/loader.tmp", "") },
		},
		{name: "the checks refuse", before: "[ $1 != check ] || { echo Usage: mycheck '[a|b]'; exit 1; }", verdict: "check_refused", has: asBefore},
		{name: "the checks refuse, then boot", before: "[ $1 != check ] || exit 1", record: map[string]string{"inhibitor": "boot"}, verdict: "reboot_pending the system refused to be switched to", has: "ran system-7-link new"},
		{name: "the checks would refuse a rollback", word: "confirmed", before: `[ "$NIXOS_NO_CHECK" = 1 ] || exit 1`, record: map[string]string{"rollback": "true"}, verdict: "deployed", has: asWanted},
		{
			name: "a rollback needs a boot", before: `[ "$NIXOS_NO_CHECK" = 1 ] || exit 1`, record: map[string]string{"rollback": "true", "inhibitor": "boot"},
			verdict: "reboot_pending the system refused to be switched to", has: "ran system-7-link new",
			prepare: func(s *stand) {
				s.write("nix/store/ran/switch-inhibitors", "a")
				s.write("nix/store/new/switch-inhibitors", "b")
			},
		},
		{name: "all files of the record are lost", after: "[ $1 != test ] || rm @root@/run/tf-hosts-run.r/* @root@/nix/var/tf-hosts-*", verdict: "rolled_back no confirmation within 1 s", has: asBefore},
		{
			name: "systemd does not answer", verdict: "not_started systemd does not answer", has: asBefore,
			prepare: func(s *stand) { s.write("deaf", ""); s.write("nix/store/ran/sw/bin/sleep", "#!/bin/sh\n") },
		},
		{name: "the checks hang", before: "[ $1 != check ] || sleep 60", record: map[string]string{"check": "1"}, verdict: "check_timeout", has: asBefore},
		{name: "the checks cannot run", before: "[ $1 != check ] || exit 127", verdict: "check_failed 127", has: asBefore},
		{name: "the checks refuse with the usage of a newer system", before: "[ $1 != check ] || { echo 'Usage: /x/bin/switch-to-configuration [check|switch|boot|test|dry-activate]'; exit 1; }", verdict: "check_refused", has: asBefore},
		{name: "an older system without checks", word: "confirmed", before: "[ $1 != check ] || { echo 'Usage: /x/bin/switch-to-configuration [switch|boot|test|dry-activate]'; exit 1; }", verdict: "deployed", has: asWanted},
		{name: "the switch was emptied", prepare: func(s *stand) { s.write("nix/store/new/bin/switch-to-configuration", "#!/bin/sh\n") }, verdict: "rolled_back the switch exited with code 0, but did not activate the system", has: asBefore},
		{
			name: "the old system's checks need what the new one broke", before: "[ $1 != test ] || exit 3", verdict: "rolled_back the switch failed with exit code 3", has: asBefore,
			prepare: func(s *stand) {
				for _, old := range []string{"ran", "default"} {
					s.behaviour(old, `[ "$NIXOS_NO_CHECK" = 1 ] || exit 1`, "")
				}
			},
		},
		{name: "plain, and only the boot is refused", record: map[string]string{"guard": "0", "action": "boot"}, before: "echo Pre-switch checks failed; exit 1", verdict: "check_refused", has: asBefore},
		{name: "nothing to confirm", record: map[string]string{"unattended": "true"}, before: "[ $1 != switch ] || exit 1", verdict: "deployed", has: asWanted},
		{name: "the checks refuse only a test", before: `[ $1$NIXOS_NO_CHECK != test ] || { echo Pre-switch checks failed; exit 1; }`, verdict: "check_refused", has: asBefore},
		{name: "plain", record: map[string]string{"guard": "0"}, verdict: "deployed", has: asWanted},
		{name: "plain, and it fails", record: map[string]string{"guard": "0"}, after: "[ $1 != switch ] || exit 2", verdict: "rolled_back the switch failed with exit code 2", has: asBefore},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			s.behaviour("new", row.before, row.after)
			for file, text := range row.record {
				s.record(file, text)
			}
			if row.prepare != nil {
				row.prepare(s)
			}
			if row.word != "" {
				s.record("guard", "60")
			}
			cmd := s.command("run")
			s.must(cmd.Start())
			if row.word != "" {
				s.until("confirm")
				if got := s.has(); got != "new system-5-link default" {
					t.Errorf("while it waits the host has %q, want only the running system changed", got)
				}
				if got := s.decide(row.word); got != row.word {
					t.Errorf("decision = %q, want %q", got, row.word)
				}
			}
			s.must(cmd.Wait())
			if diff := cmp.Diff([]string{row.verdict, row.has}, []string{s.get("verdict"), s.has()}); diff != "" {
				t.Errorf("verdict and host (-want +got):\n%s\n%s", diff, s.read("log"))
			}
			// A record is used once.
			s.must(s.command("run").Run())
			if got := s.has(); got != row.has {
				t.Errorf("a second start changed the host to %q", got)
			}
		})
	}
}

func TestChecksSeeTheActionOnce(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		story
		refuses, want string
	}{
		"switch":      {story: story{word: "confirmed", result: "deployed"}, want: "switch"},
		"test":        {story: story{record: "action=test guard=0", result: "deployed"}, want: "test"},
		"trial boot":  {story: story{prepare: (*stand).canBoot, result: "not_started"}, want: "boot"},
		"refused":     {story: story{result: "check_refused"}, refuses: "switch", want: "switch"},
		"only a boot": {story: story{record: "inhibitor=boot", result: "reboot_pending"}, refuses: "switch", want: "switch boot"},
		"rollback":    {story: story{record: "rollback=true guard=0", result: "deployed"}, refuses: "switch"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			s.write("checks", "#!/bin/sh\necho $2 >>@root@/run/tf-hosts-run.r/seen\n[ $2 != '"+row.refuses+"' ]\n")
			s.write("nix/store/new/bin/switch-to-configuration", "#!/bin/sh\nexport PRE_SWITCH_CHECK='@root@/checks'\n"+standSTC)
			row.before = `[ "$NIXOS_NO_CHECK" = 1 ] || $PRE_SWITCH_CHECK $self $1 || exit 1`
			row.tell(s)
			seen := strings.Join(strings.Fields(s.read("seen")), " ")
			if got := s.outcome().Result; got != row.result || seen != row.want {
				t.Errorf("%s after checks for %q, want %s after %q\n%s", got, seen, row.result, row.want, s.read("log"))
			}
		})
	}
}

// The log of the rollback comes last, so the end of the log does not show why the switch has failed.
func TestDeployerLearnsTheCauseOfARollback(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.behaviour("new", "[ $1 != test ] || { echo what went wrong; exit 3; }", "")
	s.must(s.command("run").Run())
	if o := s.outcome(); !slices.Contains(o.Cause, "what went wrong") {
		t.Errorf("the cause is %q", o.Cause)
	}
}

// The host has no connection, so waiting for any of these would fail.
func TestActivationsThatNeedNoWait(t *testing.T) {
	want := system.Wanted{Path: "/nix/store/new", Goal: system.Switch}
	for _, record := range []string{"r alive confirm switch /nix/store/other", "r booted trial switch /nix/store/new"} {
		if changed, err := FinishEarlier(t.Context(), host.New(host.Config{}), want, []string{record}); changed || err != nil {
			t.Errorf("FinishEarlier(%q) = %v, %v, want no change", record, changed, err)
		}
	}
}

// TestActivateScriptKilled kills the process at each phase. Afterwards "settle" must leave the host
// with one system, whether the host has rebooted in between or not.
func TestActivateScriptKilled(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name, phase  string
		word         string
		reboot       bool
		verdict, has string
		// old is the system whose switch is killed; the new one without it. fails is the
		// action that sends the new one back.
		old, fails string
	}{
		{"in the switch", "test", "", false, "rolled_back killed", asBefore, "", ""},
		{"while it waits", "confirm", "", false, "rolled_back killed", asBefore, "", ""},
		{"after the confirmation", "boot", "confirmed", false, "deployed", asWanted, "", ""},
		{"in the switch, and it booted", "test", "", true, "rolled_back the host restarted during the activation", asBefore, "", ""},
		{"after the confirmation, and it booted the old one", "boot", "confirmed", true, "rolled_back the host restarted during the activation", asBefore, "", ""},
		{"during the rollback", "back", "", false, "rolled_back killed", asBefore, "ran", "test"},
		{"during the rollback, and it booted", "back", "", true, "rolled_back the host restarted during the activation", asBefore, "ran", "test"},
		{"at the boot default during the rollback", "back-boot", "confirmed", false, "rolled_back killed", asBefore, "default", "boot"},
		{"at the boot default during the rollback, and it booted", "back-boot", "confirmed", true, "rolled_back the host restarted during the activation", asBefore, "default", "boot"},
		{"after the boot default during the rollback", "back-boot", "confirmed", false, "rolled_back killed", asBefore, "ran", "boot"},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			s.record("guard", "60")
			action := map[string]string{"test": "test", "boot": "boot", "confirm": "none"}[row.phase]
			if row.old != "" {
				action = map[string]string{"ran": "test", "default": "boot"}[row.old]
			}
			hangs := `[ -e @root@/settling ] || case $1 in ` + action + `) touch @root@/stuck; sleep 60 ;; esac`
			if row.old == "" {
				s.behaviour("new", "", hangs)
			} else {
				s.behaviour("new", "", "[ $1 != "+row.fails+" ] || exit 3")
				s.behaviour(row.old, hangs, "")
			}
			cmd := s.command("run")
			s.must(cmd.Start())
			if row.word != "" {
				s.until("confirm")
				s.decide(row.word)
			}
			s.until(row.phase)
			if row.phase != "confirm" {
				for end := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
					if _, err := os.Stat(s.root + "/stuck"); err == nil {
						break
					} else if time.Now().After(end) {
						t.Fatalf("the switch has not started:\n%s", s.read("log"))
					}
				}
			}
			s.must(cmd.Process.Kill())
			_ = cmd.Wait() // it was killed
			s.write("settling", "")
			if row.reboot {
				s.record("oldboot", "another boot")
				s.must(os.Remove(s.root + "/run/tf-hosts-run.r/record"))
				s.must(exec.Command("ln", "-sfn", s.store("ran"), s.root+"/run/current-system").Run())
			}
			s.must(s.command("settle", "killed").Run())
			if diff := cmp.Diff([]string{row.verdict, row.has}, []string{s.get("verdict"), s.has()}); diff != "" {
				t.Errorf("verdict and host (-want +got):\n%s\n%s", diff, s.read("log"))
			}
		})
	}
}

// A rollback after a kill has not seen the checks of the new system pass. It still skips those of the old one.
func TestRollbackAfterAKillSkipsTheChecks(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.behaviour("ran", `[ "$NIXOS_NO_CHECK" = 1 ] || exit 1`, "")
	s.behaviour("new", "", `[ $1 != test ] || kill -KILL "$(cat @root@/run/tf-hosts-run.r/used)"`)
	_ = s.command("run").Run() // it was killed
	s.must(s.command("settle", "killed").Run())
	if got := s.get("verdict"); got != "rolled_back killed" || s.has() != asBefore {
		t.Errorf("verdict = %q, and the host has %q\n%s", got, s.has(), s.read("log"))
	}
}

// A power cut keeps only what was synced. The host must find each phase on its disk before the change of that phase.
func TestPhasesAreSyncedBeforeTheirChanges(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.record("guard", "60")
	s.must(os.Remove(s.store("ran") + "/sw/bin/sync"))
	s.write("nix/store/ran/sw/bin/sync", "#!/bin/sh\ncase $1 in */tf-hosts-run.r) cp \"$1\" @root@/disk ;; esac\n")
	s.behaviour("new", `[ $1 = check ] || echo "$1:" $(grep -s '^phase ' @root@/disk | tail -n 1) $(grep -cs '^oldgen ' @root@/disk) >>@root@/seen`, "")
	cmd := s.command("run")
	s.must(cmd.Start())
	s.until("confirm")
	s.decide("confirmed")
	s.must(cmd.Wait())
	if got, _ := os.ReadFile(s.root + "/seen"); string(got) != "test: phase test 1\nboot: phase boot 1\n" {
		t.Errorf("during the switches, the disk had:\n%s", got)
	}
}

func TestSystemThatNoRunCouldReplaceIsNotConfirmed(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.record("guard", "60")
	cmd := s.command("run")
	s.must(cmd.Start())
	s.until("confirm")
	s.decide("confirmed", "sh", "no-such-program")
	s.must(cmd.Wait())
	if got := s.get("verdict"); !strings.HasPrefix(got, "rolled_back") || !strings.Contains(got, "no-such-program") || s.has() != asBefore {
		t.Errorf("verdict = %q, and the host has %q", got, s.has())
	}
}

// After a failed trial boot, a unit starts "settle". The switch of the rollback starts that unit again.
func TestWakeLeavesARunningActivationAlone(t *testing.T) {
	t.Parallel()
	for state, starts := range map[string]bool{"active": false, "inactive": true} {
		s := newStand(t)
		s.write("nix/store/ran/sw/bin/systemctl", "#!/bin/sh\necho "+state+"\n")
		s.write("nix/store/ran/sw/bin/systemd-run", "#!/bin/sh\necho started\n")
		s.must(s.command("wake").Run())
		if got := strings.Contains(s.read("log"), "started"); got != starts {
			t.Errorf("with an %s activation, another one was started: %t", state, got)
		}
	}
}

// After a power cut, a file system may have kept the phase and lost what the host had before. An
// unknown profile must not be restored: that would remove the current one.
func TestRecordLostInAPowerCut(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.must(os.Remove(s.root + "/run/tf-hosts-run.r/record"))
	s.write("nix/var/tf-hosts-run.r", "\x00\x00\x00\nphase confirm\n")
	s.must(s.command("settle", "the power was cut").Run())
	want := []string{"rollback_failed the power was cut; there is no record of the old system", asBefore}
	if diff := cmp.Diff(want, []string{s.get("verdict"), s.has()}); diff != "" {
		t.Errorf("verdict and host (-want +got):\n%s\n%s", diff, s.read("log"))
	}
}

// The old system must not start units that only the new one has, and that a killed switch had not
// started yet.
func TestUnitsOfAKilledSwitchAreDropped(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.record("limit", "1")
	s.behaviour("new", "", `[ $1 != test ] || { printf 'old.service\nnew.service\nlogin@tty1.service\n' >@root@/run/nixos/start-list; sleep 60; }`)
	s.behaviour("ran", "[ $1 != test ] || mv @root@/run/nixos/start-list @root@/seen", "")
	s.write("nix/store/ran/etc/systemd/system/old.service", "")
	s.write("nix/store/ran/etc/systemd/system/login@.service", "")
	s.must(s.command("run").Run())
	got, err := os.ReadFile(s.root + "/seen")
	if err != nil || string(got) != "old.service\nlogin@tty1.service\n" {
		t.Errorf("the old system started %q, %v", got, err)
	}
}

// A confirmation arrives just before or just after the host has decided that the time is up. The answer to the deployer
// must match what the host does.
func TestRolledBackAlthoughConfirmed(t *testing.T) {
	t.Parallel()
	const (
		confirm = `[ -e @root@/answer ] || bash --posix @root@/decide r confirmed '' >@root@/answer`
		decide  = `command -p ln "$@"; code=$?`
	)
	for name, row := range map[string]struct{ race, answer, verdict, has string }{
		"before": {confirm + "; " + decide, "confirmed", "deployed", asWanted},
		"after":  {decide + "; " + confirm, "expired", "rolled_back no confirmation within 1 s", asBefore},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			// The host decides with a link.
			s.write("nix/store/ran/sw/bin/ln", "#!/bin/sh\ncase $* in *expired*) "+row.race+" ;; *) "+decide+" ;; esac\nexit $code\n")
			s.must(s.command("run").Run())
			printed, err := os.ReadFile(s.root + "/answer")
			s.must(err)
			answer, _, _ := strings.Cut(string(printed), "\n")
			if diff := cmp.Diff([]string{row.answer, row.verdict, row.has}, []string{answer, s.get("verdict"), s.has()}); diff != "" {
				t.Errorf("answer, verdict and host (-want +got):\n%s\n%s", diff, s.read("log"))
			}
		})
	}
}

// The last of two deploys that read a record removes it, also if both end at the same time.
func TestTwoReadersLeaveNoRecord(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.write("release", system.RecordFunctions+releaseBody)
	record := s.root + "/run/tf-hosts-run.r"
	for range 20 {
		s.must(os.MkdirAll(record, 0o755))
		uptime, err := os.ReadFile("/proc/uptime")
		s.must(err)
		now, _, _ := strings.Cut(string(uptime), ".")
		var both sync.WaitGroup
		for _, reader := range []string{"a", "b"} {
			s.write("run/tf-hosts-run.r/reader."+reader, now+"\n")
		}
		s.record("verdict", "deployed")
		s.write("run/tf-hosts-run.r/log", "done\n")
		for _, reader := range []string{"a", "b"} {
			both.Go(func() {
				_ = exec.Command("sh", s.root+"/release", "r", reader, "yes").Run() // nobody asks for its exit code
			})
		}
		both.Wait()
		if _, err := os.Stat(record); err == nil {
			t.Fatal("both left the record to the other")
		}
	}
	if _, err := os.Stat(s.root + "/var/log/tf-hosts/activation.log"); err != nil {
		t.Error(err)
	}
}

// "make lint" runs shellcheck on the artifact of this test.
func TestScriptsForShellcheck(t *testing.T) {
	if err := os.WriteFile(t.ArtifactDir()+"/activate.sh", activateScript(), 0o600); err != nil {
		t.Fatal(err)
	}
}
