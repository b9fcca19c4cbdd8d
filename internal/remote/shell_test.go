package remote

import (
	"errors"
	"io"
	"strings"
	"testing"
)

// lineWriter sends each write to a channel.
type lineWriter chan string

func (w lineWriter) Write(b []byte) (int, error) {
	w <- string(b)
	return len(b), nil
}

// The script waits for a reaction to its output. If the output came only at the end, it would
// wait forever.
func TestOutputComesWhileTheScriptRuns(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	c := dial(t, newTestPool(t, testConfig(t)), h.target())
	dir := t.TempDir()
	out, errs := make(lineWriter, 8), make(lineWriter, 8)
	ended := make(chan Result, 1)
	go func() {
		res, err := c.Run(t.Context(), Command{
			Script: `echo out; echo err >&2; until [ -e "$1/go" ]; do sleep 0.05; done; echo last; exit 3`,
			Args:   []string{dir}, Stdout: out, Stderr: errs,
		})
		if err != nil {
			t.Error(err)
		}
		ended <- res
	}()
	if got := <-out; got != "out\n" {
		t.Errorf("first output on stdout = %q, want %q", got, "out\n")
	}
	if got := <-errs; got != "err\n" {
		t.Errorf("first output on stderr = %q, want %q", got, "err\n")
	}
	writeFile(t, dir+"/go", "")
	if got := <-out; got != "last\n" {
		t.Errorf("last output on stdout = %q, want %q", got, "last\n")
	}
	if res := <-ended; res.Code != 3 || len(res.Stdout)+len(res.Stderr) > 0 {
		t.Errorf("Run = %+v, want only the exit code 3", res)
	}
}

func TestOutputBeyondTheBoundOfAResult(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	c := dial(t, newTestPool(t, testConfig(t)), h.target())
	var out, errs strings.Builder
	script := `head -c 5000 /dev/zero | tr '\0' x; head -c 5000 /dev/zero | tr '\0' y >&2`
	if _, err := c.Run(t.Context(), Command{Script: script, Stdout: &out, Stderr: &errs, MaxOutput: 1000}); err != nil {
		t.Fatal(err)
	}
	if out.Len() != 5000 || errs.Len() != 5000 {
		t.Errorf("got %d bytes of stdout and %d of stderr, want 5000 of each", out.Len(), errs.Len())
	}
	if _, err := c.Run(t.Context(), Command{Script: script, Stdout: io.Discard, MaxOutput: 1000}); err == nil {
		t.Error("Run with too much stderr succeeded")
	}
	if _, err := c.RunInPersistentShell(t.Context(), Command{Script: "head -c 9000000 /dev/zero"}); !errors.Is(err, errOutput) {
		t.Errorf("9 MB with the default limit: %v", err)
	}
}
