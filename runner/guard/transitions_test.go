package guard

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// path returns the phases of the record from start to end, without repetitions.
func (s *stand) path() string {
	phases := []string{"start"}
	for line := range strings.Lines(s.read("record")) {
		if phase, ok := strings.CutPrefix(strings.TrimSpace(line), "phase "); ok {
			phases = append(phases, phase)
		}
	}
	if s.get("verdict") != "" {
		phases = append(phases, "end")
	}
	return strings.Join(slices.Compact(phases), " ")
}

// outcome returns what the deployer reads from the record.
func (s *stand) outcome() Outcome {
	s.t.Helper()
	s.write("wait", system.RecordFunctions+"boot_id() { echo boot; }\n"+waitBody)
	answer, err := sh(s.root+"/wait", "r", "0", "0", "", "test").Output()
	s.must(err)
	o, err := Outcome{}.with(host.Answer(answer))
	if err != nil {
		s.t.Fatalf("the answer is incomplete:\n%s", answer)
	}
	return o
}

// canBoot gives the stand what a trial boot needs. It has booted the system that runs.
func (s *stand) canBoot() {
	s.must(os.Symlink(s.store("ran"), s.root+"/run/booted-system"))
	s.write("nix/store/ran/kernel", "old")
	s.write("nix/store/new/kernel", "new")
	s.write("nix/store/ran/sw/bin/bootctl", "#!/bin/sh\n")
	s.record("trial", "300")
}

// inFallback makes the stand a host that has restarted into the system that ran. Its record has reached these phases.
func (s *stand) inFallback(oldDefault string, phases ...string) {
	s.must(os.Symlink(s.store("ran"), s.root+"/nix/var/nix/profiles/system-4-link"))
	s.link("nix/var/nix/profiles/system", "system-4-link")
	for _, key := range []string{"old", "fallback", "home"} {
		s.record(key, s.store("ran"))
	}
	s.record("olddefault", s.store(oldDefault))
	s.record("oldgen", "system-4-link")
	s.record("oldboot", "an earlier boot")
	for _, phase := range phases {
		s.record("phase", phase)
	}
}

func (s *stand) keyFails() {
	s.record("keys", "true")
	s.must(os.Mkdir(s.root+"/run/tf-hosts-run.r/keys", 0o700))
	s.write("run/tf-hosts-run.r/keys/keys.sh", `case $2 in before | pending) exit 1 ;; esac`)
}

// activatedMeanwhile gives the stand the new system, and a lock that is taken at the first try.
func (s *stand) activatedMeanwhile() {
	for _, link := range []string{"/run/current-system", "/nix/var/nix/profiles/system-5-link"} {
		s.must(os.Remove(s.root + link))
		s.must(os.Symlink(s.store("new"), s.root+link))
	}
	s.holdLock("system")
	s.write("nix/store/new/sw/bin/sleep", "#!/bin/sh\nrm -f @root@/run/tf-hosts.lock.*\n")
}

// holdLock lets a process of another run hold the lock of the host in a queue, until the test ends.
func (s *stand) holdLock(queue string) {
	s.write("hold", remote.LockFunctions+`lock_dir=/run/; try_lock other "$1" && echo && read -r _`)
	cmd := sh(s.root+"/hold", queue)
	in, err := cmd.StdinPipe()
	s.must(err)
	out, err := cmd.StdoutPipe()
	s.must(err)
	s.must(cmd.Start())
	s.t.Cleanup(func() { _, _ = in.Close(), cmd.Wait() })
	_, err = out.Read(make([]byte, 1))
	s.must(err)
}

// story is a way through the table at the top of activate.sh.
type story struct {
	path    string
	record  string // words of the form KEY=VALUE
	before  string // the behaviour of the new system
	prepare func(*stand)
	verbs   string // the default is "run"
	word    string // the decision of the deployer
	result  string
	kind    Kind
}

