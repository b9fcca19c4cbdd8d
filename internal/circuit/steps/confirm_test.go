package steps

import (
	"cmp"
	"errors"
	"maps"
	"os"
	"strings"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// standStep is a step whose change is a script for the stand. Its path is relative to the stand.
type standStep struct {
	kind    string
	args    Values
	script  string
	removal bool
}

func writes(path, text string) standStep {
	return standStep{kind: "file", args: Values{"path": path}, script: "echo " + text + " >" + path}
}

func runs(script string) standStep {
	return standStep{kind: "command", args: Values{"command": script}, script: script}
}

func handles(action, unit string) standStep {
	return standStep{kind: "service_action", args: Values{"name": unit, "action": action}, script: "systemctl " + action + " " + unit + ".service"}
}

func (one standStep) with(name, value string) standStep {
	one.args = maps.Clone(one.args)
	one.args[name] = value
	return one
}

// apply runs steps under the guard until one fails. Each step triggers the later ones.
func (s *guardStand) apply(steps ...standStep) error {
	s.t.Helper()
	facts, err := s.guard.begin(s.t.Context(), s.host)
	if err != nil {
		return err
	}
	// The files of these units count as those of a real host.
	facts["link"] = append(facts["link"], s.root+"/etc/ssh.service\t/etc/default/ssh", s.root+"/etc/nftables.service\t/etc/nftables.conf")
	for _, one := range steps {
		kind, err := Lookup(one.kind)
		if err != nil {
			s.t.Fatal(err)
		}
		if one.args.Has("path") {
			one = one.with("path", s.root+"/"+one.args.Text("path"))
		}
		step := kind.New(one.args)
		step.Revision, step.Triggers, step.ConfirmLater = "0123456789abcdef", "0123456789abcdef", true
		before := Reading{keyFiles: []keyFile{{path: s.root + "/home/keys"}}}
		if err := s.host.guarded(s.t.Context(), step, before, one.removal, func() error { s.shell(one.script); return nil }); err != nil {
			return err
		}
	}
	return nil
}

func (s *guardStand) mustApply(steps ...standStep) {
	s.t.Helper()
	if err := s.apply(steps...); err != nil {
		s.t.Fatal(err)
	}
}

// wantVerdict ends the apply. The status "" means that the changes stay.
func (s *guardStand) wantVerdict(want tfhosts.Status, others ...*Host) {
	s.t.Helper()
	lockout := s.guard.Confirm(s.t.Context(), true, others...)
	if got := cmp.Or(lockout, &LockoutError{}).Status; got != want {
		s.t.Fatalf("Confirm() = %v, want the status %q", lockout, want)
	}
}

func TestLockoutsRollBack(t *testing.T) {
	t.Parallel()
	badConfig, badOptions, badRules := writes("etc/sshd.conf", "bad"), writes("etc/ssh.service", "bad"), writes("etc/nftables.service", "bad")
	badKeys := standStep{kind: "authorized_key", args: Values{"user": "ci"}, script: "echo bad >home/keys"}
	removedKey := badKeys
	removedKey.removal = true
	for name, c := range map[string]struct {
		// prepare is a script that runs first. check must succeed after the rollback, and can clean up.
		prepare, check string
		// before is applied and confirmed in an earlier run.
		before, steps []standStep
		// atOnce is set if the last step fails, because no later plan would show that it was undone.
		atOnce bool
	}{
		"reload by a handler": {steps: []standStep{badConfig, handles("reload", "ssh")}},
		"reload by a command": {steps: []standStep{badConfig, runs("systemctl reload ssh.service")}},
		"reload by the step":  {steps: []standStep{badConfig.with("reload", "systemctl restart ssh.service")}},
		"typo without reload": {steps: []standStep{writes("etc/sshd.conf", "typo")}},
		"loaded a run later":  {before: []standStep{badConfig}, steps: []standStep{handles("reload", "ssh")}},
		"options a run later": {before: []standStep{badOptions, handles("reload", "ssh")}, steps: []standStep{runs("systemctl restart ssh.service")}},
		"nft a run later":     {before: []standStep{badRules}, steps: []standStep{handles("restart", "nftables")}},
		"linked drop-in":      {prepare: "mv etc/sshd.conf config; ln -s $HOME/config etc/sshd.conf", steps: []standStep{writes("config", "bad"), runs("sshd")}},
		"sshd disabled":       {steps: []standStep{{kind: "service", args: Values{"name": "ssh"}, script: "systemctl disable ssh.service"}}},
		"sshd stopped":        {steps: []standStep{handles("stop", "ssh")}, atOnce: true},
		"no systemd":          {prepare: "rm -r run/systemd bin/systemd-run", steps: []standStep{badConfig, runs("sshd")}},
		"mode of home":        {steps: []standStep{{kind: "directory", args: Values{"path": "home"}, script: "chmod 777 home"}}},
		"exclusive key":       {steps: []standStep{badKeys}},
		"own key removed":     {steps: []standStep{removedKey}, atOnce: true},
		"login without root":  {prepare: "touch unprivileged; rm bin/systemd-run", steps: []standStep{badKeys}},
		"linked keys":         {prepare: "ln -sf $HOME/config home/keys", steps: []standStep{writes("config", "bad")}},
		"file of our own":     {steps: []standStep{writes("etc/gate.service", "bad").with("confirm_after", "1h"), handles("restart", "gate")}},
		"shell or group for sudo": {
			steps: []standStep{{kind: "user", args: Values{"name": "ci"}, script: "usermod bad"}},
			check: "grep -e '-G wheel -s /bin/sh -- ci' loaded/user; rm loaded/user",
		},
		"new group stays": {
			steps: []standStep{writes("etc/group", "wheel:x:10:bad").with("confirm_after", "1h"), runs("echo app:x:11: >>etc/group")},
			check: "grep app etc/group; sed -i /app/d etc/group",
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newIdleStand(t, time.Hour)
			const everything = "grep '' config home/keys etc/*.* etc/group loaded/* units/*/*State"
			want := s.shell(c.prepare + "\n" + everything)
			if c.before != nil {
				s.mustApply(c.before...)
				s.wantVerdict("")
				s.newRun()
			}
			if err := s.apply(c.steps...); (err != nil) != c.atOnce || err != nil && !errors.Is(err, ErrLockedOut) {
				t.Errorf("the steps returned %v", err)
			}
			s.wantVerdict(tfhosts.RolledBack)
			if diff := gocmp.Diff(want, s.shell("{\n:\n"+c.check+"\n} >/dev/null\n"+everything)); diff != "" {
				t.Errorf("the host (-before +after):\n%s", diff)
			}
		})
	}
}

