package guard

import (
	"os"
	"strings"
	"testing"
)

func TestBrokenUnitsCountUntilTheyRecover(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		list, record        string // before the activation
		before, after, back string // the failed units at first, with the new system, and after a rollback
		result, want        string
	}{
		"a deploy breaks a unit":           {after: "app", result: "degraded", want: "units app"},
		"the next commit":                  {list: "units app", before: "app", after: "app", result: "degraded", want: "units app"},
		"new keys":                         {list: "units app", record: "action keys", before: "app", back: "app", result: "degraded", want: "units app"},
		"fixed or removed":                 {list: "units app", before: "app", result: "deployed"},
		"one of two is fixed":              {list: "units app db", before: "app db", after: "db", result: "degraded", want: "units db"},
		"failed before we came":            {before: "backup", after: "backup", result: "deployed"},
		"a backup beside a broken unit":    {list: "units app", before: "app backup", after: "backup", result: "deployed"},
		"a staged system fixes nothing":    {list: "units app db", record: "action boot", before: "app", result: "deployed", want: "units app"},
		"nobody has checked our reboot":    {list: "reboot backup", before: "app", after: "app backup", result: "degraded", want: "units app"},
		"a rollback repairs it":            {record: "policy rollback", after: "app", result: "rolled_back"},
		"a rollback does not repair it":    {record: "policy rollback", after: "app", back: "app", result: "rolled_back", want: "units app"},
		"a fix is rolled back":             {list: "units app", record: "policy rollback", before: "app", after: "db", back: "app", result: "rolled_back", want: "units app"},
		"an update changes an old failure": {record: "policy rollback", before: "changed", after: "changed", result: "deployed"},
		"an old failure and new keys":      {record: "action keys", before: "backup", back: "backup", result: "deployed"},
		"an old failure and a rollback":    {record: "rollback true", before: "changed", after: "changed", result: "deployed"},
		"the manager of a user":            {record: "policy rollback", after: "user@1000.service", result: "deployed"},
		"a manual rollback helps":          {list: "units app", record: "rollback true", before: "app", result: "deployed"},
		"a manual rollback does not help":  {list: "units app", record: "rollback true", before: "app", after: "app", result: "degraded", want: "units app"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			for file, units := range map[string]string{"failed": row.before, "after": row.after, "back": row.back} {
				var shown strings.Builder
				for unit := range strings.FieldsSeq(units) {
					shown.WriteString("Id=" + unit + "\nSubState=failed\n\n")
				}
				s.write(file, shown.String())
			}
			s.behaviour("new", "", "[ $1 != test ] || cp @root@/after @root@/failed")
			s.behaviour("ran", "", "[ $1 != test ] || cp @root@/back @root@/failed")
			s.write("nix/store/new/etc/systemd/system/changed", "changed")
			s.record("unattended", "true")
			if key, value, ok := strings.Cut(row.record, " "); ok {
				s.record(key, value)
			}
			if row.list != "" {
				s.write("nix/var/tf-hosts-broken", row.list+"\n")
			}
			s.must(s.command("run").Run())
			line, _ := os.ReadFile(s.root + "/nix/var/tf-hosts-broken") // absent is empty
			list := strings.TrimSpace(string(line))
			if result, _, _ := strings.Cut(s.get("verdict"), " "); result != row.result || list != row.want {
				t.Errorf("%s with the list %q, want %s with %q\n%s", result, list, row.result, row.want, s.read("log"))
			}
		})
	}
}

func TestLastWorkingSystemKeepsItsRoot(t *testing.T) {
	t.Parallel()
	const good, bad = "a - 1 OLD RAN {}\na deployed\n", "b - 2 OLD RAN {}\nb degraded\n"
	for name, row := range map[string]struct {
		history, record, before, broken string
		want                            string // at first, the root has the system "default"
	}{
		"the first deploy":        {want: "ran"},
		"after a good release":    {history: good, want: "ran"},
		"a staged release":        {history: good, record: "action boot", want: "ran"},
		"after a bad release":     {history: bad, want: "default"},
		"and a refused retry":     {history: bad + "c check_refused 3 RAN RAN {}\n", want: "default"},
		"and a good key":          {history: bad + `c deployed 3 RAN RAN {"kind":"keys"}`, want: "default"},
		"and a good retry":        {history: bad + good, want: "ran"},
		"a rollback has named it": {history: bad + `c deployed 3 OLD RAN {"kind":"rollback"}`, want: "ran"},
		"and has failed, too":     {history: bad + `c degraded 3 OLD RAN {"kind":"rollback"}`, want: "default"},
		"its unit has recovered":  {history: bad, broken: "app", want: "ran"},
		"its failure was allowed": {history: bad + `b degraded 2 OLD RAN {"tolerated":true}`, want: "ran"},
		"after a bad key":         {history: good + `c degraded 3 RAN RAN {"kind":"keys"}`, want: "ran"},
		"a retry or a redeploy":   {history: good, record: "new RAN", want: "default"},
		"a new key":               {history: good, record: "action keys", want: "default"},
		"a test":                  {history: good, record: "action test", want: "default"},
		"a refused deploy":        {history: good, before: "[ $1 != check ] || exit 1", want: "default"},
		"a deploy is rolled back": {history: good, before: "[ $1 != test ] || exit 3", want: "default"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newStand(t)
			paths := strings.NewReplacer("{}", `{"kind":"deploy"}`, "OLD", s.store("default"), "RAN", s.store("ran"))
			s.inEtc(paths.Replace("cd ../nix/var/nix; ln -s OLD gcroots/tf-hosts/previous; ln -sfn RAN profiles/system-5-link"))
			s.write("nix/var/tf-hosts-history", paths.Replace(row.history))
			s.write("nix/var/tf-hosts-broken", "units "+row.broken+"\n")
			s.behaviour("new", row.before, "")
			s.record("unattended", "true")
			if key, value, ok := strings.Cut(paths.Replace(row.record), " "); ok {
				s.record(key, value)
			}
			s.must(s.command("run").Run())
			if got := s.inEtc("readlink ../nix/var/nix/gcroots/tf-hosts/*"); got != s.store(row.want) {
				t.Errorf("the roots have %s, want only %s\n%s", got, row.want, s.read("log"))
			}
		})
	}
}