func stories() map[string]story {
	const needsBoot, refuses = "case $1 in test | switch) exit 100 ;; esac", "[ $1 != check ] || exit 1"
	const killedOnce = `[ $1 != boot ] || ! mkdir @root@/killed || kill -KILL "$(cat @root@/run/tf-hosts-run.r/used)"`
	setFails := func(s *stand) { s.write("set-fails", "") }
	booted := func(s *stand) {
		s.record("phase", "arm")
		s.inTrial()
	}
	return map[string]story{
		"confirmed":            {path: "test confirm set boot committed", word: "confirmed", result: "deployed"},
		"a confirmed test":     {path: "test confirm committed", record: "action=test", word: "confirmed", result: "deployed"},
		"an unguarded test":    {path: "test committed", record: "action=test guard=0", result: "deployed"},
		"nobody confirms":      {path: "test confirm back", result: "rolled_back", kind: Unconfirmed},
		"rejected":             {path: "test confirm back", word: "expired", prepare: func(s *stand) { s.write("run/tf-hosts-run.r/why", "no") }, result: "rolled_back", kind: Rejected},
		"the script fails":     {path: "test back", before: scriptFails + "[ $1 != test ] || exit 2", result: "rolled_back", kind: ScriptFailed},
		"the switch hangs":     {path: "test back", record: "limit=3", before: "[ $1 != test ] || exec sleep 60", result: "rolled_back", kind: TimedOut},
		"the switch is empty":  {path: "test back", before: "exit 0", result: "rolled_back", kind: Hollow},
		"a new init":           {path: "test", before: needsBoot, result: "init_changed"},
		"a new init may boot":  {path: "test set boot committed", record: "inhibitor=boot", before: needsBoot, result: "reboot_pending"},
		"no profile":           {path: "test confirm set back", word: "confirmed", prepare: setFails, result: "rolled_back"},
		"no boot default":      {path: "test confirm set boot back-boot", word: "confirmed", before: "[ $1 != boot ] || exit 1", result: "rolled_back"},
		"killed in the commit": {path: "test confirm set boot set boot committed", word: "confirmed", before: killedOnce, verbs: "run settle", result: "deployed"},

		"no lock":                   {record: "run=no/such/directory", result: "not_started", kind: Unwritable},
		"a step runs":               {record: "wait=0", prepare: func(s *stand) { s.holdLock("package") }, result: "locked"},
		"a step of this run runs":   {path: "test committed", record: "action=test guard=0 run=other", prepare: func(s *stand) { s.holdLock("package") }, result: "deployed"},
		"a rollback, a step runs":   {path: "test committed", record: "action=test guard=0 rollback=true", prepare: func(s *stand) { s.holdLock("package") }, result: "deployed"},
		"this run activates":        {record: "wait=0 run=other", prepare: func(s *stand) { s.holdLock("system") }, result: "locked"},
		"killed, and a step runs":   {path: "arm trial back", prepare: func(s *stand) { s.inFallback("ran", "arm", "trial"); s.holdLock("package") }, verbs: "settle", result: "rolled_back"},
		"another run was quicker":   {prepare: (*stand).activatedMeanwhile, result: "deployed", kind: Meanwhile},
		"only a boot":               {path: "set boot committed", record: "inhibitor=boot", before: refuses, result: "reboot_pending"},
		"only a boot, without keys": {path: "back", record: "inhibitor=boot", before: refuses, prepare: (*stand).keyFails, result: "rolled_back", kind: KeyFailed},

		"plain":                  {path: "profile switch", record: "guard=0", result: "deployed"},
		"plain, without profile": {path: "profile back", record: "guard=0", prepare: setFails, result: "rolled_back"},
		"plain, a new init":      {path: "profile switch set boot committed", record: "guard=0 inhibitor=boot", before: needsBoot, result: "reboot_pending"},
		"plain, and it fails":    {path: "profile switch back-boot", record: "guard=0", before: "[ $1 != switch ] || exit 1", result: "rolled_back"},

		"nobody reboots": {path: "arm trial", prepare: (*stand).canBoot, result: "not_started"},
		"no entries": {path: "arm", result: "not_started", prepare: func(s *stand) {
			s.canBoot()
			s.must(os.Remove(s.store("new") + "/kernel"))
		}},
		"a restart before the trial": {path: "arm back", prepare: func(s *stand) { s.inFallback("ran", "arm") }, verbs: "settle", result: "rolled_back", kind: Restarted},
		"no boot":                    {path: "arm trial back", prepare: func(s *stand) { s.inFallback("ran", "arm", "trial") }, verbs: "settle", result: "rolled_back"},
		"home is not the default": {
			path: "arm trial back back-boot", prepare: func(s *stand) { s.inFallback("default", "arm", "trial", "back") },
			verbs: "settle", result: "rolled_back", kind: Restarted,
		},
		"a good boot": {path: "arm trial booted confirm set boot committed", prepare: booted, verbs: "resume", word: "confirmed", result: "deployed"},
		"a boot without keys": { // the stand cannot reboot
			path: "arm trial booted back", prepare: func(s *stand) { booted(s); s.keyFails() }, verbs: "resume", result: "rollback_failed", kind: KeyFailed,
		},
	}
}

