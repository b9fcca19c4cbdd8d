package guard

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/units"
	"fediversity.eu/tf-hosts/runner/system"
)

// ask runs a script of the deployer.
func (s *stand) ask(script string) units.Facts {
	s.t.Helper()
	s.write("ask", "PATH=/nix/store/ran/sw/bin:$PATH\n"+system.UnitFunctions+history.Functions+rootFunctions+judgedFunctions+script+"\nlook_at_units '' '' ''")
	answer, err := sh(s.root + "/ask").Output()
	s.must(err)
	facts, err := units.Parse(string(answer))
	s.must(err)
	return facts
}

func TestChangeIsUncheckedUntilADeployerHasJudgedIt(t *testing.T) {
	t.Parallel()
	earlier := func(s *stand) { s.ask("mark_unchecked earlier 'boot_id earlier\nuptime 1'") }
	const refuses, judges = "[ $1 != check ] || exit 1", "mark_checked r app.service"
	for name, row := range map[string]struct {
		story
		deployer string
		want     string // the unchecked change, whether its facts are earlier ones, and the list
	}{
		"confirmed":                     {story: story{word: "confirmed"}, want: "r"},
		"without a guard":               {story: story{record: "guard=0"}, want: "r"},
		"on the local machine":          {story: story{record: "unattended=true"}, want: "r"},
		"new keys":                      {story: story{record: "action=keys guard=0"}, want: "r"},
		"the host has rolled back":      {want: "r"},
		"refused":                       {story: story{before: refuses}},
		"staged":                        {story: story{record: "action=boot"}},
		"only a boot can start it":      {story: story{record: "inhibitor=boot", before: refuses}},
		"nobody reboots":                {story: story{prepare: (*stand).canBoot}},
		"a second unchecked change":     {story: story{record: "guard=0", prepare: earlier}, want: "r earlier"},
		"refused after such a change":   {story: story{before: refuses, prepare: earlier}, want: "r earlier"},
		"judged":                        {story: story{record: "guard=0"}, deployer: judges, want: "app.service"},
		"the next change has begun":     {story: story{record: "guard=0"}, deployer: "mark_unchecked next ''; " + judges, want: "next"},
		"judged by a run that is early": {story: story{record: "guard=0"}, deployer: `echo verdict >>"${RECORDS}r/record"; ` + judges, want: "r"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			row.tell(s)
			facts := s.ask(row.deployer)
			got := strings.Fields(facts.Change)
			if facts.Before != nil && facts.Before.Boot != facts.Boot {
				got = append(got, facts.Before.Boot)
			}
			if got := strings.Join(append(got, tfhosts.SortedNames(facts.Listed)...), " "); got != row.want {
				t.Errorf("got %q, want %q\n%s", got, row.want, s.read("log"))
			}
		})
	}
}

func TestKeysRestartOnlyWhatIsWanted(t *testing.T) {
	const script = `systemctl() { case $4 in restore) echo WantedBy= ;; *) echo WantedBy=a.target ;; esac; echo BoundBy=; }
restartable 'app restore old user@1000.service app' old`
	if got, err := sh("-c", units.Functions+keyFunctions+script).Output(); err != nil || string(got) != "app " {
		t.Errorf("got %q, %v, want app", got, err)
	}
}

func TestLastWorkingSystemKeepsItsRoot(t *testing.T) {
	t.Parallel()
	const good, bad = "a - 1 OLD RAN {}\na deployed\n", "b - 2 OLD RAN {}\nb degraded\n"
	for name, row := range map[string]struct {
		history, record, before, deployer string
		want                              string // at first, the root has the system "default"
	}{
		"the first deploy":         {want: "ran"},
		"a release in two applies": {history: good, record: "undo OLD", want: "ran default"},
		"a release in one apply":   {history: good, record: "undo RAN", want: "ran"},
		"after a good release":     {history: good, want: "ran"},
		"a staged release":         {history: good, record: "action boot", want: "ran"},
		"after a bad release":      {history: bad, want: "default"},
		"and a refused retry":      {history: bad + "c check_refused 3 RAN RAN {}\n", want: "default"},
		"and a good key":           {history: bad + `c deployed 3 RAN RAN {"kind":"keys"}`, want: "default"},
		"and a good retry":         {history: bad + good, want: "ran"},
		"a rollback has named it":  {history: bad + `c deployed 3 OLD RAN {"kind":"rollback"}`, want: "ran"},
		"and has failed, too":      {history: bad + `c degraded 3 OLD RAN {"kind":"rollback"}`, want: "default"},
		"its unit has recovered":   {history: bad, deployer: "note_recovery /nix/store/ran", want: "ran"},
		"its failure was allowed":  {history: bad + `b degraded 2 OLD RAN {"tolerated":true}`, want: "ran"},
		"after a bad key":          {history: good + `c degraded 3 RAN RAN {"kind":"keys"}`, want: "ran"},
		"a retry or a redeploy":    {history: good, record: "new RAN", want: "default"},
		"a new key":                {history: good, record: "action keys", want: "default"},
		"a test":                   {history: good, record: "action test", want: "default"},
		"a refused deploy":         {history: good, before: "[ $1 != check ] || exit 1", want: "default"},
		"a deploy is rolled back":  {history: good, before: "[ $1 != test ] || exit 3", want: "default"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			paths := strings.NewReplacer("{}", `{"kind":"deploy"}`, "OLD", s.store("default"), "RAN", s.store("ran"))
			s.inEtc(paths.Replace("cd ../nix/var/nix; ln -s OLD gcroots/tf-hosts/previous; ln -sfn RAN profiles/system-5-link"))
			s.write("nix/var/tf-hosts-history", paths.Replace(row.history))
			s.ask(row.deployer)
			s.behaviour("new", row.before, "")
			s.record("unattended", "true")
			if key, value, ok := strings.Cut(paths.Replace(row.record), " "); ok {
				s.record(key, value)
			}
			s.must(s.command("run").Run())
			if got := s.inEtc("readlink ../nix/var/nix/gcroots/tf-hosts/*"); strings.Join(strings.Fields(strings.ReplaceAll(got, s.store(""), "")), " ") != row.want {
				t.Errorf("the roots have %s, want only %s\n%s", got, row.want, s.read("log"))
			}
		})
	}
}
