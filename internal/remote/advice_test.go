package remote

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAdviceForBecomingRoot(t *testing.T) {
	for _, row := range []struct{ program, says, want string }{
		{"sudo", "sudo: a password is required", "set become_password_file"},
		{"sudo", "Sorry, user ann is not allowed to execute '/bin/sh' as root on web1.", "rules for single commands are not enough"},
		{"sudo", "sudo-rs: I'm sorry ann. I'm afraid I can't do that", "rules for single commands are not enough"},
		{"sudo", "", "log in as root, or name another program"},
		{"doas", "doas: Authentication required", "only sudo can get a password"},
	} {
		_, target, _ := sudoHost(t)
		program := filepath.Join(t.TempDir(), row.program)
		if row.says != "" {
			if err := os.WriteFile(program, []byte("#!/bin/sh\necho \""+row.says+"\" >&2; exit 1\n"), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		target.User = "ann"
		target.Become.Argv = []string{program}
		err := dial(t, newTestPool(t, testConfig(t)), target).BecomeRoot(t.Context())
		if !errors.Is(err, ErrBecome) || !strings.Contains(err.Error(), row.want) {
			t.Errorf("%q: %v, want %q", row.says, err, row.want)
		}
	}
}
