package guard

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// inEtc runs a script in the /etc of the stand, and returns its output.
func (s *stand) inEtc(script string) string {
	s.t.Helper()
	out, err := sh("-ec", `mkdir -p "$0"; cd "$0"; `+script, s.root+"/etc").CombinedOutput()
	if err != nil {
		s.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

const (
	makeAccounts = `printf '%s\n' root:x:0:0 ann:x:1000:100 >passwd
		printf '%s\n' wheel:x:1:root,ann ann:x:1000: >group
		printf '%s\n' root:R:200:: ann:A:200:: >shadow
		chmod 640 shadow`
	showAccounts = "cat passwd group; stat -c '%n %F' passwd* group* shadow*; stat -L -c %a shadow"
	oldPasswords = "root:R:200:: ann:A:200::"
	removesAnn   = "sed -i '/^ann/d; s/,ann//' passwd group shadow"
)

// passwords returns a script that writes the shadow file.
func passwords(lines string) string { return "set -f; printf '%s\\n' " + lines + " >shadow" }

// tryAccounts runs a trial whose switch runs a script in /etc, and kills it while it waits for the confirmation.
func (s *stand) tryAccounts(script string) {
	s.t.Helper()
	s.record("guard", "60")
	s.behaviour("new", "", "cd @root@/etc; [ $1 != test ] || { "+script+"; }")
	cmd := s.command("run")
	s.must(cmd.Start())
	s.until("confirm")
	s.must(cmd.Process.Kill())
	_ = cmd.Wait() // it was killed
}

// bootAccounts restarts the stand into a system, and runs the unit that restores the accounts.
func (s *stand) bootAccounts(name string) {
	s.t.Helper()
	s.record("oldboot", "earlier")
	s.inEtc(`echo earlier >boot; [ ! -e ../nix/var/tf-hosts-accounts.r/tried/boot ] || cp boot ../nix/var/tf-hosts-accounts.r/tried
		ln -sfn ` + s.store(name) + ` ../run/current-system
		$(sed -n 's/^ExecStart=//p' systemd/system.control/sysinit.target.wants/*)`)
}

// wantPasswords also requires that no copy and no unit is left.
func (s *stand) wantPasswords(want string) {
	s.t.Helper()
	if got := s.inEtc("paste -sd' ' shadow"); got != want {
		s.t.Errorf("shadow has %s, want %s\n%s", got, want, s.read("log"))
	}
	if left := s.inEtc("find .. -name 'tf-hosts-accounts*' -o -name '*.tf-hosts'"); left != "" {
		s.t.Errorf("left behind: %s", left)
	}
}

func TestRollbackRestoresAccounts(t *testing.T) {
	t.Parallel()
	locksAll := passwords("root:!:200:: ann:!*:200::")
	for name, row := range map[string]struct {
		// These scripts run before the trial, in its switch, after its switch, and in the switch of the rollback.
		prepare, trial, later, back string
		powerCut                    bool
		want                        string // the default is oldPasswords
	}{
		"removed passwords":     {trial: locksAll},
		"declared and expired":  {trial: passwords("root:D:200:: ann:A:200:5:")},
		"a removed user":        {trial: removesAnn},
		"a link":                {prepare: "mv shadow ../shadow; ln -s ../shadow .", trial: locksAll},
		"the file has moved":    {trial: "ln -sf ../moved shadow; " + locksAll, back: "rm shadow; " + locksAll},
		"set during the switch": {trial: passwords("root:!:200:: ann:P:201::"), want: "root:R:200:: ann:P:201::"},
		"set on the same day":   {trial: locksAll, later: passwords("root:!:200:: ann:P:200::"), want: "root:R:200:: ann:P:200::"},
		"locked by a person":    {trial: ":", later: passwords("root:R:200:: ann:!:200:: bob:B:201::"), want: "root:R:200:: ann:!:200:: bob:B:201::"},

		"set before a power cut":    {powerCut: true, trial: locksAll, later: passwords("root:!:200:: ann:P:200::"), want: "root:R:200:: ann:P:200::"},
		"the boot recreates a user": {powerCut: true, trial: removesAnn, later: "echo ann:INITIAL:1:: >>shadow"},
		"an older system boots":     {powerCut: true, trial: ":", later: locksAll + "; " + removesAnn},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			before := s.inEtc(makeAccounts + "\n" + row.prepare + "\n" + showAccounts)
			s.behaviour("ran", "", "cd @root@/etc; "+row.back)
			s.tryAccounts(row.trial)
			if mode := s.inEtc("stat -c %a ../nix/var/tf-hosts-accounts.r"); mode != "700" {
				t.Errorf("the copies are in a directory with the mode %s", mode)
			}
			s.inEtc(row.later)
			if row.powerCut {
				s.bootAccounts("ran")
			} else {
				s.must(s.command("settle").Run())
			}
			s.wantPasswords(cmp.Or(row.want, oldPasswords))
			if after := s.inEtc(showAccounts); after != before {
				t.Errorf("before:\n%s\nafter:\n%s", before, after)
			}
		})
	}
}

func TestPasswordsReturnAfterATrialBoot(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.inEtc(makeAccounts)
	s.canBoot()
	s.write("nix/store/ran/sw/bin/sleep", "#!/bin/sh\nkill -KILL $PPID\n")
	_ = s.command("run").Run() // it was killed while it waited for the reboot
	s.write("cmdline", "tf-hosts.trial=r\n")
	s.inEtc(passwords("root:D:200:: ann:!:200::"))
	s.bootAccounts("new")
	s.inEtc("sed -i 's/ann:!/ann:P/' shadow; rm ../cmdline")
	s.bootAccounts("ran")
	s.wantPasswords("root:R:200:: ann:P:200::")
}

func TestSystemThatStaysKeepsItsAccounts(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.inEtc(makeAccounts)
	s.tryAccounts(removesAnn)
	s.inEtc("ln -sfn " + s.store("new") + " ../nix/var/nix/profiles/system")
	s.bootAccounts("new")
	s.wantPasswords("root:R:200::")
}

func TestRollbackWithoutThePasswordsHasFailed(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.inEtc(makeAccounts)
	s.tryAccounts(removesAnn)
	s.must(os.Symlink("/bin/false", filepath.Join(s.store("new"), "sw/bin/awk")))
	s.must(s.command("settle").Run())
	if got := s.outcome().Result; got != "rollback_failed" {
		t.Errorf("result = %s, want rollback_failed", got)
	}
	_, dir, _ := strings.Cut(s.outcome().Reason, s.root)
	if got := s.inEtc("cd .." + dir + "; stat -c %a . | cat - shadow | paste -sd' '"); got != "700 "+oldPasswords {
		t.Errorf("the directory that the result names has %s", got)
	}
	s.wantPasswords("root:R:200::")
}
