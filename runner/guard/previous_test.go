package guard

import (
	"os/exec"
	"strings"
	"testing"
)

func TestLateFailureMarksOnlyTheLastDeploy(t *testing.T) {
	const script = `HISTORY=-; add_history() { printf %s "$2 $3"; }; . ./judged.sh; note_late_failure v2`
	const deploy = `a - 1 v1 v2 {"kind":"deploy"}` + "\n"
	for _, row := range []struct{ name, history, want string }{
		{"its job has failed later", deploy + "a deployed", "a degraded"},
		{"that is known already", deploy + "a deployed\na degraded", ""},
		{"a later deploy has broken the unit", deploy + "a deployed\n" + `b rolled_back 2 v2 v3 {"kind":"deploy"}`, ""},
		{"a key has broken it", deploy + "a deployed\n" + `b deployed 2 v2 v2 {"kind":"keys"}`, ""},
		{"no history", "", ""},
	} {
		cmd := exec.Command("sh", "-c", script)
		cmd.Stdin = strings.NewReader(row.history)
		if got, err := cmd.CombinedOutput(); err != nil || string(got) != row.want {
			t.Errorf("%s: %q, %v, want %q", row.name, got, err, row.want)
		}
	}
}
