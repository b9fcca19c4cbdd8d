// Package checkouttest makes Git repositories for tests.
package checkouttest

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// Run runs a script in a directory, and returns its output. The function c commits a new file.
func Run(t testing.TB, dir, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", `c() { echo "$1" >"$1"; git add "$1"; git commit -qm "$1"; }`+"\n"+script)
	cmd.Dir = dir
	cmd.Stderr = &strings.Builder{}
	cmd.Env = append(os.Environ(), "GIT_CONFIG_GLOBAL=/dev/null", "GIT_AUTHOR_NAME=a", "GIT_AUTHOR_EMAIL=a@example.org", "GIT_COMMITTER_NAME=a", "GIT_COMMITTER_EMAIL=a@example.org")
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, cmd.Stderr)
	}
	return strings.TrimSpace(string(out))
}
