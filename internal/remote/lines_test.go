package remote_test

import (
	"os/exec"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

func TestEchoPrintsOneLine(t *testing.T) {
	t.Parallel()
	for _, shell := range []string{"dash", "bash", "busybox"} {
		t.Run(shell, func(t *testing.T) {
			t.Parallel()
			fleettest.Tool(t, shell)
			for text, want := range map[string]string{"": "", "-n": "-n", `a\nb\012c\c`: `a\nb\012c\c`, "\na\n\n* %s\n": " a  * %s "} {
				cmd := exec.Command(shell, "-euc", remote.LineFunctions+`IFS=:; echo "$1" end; echo`, "sh", text)
				cmd.Args[0] = "sh"
				if got, err := cmd.CombinedOutput(); err != nil || string(got) != want+" end\n\n" {
					t.Errorf("echo %q printed %q, %v", text, got, err)
				}
			}
		})
	}
}
