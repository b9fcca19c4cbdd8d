package trust

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCheckOwn(t *testing.T) {
	own, foreign := t.TempDir(), "/"
	isRoot := os.Geteuid() == 0
	if isRoot {
		foreign = t.TempDir()
		if err := os.Chown(foreign, 1234, 1234); err != nil {
			t.Fatal(err)
		}
	}
	for _, row := range []struct {
		dir, sudoUser string
		isRefused     bool
	}{
		{own, "", false},
		{foreign, "", true},
		{filepath.Join(own, "new/state"), "ann", false},
		{filepath.Join(foreign, "new/state"), "", false}, // as in a container with a mounted home
		{filepath.Join(foreign, "new/state"), "ann", isRoot},
	} {
		t.Setenv("SUDO_USER", row.sudoUser)
		t.Setenv("DOAS_USER", "")
		if err := CheckOwn(row.dir); (err != nil) != row.isRefused {
			t.Errorf("%+v: %v", row, err)
		}
	}
}
