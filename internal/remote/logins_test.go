package remote

import (
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// The clock of this test is not real.
func TestProxyCommandsStayBelowMaxStartups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logins := NewLogins()
		var started atomic.Int32
		var dialing sync.WaitGroup
		for range 30 {
			dialing.Go(func() {
				ctx, cancel := WithLimit(t.Context(), time.Second, ErrTimeout)
				defer cancel()
				if _, err := logins.enterAsProxy(ctx); err != nil { // its host is dead, so it does not leave
					t.Errorf("the wait for a place has counted against the host: %v", err)
				}
				started.Add(1)
			})
		}
		synctest.Wait()
		if n := started.Load(); n != 9 {
			t.Errorf("%d commands start at once, want 9", n)
		}
		dialing.Wait()
	})
}

func TestShellGetsAFunctionOnce(t *testing.T) {
	t.Parallel()
	const function = "greet() { printf '%s  $x\\n' \"$1\"; }\n\n"
	known := &sentCode{}
	var sent strings.Builder
	for _, cmd := range []Command{
		{Script: function + "greet one", IsCode: true},
		{Script: function + strings.Repeat(":\n", packFrom) + "greet two; sh", IsCode: true, Stdin: []byte(function + "greet three"), StdinIsCode: true},
	} {
		line, err := shellLine(cmd, known, newToken(), newToken())
		if err != nil {
			t.Fatal(err)
		}
		sent.WriteString(line + "\n")
	}
	out, err := exec.Command("sh", "-c", sent.String()).Output()
	if err != nil || strings.Count(string(out), "  $x\n") != 3 || strings.Count(sent.String(), "greet()") != 1 || sent.Len() > 2000 {
		t.Errorf("%v\n%s\n%s", err, &sent, out)
	}
}

func TestShellWithoutGzipGetsPlainCode(t *testing.T) {
	t.Parallel()
	pool := NewPool(Config{})
	defer pool.Close()
	conn, err := pool.Dial(t.Context(), Target{Local: true})
	if err == nil {
		_, err = conn.RunInPersistentShell(t.Context(), Command{Script: ":"})
	}
	if err != nil {
		t.Fatal(err)
	}
	shell := conn.shells[0].stream
	if _, err := fmt.Fprintln(shell, "PATH=/missing"); err != nil {
		t.Fatal(err)
	}
	res, err := conn.RunInPersistentShell(t.Context(), Command{Script: strings.Repeat(":\n", packFrom) + "echo ran", IsCode: true})
	if err != nil || string(res.Stdout) != "ran\n" || !shell.sent.isPlain {
		t.Errorf("%+v, %v", res, err)
	}
}
