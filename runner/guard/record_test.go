package guard

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/runner/system"
)

// link creates or replaces a link in the stand.
func (s *stand) link(path, target string) {
	s.t.Helper()
	s.must(exec.Command("ln", "-sfn", target, s.root+"/"+path).Run())
}

// rebuild does what nixos-rebuild does with an action and a system.
func (s *stand) rebuild(action, name string) {
	s.t.Helper()
	s.must(os.CopyFS(s.store("hand"), os.DirFS(s.store("ran"))))
	if action != "test" {
		s.link("nix/var/nix/profiles/system-8-link", s.store(name))
		s.link("nix/var/nix/profiles/system", "system-8-link")
	}
	s.must(exec.Command(s.store(name)+"/bin/switch-to-configuration", action).Run())
}

func (s *stand) hasOpenRecord() bool {
	s.write("look", system.RecordFunctions+"systemctl() { echo inactive; }; has_open_record")
	return sh(s.root+"/look").Run() == nil
}

func TestOldRecordUndoesNothingLater(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		phase, booted  string // the record, and the system into which the host has restarted since
		action, system string // of nixos-rebuild
		result, has    string
	}{
		"a switch":                       {"test", "default", "switch", "hand", "superseded", "hand system-8-link hand"},
		"a test":                         {"test", "default", "test", "hand", "superseded", "hand system-5-link default"},
		"a system for the next boot":     {"test", "default", "boot", "hand", "superseded", "default system-8-link hand"},
		"a switch to the old system":     {"test", "default", "switch", "ran", "superseded", "ran system-8-link ran"},
		"a test of the new system":       {"test", "default", "test", "new", "superseded", "new system-5-link default"},
		"a switch without a reboot":      {"test", "", "switch", "hand", "superseded", "hand system-8-link hand"},
		"a switch to the new system":     {"test", "", "switch", "new", "superseded", "new system-8-link new"},
		"after the confirmation":         {"set", "", "boot", "hand", "superseded", "new system-8-link hand"},
		"in the middle of a rollback":    {"back-boot", "default", "switch", "hand", "superseded", "hand system-8-link hand"},
		"after a trial boot":             {"trial", "default", "switch", "hand", "superseded", "hand system-8-link hand"},
		"the system on trial still runs": {"test", "", "boot", "hand", "rolled_back", "ran system-8-link hand"},
		"only a reboot":                  {"test", "default", "test", "default", "rolled_back", asBefore},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			s.inEtc(makeAccounts)
			s.tryAccounts(removesAnn)
			s.record("phase", row.phase)
			s.record("keys", "true")
			s.must(os.Mkdir(s.root+"/nix/var/tf-hosts-keys.r", 0o700))
			s.write("nix/var/tf-hosts-keys.r/keys.sh", `echo "keys $2"`)
			if row.phase == "trial" {
				s.record("fallback", s.store("default"))
				s.record("home", s.store("ran"))
			}
			if row.booted != "" {
				s.record("oldboot", "earlier")
				s.link("run/booted-system", s.store(row.booted))
				s.link("run/current-system", s.store(row.booted))
			}
			s.rebuild(row.action, row.system)
			wasOpen := s.hasOpenRecord()
			s.must(s.command("settle").Run())
			if got := s.outcome().Result; got != row.result || s.has() != row.has {
				t.Errorf("%s with %q, want %s with %q\n%s", got, s.has(), row.result, row.has, s.read("log"))
			}
			hasOldKeys := strings.Contains(s.read("log"), "keys back")
			hasOldUser := strings.Contains(s.inEtc("cat shadow"), "ann")
			if want := row.result == "rolled_back"; hasOldKeys != want || hasOldUser != want {
				t.Errorf("old keys: %t, old user: %t, want %t", hasOldKeys, hasOldUser, want)
			}
			if !wasOpen || s.hasOpenRecord() {
				t.Errorf("the record was open: %t, and is open: %t", wasOpen, s.hasOpenRecord())
			}
		})
	}
}

func TestBootKeepsTheAccountsOfALaterSystem(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.inEtc(makeAccounts)
	s.tryAccounts(removesAnn)
	s.rebuild("switch", "hand")
	s.bootAccounts("hand")
	s.must(s.command("settle").Run())
	s.wantPasswords("root:R:200::")
}

func TestReasonCannotAddALineToTheRecord(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.must(s.command("settle", "killed\nold /tmp/guest").Run())
	onDisk, err := os.ReadFile(s.root + "/nix/var/tf-hosts-run.r")
	s.must(err)
	if both := s.read("record") + string(onDisk); strings.Contains(both, "\nold ") || s.get("verdict") == "" {
		t.Errorf("the record and its copy:\n%s", both)
	}
}
