package doctor

import (
	"os/exec"
	"testing"

	"fediversity.eu/tf-hosts/internal/fleettest"
)

func TestFactsScriptPassesShellcheck(t *testing.T) {
	if out, err := exec.Command(fleettest.Tool(t, "shellcheck"), "--shell=sh", "facts.sh").CombinedOutput(); err != nil {
		t.Errorf("shellcheck: %v\n%s", err, out)
	}
}
