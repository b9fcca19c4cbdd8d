package setup_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// pipe returns the path of a pipe, as a shell creates it for --setup <(COMMAND), and its other end.
func pipe(t *testing.T) (path string, command *os.File) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = r.Close(), w.Close() })
	return fmt.Sprintf("/dev/fd/%d", r.Fd()), w
}

func TestLoadWaitsForACommand(t *testing.T) {
	path, command := pipe(t)
	go func() {
		defer command.Close()
		for _, part := range []string{minimal[:20], minimal[20:]} {
			if _, err := command.WriteString(part); err != nil {
				t.Error(err)
			}
		}
	}()
	if s := load(t, setup.Options{Path: path}); len(s.Nodes) != 1 {
		t.Errorf("nodes = %v, want one", s.Nodes)
	}
}

func TestInterruptEndsTheWaitForACommand(t *testing.T) {
	path, _ := pipe(t)
	ctx, cancel := context.WithCancelCause(t.Context())
	interrupted := errors.New("interrupted")
	cancel(interrupted)
	passwordFile := func(flag string) (string, bool) { return path, flag == "http-password-file" }
	for name, o := range map[string]setup.Options{
		"the setup": {Path: path}, "the password": {Text: []byte(minimal), Env: setup.Environment{Flag: passwordFile}},
	} {
		if _, err := setup.Load(ctx, o); !errors.Is(err, interrupted) {
			t.Errorf("%s: Load = %v, want %v", name, err, interrupted)
		}
	}
}

// Without a check, opening such a pipe would wait forever.
func TestPipeThatNobodyWritesTo(t *testing.T) {
	path := filepath.Join(t.TempDir(), "tf-hosts.json")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := setup.Load(t.Context(), setup.Options{Path: path}); tfhosts.ExitCodeOf(err) != tfhosts.ExitUsage {
		t.Errorf("Load = %v, want exit code %d", err, tfhosts.ExitUsage)
	}
	if _, err := setup.ReadFile(path); tfhosts.ExitCodeOf(err) != tfhosts.ExitUsage {
		t.Errorf("ReadFile = %v, want exit code %d", err, tfhosts.ExitUsage)
	}
}
