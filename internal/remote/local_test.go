package remote_test

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func dialLocal(t *testing.T) *remote.Conn {
	t.Helper()
	pool := remote.NewPool(remote.Config{})
	t.Cleanup(func() { _ = pool.Close() }) // it never fails
	conn, err := pool.Dial(t.Context(), remote.Target{Name: "desk", Host: tfhosts.NoAddress("desk"), Local: true})
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

func TestLocalConnectionRunsScriptsLikeAnyOther(t *testing.T) {
	t.Setenv("TF_HTTP_PASSWORD", "secret")
	conn := dialLocal(t)
	large := strings.Repeat("x", 1<<20)
	for name, run := range map[string]func(context.Context, remote.Command) (remote.Result, error){"session": conn.Run, "shell": conn.RunInPersistentShell} {
		for _, c := range []struct {
			script, stdin, stdout, stderr string
			code                          int
		}{
			{script: `echo "$1"; echo err >&2; exit 3`, stdout: "a b\n", stderr: "err\n", code: 3},
			{script: "cat", stdin: large, stdout: large},
			{script: "true", stdin: large},
			{script: `sh -c 'kill -TERM $$' 2>/dev/null; exit $?`, stderr: "*", code: 143},
			{script: `echo "${TF_HTTP_PASSWORD-none}"`, stdout: "none\n"},
			{script: "(: </dev/tty) 2>/dev/null || echo no terminal", stdout: "no terminal\n"},
		} {
			res, err := run(t.Context(), remote.Command{Script: c.script, Args: []string{"a b"}, Stdin: []byte(c.stdin)})
			if err != nil || res.Code != c.code || string(res.Stdout) != c.stdout || c.stderr != "*" && string(res.Stderr) != c.stderr {
				t.Errorf("%s: %s = %d, %.50q, %q, %v", name, c.script, res.Code, res.Stdout, res.Stderr, err)
			}
		}
	}
	if res, err := conn.Run(t.Context(), remote.Command{Script: "kill -KILL $$"}); err != nil || res.Code != 137 {
		t.Errorf("a script that is killed = %d, %v", res.Code, err)
	}
}

func TestLocalConnectionClosesWhileAProgramRuns(t *testing.T) {
	t.Parallel()
	conn, file := dialLocal(t), t.TempDir()+"/alive"
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	s, err := conn.Stream(t.Context(), remote.Command{Script: `while [ -e "$1" ]; do sleep 1; done`, Args: []string{file}})
	if err != nil {
		t.Fatal(err)
	}
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(s); err != nil {
		t.Error(err)
	}
	if _, err := s.Wait(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Wait() = %v", err)
	}
	if _, err := conn.Run(t.Context(), remote.Command{Script: "true"}); !errors.Is(err, net.ErrClosed) {
		t.Errorf("Run() after Close = %v", err)
	}
}

func TestLocalNodeIsUnreachableElsewhere(t *testing.T) {
	t.Parallel()
	pool := remote.NewPool(remote.Config{})
	defer pool.Close()
	_, err := pool.Dial(t.Context(), remote.Target{Name: "desk", Host: tfhosts.NoAddress("desk")})
	if !errors.Is(err, remote.ErrUnreachable) || !errors.Is(err, tfhosts.ErrElsewhere) {
		t.Errorf("Dial() = %v", err)
	}
}
