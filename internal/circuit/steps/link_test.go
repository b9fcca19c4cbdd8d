package steps

import (
	"os"
	"path/filepath"
	"testing"
)

// A release is switched by a link to its directory. At no moment may that link be missing.
func TestLinkToADirectoryIsReplacedAtOnce(t *testing.T) {
	top := t.TempDir()
	for name, target := range map[string]string{"current": "/", ".new": "/usr"} {
		if err := os.Symlink(target, filepath.Join(top, name)); err != nil {
			t.Fatal(err)
		}
	}
	text := preamble + "rm() { echo removed; command rm \"$@\"; }\ncd " + quote(top) + "\nat=$PWD base=current tmp=.new\nrename\n"
	res, err := runHere(t.Context(), script{text: text}, []string{"/bin/sh"})
	if err != nil || res.Code != 0 || len(res.Stdout) > 0 {
		t.Errorf("%v, exit code %d: %s%s", err, res.Code, res.Stdout, res.Stderr)
	}
	if got, err := os.Readlink(filepath.Join(top, "current")); got != "/usr" {
		t.Errorf("the link leads to %q, %v", got, err)
	}
}
