package guard

import (
	"encoding/base64"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
)

// inTrial makes the stand a host that has booted the new system on trial. Its systemctl reboots nothing.
func (s *stand) inTrial() {
	s.t.Helper()
	s.write("cmdline", "quiet tf-hosts.trial=r\n")
	s.write("nix/store/new/kernel", "kernel")
	s.must(os.Remove(s.root + "/run/current-system"))
	s.must(os.Symlink(s.store("new"), s.root+"/run/current-system"))
	s.must(os.Mkdir(s.root+"/run/log", 0o755))
	s.write("nix/store/new/sw/bin/systemctl", "#!/bin/sh\ncase $* in is-system-running*) echo running ;; *reboot) touch @root@/rebooted; exit 1 ;; esac\n")
	s.write("nix/store/new/sw/bin/systemd-cat", "#!/bin/sh\ncat >@root@/journal\n")
	for key, value := range map[string]string{
		"phase": "trial", "code": "0", "guard": "60", "old": s.store("ran"), "olddefault": s.store("default"), "oldgen": "system-5-link",
		"oldboot": "an earlier boot", "fallback": s.store("default"),
	} {
		s.record(key, value)
	}
}

func TestActivationOfATrialBoot(t *testing.T) {
	const failedAtBoot, counts = "Activation script snippet 'age' failed (1)\n", "[ $1 != test ] || echo >>@root@/activations; "
	for name, row := range map[string]struct {
		bootLog, again string // again is what a second activation does
		activations    int
		leaves         bool
	}{
		"it has succeeded":           {bootLog: "setting up /etc...\n", again: counts},
		"it succeeds after the boot": {bootLog: failedAtBoot, again: counts, activations: 1},
		"it fails again":             {bootLog: failedAtBoot, again: counts + scriptFails + "exit 4", activations: 1, leaves: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			s.inTrial()
			s.write("run/log/stage-2-init.log", row.bootLog)
			s.write("activations", "")
			s.behaviour("new", "", row.again)
			cmd := s.command("resume")
			s.must(cmd.Start())
			if !row.leaves {
				s.until("confirm")
				s.decide("confirmed")
			}
			s.must(cmd.Wait())
			if got, _ := os.ReadFile(s.root + "/activations"); len(got) != row.activations {
				t.Errorf("%d activations after the boot, want %d", len(got), row.activations)
			}
			_, err := os.Stat(s.root + "/rebooted")
			if rebooted := err == nil; rebooted != row.leaves || (s.get("verdict") == "deployed") == row.leaves {
				t.Errorf("rebooted: %t, verdict %q\n%s", rebooted, s.get("verdict"), s.read("log"))
			}
			if journal, _ := os.ReadFile(s.root + "/journal"); row.leaves != strings.Contains(string(journal), "'age'") {
				t.Errorf("the journal of the trial has %q", journal)
			}
		})
	}
}

// The second activation resets the failed units, and does not start them while another unit holds up their target.
func TestUnitsOfASlowBootAreStartedAgain(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	s.inTrial()
	s.write("run/log/stage-2-init.log", "Activation script snippet 'age' failed (1)\n")
	s.write("failed", "Id=app.service\nSubState=failed\n")
	s.behaviour("new", "", "rm -f @root@/failed")
	s.write("nix/store/new/sw/bin/systemctl", `#!/bin/sh
case $1 in
is-system-running) if [ -e @root@/failed ]; then echo starting; else echo running; fi ;;
list-units) [ ! -e @root@/failed ] || echo app.service loaded failed ;;
show) echo WantedBy=multi-user.target ;;
restart) echo "$3" >@root@/restarted ;;
esac
exit 0
`)
	cmd := s.command("resume")
	s.must(cmd.Start())
	s.until("confirm")
	s.decide("confirmed")
	s.must(cmd.Wait())
	if got, _ := os.ReadFile(s.root + "/restarted"); string(got) != "app.service\n" {
		t.Errorf("restarted %q, want app.service\n%s", got, s.read("log"))
	}
}

// Until the deployer has logged in, only the kernel's command line can end a trial.
func TestTrialRebootsUnlessItIsResumed(t *testing.T) {
	t.Parallel()
	out, err := exec.Command("sh", "-c", bootFunctions+"record=r trial=300; trial_parameters").Output()
	if err != nil {
		t.Fatal(err)
	}
	parameters, units := strings.Fields(string(out)), map[string][]string{}
	for _, parameter := range parameters {
		if unit, ok := strings.CutPrefix(parameter, "systemd.set_credential_binary=systemd.extra-unit."); ok {
			name, encoded, _ := strings.Cut(unit, ":")
			text, err := base64.StdEncoding.DecodeString(encoded)
			if err != nil {
				t.Fatal(err)
			}
			units[name] = strings.Fields(string(text))
		}
	}
	const disarmed = "ConditionPathExists=!/run/tf-hosts/booted"
	for _, row := range []struct {
		has  []string
		want string
	}{
		{parameters, "tf-hosts.trial=r panic=3 boot.panic_on_fail systemd.crash_action=reboot"},
		{parameters, "systemd.wants=tf-hosts-trial.timer rd.systemd.wants=tf-hosts-trial.timer systemd.mask=systemd-bless-boot.service"},
		{units["tf-hosts-trial.timer"], "OnBootSec=300 DefaultDependencies=no IgnoreOnIsolate=yes " + disarmed},
		{units["tf-hosts-trial.service"], "SuccessAction=reboot-force DefaultDependencies=no " + disarmed},
	} {
		for want := range strings.FieldsSeq(row.want) {
			if !slices.Contains(row.has, want) {
				t.Errorf("%q lacks %s", row.has, want)
			}
		}
	}
}

func TestMaySudoAgain(t *testing.T) {
	for _, row := range []struct {
		refusal     error
		before, now host.Answer
		want        bool
	}{
		{remote.ErrBecome, "running\n", "running\n", true},
		{remote.ErrPassword, "", "running\n", false},
		{remote.ErrPassword, "trial\n", "trial\n", false},
		{remote.ErrPassword, "trial\n", "running\n", true},
		{remote.ErrPassword, "", progressEnded, true},
	} {
		if got := maySudoAgain(row.refusal, row.before, row.now); got != row.want {
			t.Errorf("maySudoAgain(%v, %q, %q) = %t", row.refusal, row.before, row.now, got)
		}
	}
}

func TestLocalNodeNeedsAConfirmationOnlyForItsChecks(t *testing.T) {
	pool := remote.NewPool(remote.Config{})
	defer pool.Close()
	h := host.New(host.Config{Dial: pool.Dial})
	if err := h.ConnectTo(t.Context(), remote.Target{Local: true, Become: remote.Become{Argv: []string{"env"}}}); err != nil {
		t.Fatal(err)
	}
	for when, want := range map[string]bool{tfhosts.HealthBefore: false, tfhosts.HealthAfter: true} {
		h.Settings.Health = []tfhosts.HealthCheck{{When: when}}
		if got := needsConfirmation(h, Activation{}); got != want {
			t.Errorf("with a check %s the switch: %t, want %t", when, got, want)
		}
	}
}
