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
		"a deploy breaks a unit":          {after: "app", result: "degraded", want: "only app"},
		"the next commit":                 {list: "only app", before: "app", after: "app", result: "degraded", want: "only app"},
		"new keys":                        {list: "only app", record: "action keys", before: "app", back: "app", result: "degraded", want: "only app"},
		"fixed or removed":                {list: "only app", before: "app", result: "deployed"},
		"one of two is fixed":             {list: "only app db", before: "app db", after: "db", result: "degraded", want: "only db"},
		"failed before we came":           {before: "backup", after: "backup", result: "deployed"},
		"a backup beside a broken unit":   {list: "only app", before: "app backup", after: "backup", result: "deployed"},
		"a staged system fixes nothing":   {list: "only app db", record: "action boot", before: "app", result: "deployed", want: "only app"},
		"nobody has checked our reboot":   {list: "except backup", before: "app", after: "app backup", result: "degraded", want: "only app"},
		"a rollback repairs it":           {record: "policy rollback", after: "app", result: "rolled_back"},
		"a rollback does not repair it":   {record: "policy rollback", after: "app", back: "app", result: "rolled_back", want: "only app"},
		"a fix is rolled back":            {list: "only app", record: "policy rollback", before: "app", after: "db", back: "app", result: "rolled_back", want: "only app"},
		"a fix of an older failure":       {record: "policy rollback", before: "changed", after: "changed", back: "changed", result: "rolled_back"},
		"a manual rollback helps":         {list: "only app", record: "rollback true", before: "app", result: "deployed"},
		"a manual rollback does not help": {list: "only app", record: "rollback true", before: "app", after: "app", result: "degraded", want: "only app"},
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
				s.write("nix/var/tf-hosts-broken", "/nix/store/ran "+row.list+"\n")
			}
			s.must(s.command("run").Run())
			line, _ := os.ReadFile(s.root + "/nix/var/tf-hosts-broken") // absent is empty
			_, list, _ := strings.Cut(strings.TrimSpace(string(line)), " ")
			if result, _, _ := strings.Cut(s.get("verdict"), " "); result != row.result || list != row.want {
				t.Errorf("%s with the list %q, want %s with %q\n%s", result, list, row.result, row.want, s.read("log"))
			}
		})
	}
}