func TestHostRollsBackIfTheOldConnectionIsLostToo(t *testing.T) {
	s := newGuardStand(t, time.Hour)
	s.host.login = ""
	s.refuse = func() error {
		if s.read("config") == "old" {
			return nil
		}
		if s.logins.Load() == 3 {
			s.setClock(100 + 3601)
		}
		return remote.ErrAuth
	}
	s.wantVerdict(tfhosts.RolledBack)
}

func TestRefusedPasswordIsRepeatedOnce(t *testing.T) {
	s := newGuardStand(t, 300*time.Millisecond)
	s.refuse = func() error { return errors.Join(remote.ErrBecome, remote.ErrPassword) }
	s.wantVerdict(tfhosts.RollbackFailed)
	if got := s.logins.Load(); got != 2 {
		t.Errorf("%d logins, want one before the rollback and one after it", got)
	}
}

func TestRollbackKeepsThePasswordOfAPerson(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct{ step, person, want string }{
		"only the step":   {step: "STEP", want: "*"},
		"only the person": {person: "PERSON", want: "PERSON"},
		"both":            {step: "STEP", person: "PERSON", want: "PERSON"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newIdleStand(t, time.Hour)
			s.write("bin/chpasswd", "#!/bin/sh\nsed 's/$/:1::::::/' >$HOME/etc/shadow\n")
			script := "receipt() { :; }; entry() { cat etc/$1; }; state_dir=.local/state/tf-hosts name=ci hash=" + row.step + "\n"
			s.mustApply(standStep{kind: "user", args: Values{"name": "ci"}, script: script + loadScript("user/change.sh")})
			if row.person != "" {
				s.shell("echo ci:" + row.person + " | chpasswd")
			}
			s.mustApply(writes("home/keys", "bad"))
			s.wantVerdict(tfhosts.RolledBack)
			if got := s.read("etc/shadow"); got != "ci:"+row.want+":1::::::" {
				t.Errorf("shadow has %s, want the password %s", got, row.want)
			}
		})
	}
}

func TestHostThatAnswersLateKeepsItsChanges(t *testing.T) {
	s := newGuardStand(t, time.Hour)
	s.refuse = func() error {
		if s.logins.Load() < 3 {
			return remote.ErrUnreachable
		}
		return nil
	}
	s.wantVerdict("")
}

func TestTrialMustNotLockOutAnotherUser(t *testing.T) {
	s := newGuardStand(t, time.Hour)
	s.wantVerdict(tfhosts.RolledBack, s.newHost("ada", func() error {
		if s.read("config") == "new" {
			return remote.ErrAuth
		}
		return nil
	}))
}

func TestLockoutWithoutATrialIsReported(t *testing.T) {
	s := newIdleStand(t, time.Hour)
	s.mustApply(runs("echo bad >home/keys"))
	s.wantVerdict(tfhosts.AuthFailed)
}

func TestRollbackThatDoesNotBringTheLoginBackHasFailed(t *testing.T) {
	s := newGuardStand(t, 300*time.Millisecond)
	s.write("home/keys", "bad")
	s.wantVerdict(tfhosts.RollbackFailed)
}