func (y story) wholePath() []string { return strings.Fields("start " + y.path + " end") }

func TestTransitions(t *testing.T) {
	t.Parallel()
	var listed, tested []string
	for _, row := range regexp.MustCompile(`(?m)^#   ([a-z-]+) +([a-z-]+)  +\w`).FindAllStringSubmatch(strings.Split(activateBody, "# usage:")[0], -1) {
		listed = append(listed, row[1]+" → "+row[2])
	}
	for name, y := range stories() {
		path := y.wholePath()
		for i := range path[1:] {
			tested = append(tested, path[i]+" → "+path[i+1])
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			y.tell(s)
			o := s.outcome()
			if diff := cmp.Diff([]string{strings.Join(path, " "), y.result, string(y.kind)}, []string{s.path(), o.Result, string(o.Kind)}); diff != "" {
				t.Errorf("phases, result and kind (-want +got):\n%s\n%s\n%s", diff, o.Reason, s.read("log"))
			}
			if strings.Contains(o.Reason+s.read("log"), "["+string(y.kind)+"]") {
				t.Errorf("people see the kind: %s\n%s", o.Reason, s.read("log"))
			}
		})
	}
	slices.Sort(listed)
	slices.Sort(tested)
	if diff := cmp.Diff(listed, slices.Compact(tested)); diff != "" {
		t.Errorf("transitions (-in the table +with a test):\n%s", diff)
	}
}

func (y story) tell(s *stand) {
	s.behaviour("new", y.before, "")
	for word := range strings.FieldsSeq(y.record) {
		key, value, _ := strings.Cut(word, "=")
		s.record(key, value)
	}
	if y.prepare != nil {
		y.prepare(s)
	}
	if y.word != "" {
		s.record("guard", "60")
	}
	first, later, _ := strings.Cut(y.verbs, " ")
	if first == "" {
		first = "run"
	}
	cmd := s.command(first)
	s.must(cmd.Start())
	if y.word != "" {
		s.until("confirm")
		s.decide(y.word)
	}
	if err := cmd.Wait(); later == "" {
		s.must(err)
	} else { // it was killed
		s.must(s.command(later).Run())
	}
}

// The clock of the stand advances by 10 seconds whenever the activation waits, and the deployer renews the deadline in some of them.
func TestDeadlineFollowsTheRenewals(t *testing.T) {
	t.Parallel()
	for renewals, want := range map[string]string{"": "30", "10": "40", "20 40 60": "90", "20 60": "50"} {
		t.Run(renewals, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			s.record("guard", "30")
			s.write("uptime", "0.00 0\n")
			withClock := strings.NewReplacer("/proc/uptime", "/run/../uptime").Replace
			s.write("script", withClock(string(activateScript())))
			s.write("renew", withClock(system.RecordFunctions+renewBody+"renew r 0"))
			s.write("nix/store/ran/sw/bin/head", `#!/bin/sh
[ "$*" = '-n 1' ] || exec /usr/bin/head "$@"
read -r now _ <@root@/uptime
now=$((${now%.*} + 10))
echo "$now.00 0" >@root@/uptime
case ' `+renewals+` ' in *" $now "*) sh @root@/renew r ;; esac
`)
			s.must(s.command("run").Run())
			if got := strings.TrimSpace(s.read("decided")); got != want || s.has() != asBefore {
				t.Errorf("the host has given up after %q seconds, want %s; it has %s\n%s", got, want, s.has(), s.read("log"))
			}
		})
	}
}
