package remote

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestPersistentShellAnswersAsRunDoes(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	pool := newTestPool(t, testConfig(t))
	c := dial(t, pool, h.target())
	for _, tt := range []struct {
		name string
		cmd  Command
	}{
		{"no output", Command{Script: ":"}},
		{"stdout without a line break", Command{Script: "printf a"}},
		{"binary output", Command{Script: `printf 'a\000b\377\n\n'`}},
		{"stderr and exit code", Command{Script: "echo out; echo one >&2; echo two >&2; exit 7"}},
		{"a function that exits", Command{Script: "f() { exit 3; }\nf\necho not reached"}},
		{"arguments", Command{Script: `printf '<%s>' "$#" "$@"`, Args: []string{"", "a b", "it's", "-n", "$(id)", "`id`", "x\ny", `\`, "ü"}}},
		{"stdin", Command{Script: "cat", Stdin: []byte("it's $HOME\n`x`\\n%s\n\n")}},
		{"stdin that is not read", Command{Script: "exit 4", Stdin: []byte("x")}},
		{"child without stdin", Command{Script: "(cat; echo end)"}},
		{"stdin with NUL", Command{Script: "wc -c", Stdin: []byte("a\x00b")}},
		{"large stdin", Command{Script: "cksum", Stdin: []byte(strings.Repeat("line\n", 50_000))}},
		{"large output", Command{Script: "yes 0123456789 | head -c 3000000"}},
		{"shell options", Command{Script: "set -eu; cd /; umask 0; false; echo not reached"}},
		{"a here-document", Command{Script: "cat <<'E'\na $b\nE\n"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			want, err := c.Run(t.Context(), tt.cmd)
			if err != nil {
				t.Fatal(err)
			}
			for i := range 2 {
				cmd := tt.cmd
				if i == 1 {
					cmd.Stdin, cmd.Input = nil, bytes.NewReader(tt.cmd.Stdin)
				}
				got, err := c.RunInPersistentShell(t.Context(), cmd)
				if err != nil {
					t.Fatal(err)
				}
				if diff := cmp.Diff(show(want), show(got)); diff != "" {
					t.Errorf("Run and RunInPersistentShell differ (-Run +RunInPersistentShell):\n%s", diff)
				}
			}
		})
	}
	// No command changes the shell for the next one.
	first, second := mustRunInPersistentShell(t, c, "echo $$; pwd; umask; echo $-"), mustRunInPersistentShell(t, c, "echo $$; pwd; umask; echo $-")
	if first != second {
		t.Errorf("the shell has changed from %q to %q", first, second)
	}
	if own := string(mustRun(t, c, Command{Script: "echo $$"}).Stdout); strings.HasPrefix(first, own) {
		t.Errorf("Run used the persistent shell %q", own)
	}
}

func show(r Result) map[string]string {
	return map[string]string{"stdout": string(r.Stdout), "stderr": string(r.Stderr), "code": fmt.Sprint(r.Code)}
}

func mustRunInPersistentShell(t *testing.T, c *Conn, script string) string {
	t.Helper()
	res, err := c.RunInPersistentShell(t.Context(), Command{Script: script})
	if err != nil {
		t.Fatal(err)
	}
	return string(res.Stdout)
}

func TestPersistentShellGivesItsSessionUp(t *testing.T) {
	t.Parallel()
	h := startSSHD(t, "MaxSessions 1")
	c := dial(t, newTestPool(t, testConfig(t)), h.target())
	for range 3 {
		mustRunInPersistentShell(t, c, "true")
		if got := string(mustRun(t, c, Command{Script: "echo own"}).Stdout); got != "own\n" {
			t.Errorf("stdout = %q", got)
		}
	}
}

func TestBusyPersistentShellDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	c := dial(t, newTestPool(t, testConfig(t)), h.target())
	shells := make([]string, 4)
	var wg sync.WaitGroup
	for i := range shells {
		wg.Go(func() {
			res, err := c.RunInPersistentShell(t.Context(), Command{Script: "echo $$"})
			if err != nil {
				t.Error(err)
			}
			shells[i] = string(res.Stdout)
		})
	}
	wg.Wait()
	for i, s := range shells {
		if s == "" {
			t.Errorf("command %d has no output", i)
		}
	}
}

func TestPersistentShellIsDroppedAfterATimeout(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	c := dial(t, newTestPool(t, testConfig(t)), h.target())
	first := mustRunInPersistentShell(t, c, "echo $$")
	_, err := c.RunInPersistentShell(t.Context(), Command{Script: "sleep 60; echo late", Timeout: 200 * time.Millisecond})
	if !errors.Is(err, ErrTimeout) {
		t.Fatalf("err = %v, want ErrTimeout", err)
	}
	if next := mustRunInPersistentShell(t, c, "echo $$"); next == first || strings.Contains(next, "late") {
		t.Errorf("after the timeout: %q, the shell before was %q", next, first)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := c.RunInPersistentShell(ctx, Command{Script: "true"}); !errors.Is(err, context.Canceled) {
		t.Errorf("err = %v, want the error of the context", err)
	}
}

func TestPersistentShellThatEndsSaysSo(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	c := dial(t, newTestPool(t, testConfig(t)), h.target())
	mustRunInPersistentShell(t, c, "true")
	if _, err := c.RunInPersistentShell(t.Context(), Command{Script: "kill -9 $$"}); !errors.Is(err, ErrLost) || !strings.HasSuffix(err.Error(), "ended") {
		t.Errorf("RunInPersistentShell in a killed shell = %v, want ErrLost, without an empty reason", err)
	}
	if got := mustRunInPersistentShell(t, c, "echo again"); got != "again\n" {
		t.Errorf("the next command printed %q", got)
	}
}

// sudo can limit how long a command runs (command_timeout), and sshd closes idle sessions (ChannelTimeout).
func TestPersistentShellThatEndedIsReplaced(t *testing.T) {
	t.Parallel()
	sudo, target, _ := sudoHost(t)
	writeFile(t, sudo+".nopasswd", "")
	c := dial(t, newTestPool(t, testConfig(t)), target)
	mustRun(t, c, Command{Script: "true", Become: true}) // leaves a root shell for the next command
	for _, idle := range []func() *Stream{c.root.spare.Load, func() *Stream { return c.shells[1].stream }} {
		ended := idle()
		_ = ended.Close()
		_, _ = ended.Wait()
		res, err := c.RunInPersistentShell(t.Context(), Command{Script: "echo $AS_ROOT", Become: true})
		if err != nil || string(res.Stdout) != "yes\n" {
			t.Fatalf("RunInPersistentShell = %q, %v; want a new shell", res.Stdout, err)
		}
	}
}