func TestFailedRollbackKeepsTheCopies(t *testing.T) {
	s := newIdleStand(t, time.Hour)
	// The reload fails with the old file, too.
	if err := s.apply(writes("config", "new").with("reload", "false")); !errors.Is(err, ErrLockedOut) {
		t.Errorf("the step returned %v", err)
	}
	if err := s.apply(runs("touch later")); !errors.Is(err, ErrLockedOut) {
		t.Errorf("a later step returned %v", err)
	}
	s.wantVerdict(tfhosts.RollbackFailed)
	s.until("the copy", func() bool { return s.read(standGuard+"*.saved/*/1") == "old" })
	s.shell("grep old config; test ! -e later")
}

func TestNothingChangesWithoutACopy(t *testing.T) {
	s := newIdleStand(t, time.Hour)
	s.write("bin/cp", "#!/bin/sh\nexit 1\n")
	if err := s.apply(writes("home/keys", "new")); err == nil || s.read("home/keys") != "old" {
		t.Errorf("the step returned %v, and the file is %q", err, s.read("home/keys"))
	}
}

// If the next run left the trial alone, it would succeed, and the host would roll back afterwards.
func TestNextRunEndsTheTrialOfAKilledOne(t *testing.T) {
	s := newGuardStand(t, time.Hour)
	s.newRun()
	if _, err := s.host.Read(t.Context(), newStep(t, "directory", Values{"path": s.root})); err != nil {
		t.Fatal(err)
	}
	s.wantVerdict("")
	if s.read(standGuard+"*.armed") != "" || s.read("config") != "new" {
		t.Error("the trial has not ended with the new file")
	}
}

func TestNextRunContinuesTheTrialOfAKilledOne(t *testing.T) {
	s := newGuardStand(t, time.Hour)
	s.newRun()
	s.mustApply(runs("echo bad >home/keys"))
	s.refuse = func() error {
		if s.read("config") == "new" {
			return remote.ErrAuth
		}
		return nil
	}
	s.wantVerdict(tfhosts.RolledBack)
}

func TestRollbackOfAKilledRunIsReportedOnce(t *testing.T) {
	s := newGuardStand(t, time.Hour)
	s.setClock(100 + 3601)
	s.wantRollback()
	for range 2 {
		s.newRun()
		if _, err := s.host.Read(t.Context(), newStep(t, "directory", Values{"path": s.root})); err != nil {
			t.Fatal(err)
		}
		s.wantVerdict("")
		if n := s.warnings.Load(); n != 1 {
			t.Fatalf("%d warnings, want one", n)
		}
	}
}

func TestFileThatWasLoadedIsNotPartOfTheNextTrial(t *testing.T) {
	s := newIdleStand(t, time.Hour)
	s.mustApply(writes("etc/sshd.conf", "new"), handles("reload", "ssh"))
	s.wantVerdict("")
	s.mustApply(writes("home/keys", "bad"))
	s.wantVerdict(tfhosts.RolledBack)
	if got := s.read("etc/sshd.conf"); got != "new" {
		t.Errorf("the confirmed file is %q", got)
	}
}

// OpenTofu removes the old key before it adds the new one.
func TestSuccessorIsAppliedBeforeARemovalIsUndone(t *testing.T) {
	s := newIdleStand(t, time.Hour)
	s.host.login = strings.TrimSpace(s.shell("id -un")) // the file of keys gets this owner
	s.write("home/keys", adaKey+"\n")
	s.refuse = func() error {
		if !strings.Contains(s.read("home/keys"), "ssh-") {
			return remote.ErrAuth
		}
		return nil
	}
	step := newStep(t, "authorized_key", Values{"user": s.host.login, "key": adaKey})
	step.ConfirmLater, step.Successors = true, []Values{{"user": s.host.login, "key": graceKey}}
	before := Reading{keyFiles: []keyFile{{path: s.root + "/home/keys"}}}
	if err := s.host.guarded(t.Context(), step, before, true, func() error { return os.Truncate(s.root+"/home/keys", 0) }); err != nil {
		t.Fatal(err)
	}
	s.wantVerdict("")
}

func TestChangeWithoutTheGuardIsWarnedAbout(t *testing.T) {
	s := newIdleStand(t, time.Hour)
	s.host.cfg.Guard, s.host.cfg.Unguarded = nil, "it is off"
	for _, path := range []string{"/etc/motd", "/etc/sudoers"} {
		if err := s.host.guarded(t.Context(), newStep(t, "file", Values{"path": path, "content": ""}), Reading{}, false, func() error { return nil }); err != nil {
			t.Fatal(err)
		}
	}
	if n := s.warnings.Load(); n != 1 {
		t.Errorf("%d warnings, want one", n)
	}
}
