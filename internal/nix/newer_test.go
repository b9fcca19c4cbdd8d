package nix_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// The tests of this package run once more with the Nix of the hosts, which is newer than that of Debian 12.
// "make test-nix" runs them with the newest one.
func TestSlowNewerClient(t *testing.T) {
	t.Parallel()
	fleettest.Require(t)
	environ, err := fleettest.HostsNix(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("sh", "-c", `nix --version && exec "$0" -test.v -test.skip TestSlowNewerClient`, os.Args[0])
	cmd.Env = append(os.Environ(), environ...)
	text, err := cmd.CombinedOutput()
	out := string(text)
	if err != nil || strings.Contains(out, "SKIP") || !strings.Contains(out, "PASS: TestInfosAndDumpAgreeWithNixStore") {
		t.Errorf("%v\n%s", err, out)
	}
	if strings.Contains(out, "(Nix) 2.8.") {
		t.Error("the Nix of the hosts is not a newer one")
	}
}
