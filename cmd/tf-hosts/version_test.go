package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestSlowGoInstallReportsTheVersion(t *testing.T) {
	if testing.Short() {
		t.Skip("builds the program")
	}
	t.Parallel()
	cmd := exec.Command("sh", "-ec", `
		git init -q
		git add -A
		git -c user.name=test -c user.email=test@example.org commit -qm all
		git tag v0.7.3
		go install -trimpath -buildvcs=auto -ldflags=-s ./cmd/tf-hosts
		"$GOBIN/tf-hosts" --version`)
	cmd.Dir, cmd.Stderr = freshCheckout(t), t.Output()
	cmd.Env = append(os.Environ(), "GOBIN="+t.TempDir(), "GIT_CONFIG_GLOBAL="+os.DevNull)
	if out, err := cmd.Output(); err != nil || !strings.HasSuffix(string(out), " v0.7.3\n") {
		t.Errorf("--version = %q, %v, want v0.7.3", out, err)
	}
}
