package steps

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// After a reboot, /tmp is empty. Any user of the host can then create the file that root installed or unpacked before,
// or the directory that it was in.
func TestFileOfAStranger(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root, to create a file of another user")
	}
	text := archiveOf(t, "app/bin")
	for _, row := range []struct {
		name             string
		directory, owner int // who owns the directory below the shared one, and the file
		mode             os.FileMode
		allowed          bool
	}{
		{"a file of root in a directory of root", 0, 0, 0o644, true},
		{"a file that root unpacked there", 0, 65534, 0o644, true},
		{"a file of root", -1, 0, 0o644, true},
		{"a file of root that anybody can change", -1, 0, 0o666, false},
		{"a file of another user", -1, 65534, 0o644, false},
		{"a directory of another user", 65534, 0, 0o644, false},
	} {
		t.Run(row.name, func(t *testing.T) {
			h, top := privateHost(t), t.TempDir()
			shared := filepath.Join(top, "shared")
			at := shared
			if row.directory >= 0 {
				at = filepath.Join(shared, "in")
			}
			src := filepath.Join(at, "x")
			for _, err := range []error{
				os.MkdirAll(at, 0o755), os.Chown(at, max(row.directory, 0), 0), os.Chmod(shared, 0o777|os.ModeSticky),
				os.WriteFile(src, []byte(text), 0o600), os.Chown(src, row.owner, 0), os.Chmod(src, row.mode),
			} {
				if err != nil {
					t.Fatal(err)
				}
			}
			archive := newStep(t, "archive", Values{"src": src, "dest": filepath.Join(top, "new"), "creates": filepath.Join(top, "new", "app")})
			if row.allowed {
				run(t, h, archive, Changed)
			} else {
				fails(t, h, archive, "any user")
			}
			file := newStep(t, "file", Values{"path": filepath.Join(top, "copy"), "source_path": src})
			if row.allowed {
				run(t, h, file, Changed)
			} else {
				fails(t, h, file, "any user")
			}

			for _, sum := range []string{"", sumOf(text), strings.Repeat("0", 64)} {
				allowed := row.allowed || sum == sumOf(text)
				s := &Step{Type: packageType(), Args: Values{"name": "x", "source": src, "source_sha256": sum}}
				res, err := runHere(t.Context(), script{text: preamble + readPackages + "m=apt\n" + quoteAll([]string{"infile", "x", src, sum})}, []string{"/bin/sh"})
				if got, want := string(res.Stdout), map[bool]string{true: "f\tx\tunknown\n", false: "f\tx\t?\n"}[allowed]; err != nil || got != want {
					t.Errorf("with the SHA-256 %q, the plan reads %q, %v, want %q", sum, got, err, want)
				}
				res, err = runHere(t.Context(), script{text: preamble + s.packageScript("apt", "install", "", "")}, []string{"/bin/sh"})
				if refused := strings.Contains(string(res.Stderr), "any user"); err != nil || res.Code == 0 || refused != (!row.allowed && sum == "") {
					t.Errorf("with the SHA-256 %q, the installation ends with %d, %v: %s", sum, res.Code, err, res.Stderr)
				}
			}
		})
	}
	r := parsePackage("apt", "a amd64\np\tx\tall\t1\tinstalled\tinstall\nf\tx\t?\n", Values{"name": "x", "source": "/tmp/x.deb"})
	if _, read := r.Values["source"]; read {
		t.Error("the file of another user is compared with the installed version")
	}
}
