package terminal

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestOutputOfOpenTofuAsJSON(t *testing.T) {
	var b bytes.Buffer
	p := NewPrinter(&b)
	p.PrintJSON()
	for _, part := range []string{"Plan: 1 to ", "add\n\n{\"@level\":\"info\"}\n", "{ a brace\n", "no end"} {
		if _, err := p.Write([]byte(part)); err != nil {
			t.Fatal(err)
		}
	}
	p.Close()
	var got []string
	for line := range bytes.Lines(b.Bytes()) {
		var e struct {
			Kind, Message string
			Level         string `json:"@level"`
		}
		if err := json.Unmarshal(line, &e); err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		got = append(got, e.Kind+e.Level+" "+e.Message)
	}
	want := []string{"output Plan: 1 to add", "info ", "output { a brace", "output no end"}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("stderr (-want +got):\n%s", diff)
	}
}

func TestMessagesBeginBelowAQuestion(t *testing.T) {
	for stdin, want := range map[string]string{"yes\n": "continue: tf-hosts: done\n", "": "continue: \ntf-hosts: done\ntf-hosts: done\n"} {
		var b bytes.Buffer
		p := NewPrinter(&b)
		if _, err := p.Ask(t.Context(), strings.NewReader(stdin), "apply?"); err != nil {
			t.Fatal(err)
		}
		p.Notice("done")
		if stdin == "" {
			p.Notice("done")
		}
		p.Close()
		if got := b.String(); !strings.HasSuffix(got, want) {
			t.Errorf("after the answer %q: %q, want it to end with %q", stdin, got, want)
		}
	}
}

// The text of a host must not move the cursor or set the title, whatever event or error
// contains it.
func TestHostsCannotControlTheTerminal(t *testing.T) {
	const said = "\x1b]0;title\x07 \u009b2J done"
	var b bytes.Buffer
	p := NewPrinter(&b)
	p.Event(tfhosts.Event{Kind: tfhosts.EventNotice, Node: "prod.app1", Op: "activate.wait", Message: said})
	p.Event(tfhosts.Event{Kind: tfhosts.EventVerdict, Verdict: &tfhosts.Verdict{Node: "prod.app1", Status: tfhosts.RolledBack, Message: said}})
	p.Error(tfhosts.WithExit(tfhosts.ExitFailed, said, errors.New(said)))
	p.Close()
	if n := bytes.Count(b.Bytes(), []byte("done")); n != 4 {
		t.Errorf("%d of 4 lines were printed:\n%s", n, b.Bytes())
	}
	if got := b.String(); strings.ContainsAny(got, "\x1b\x07\u009b") {
		t.Errorf("a terminal would obey %q", got)
	}
}

func TestHintOfSeveralErrorsIsPrintedOnce(t *testing.T) {
	var b bytes.Buffer
	p := NewPrinter(&b)
	failure := tfhosts.WithExit(tfhosts.ExitFailed, "again", errors.New("failed"))
	p.Error(errors.Join(failure, failure))
	p.Close()
	if n := strings.Count(b.String(), "again"); n != 1 {
		t.Errorf("the hint was printed %d times:\n%s", n, b.Bytes())
	}
}

// A host rolls back if its deploy is not confirmed in time. A terminal that is stopped with
// Ctrl-S must not cause that.
func TestReaderThatStopsReadingDelaysNothing(t *testing.T) { synctest.Test(t, testStoppedReader) }

func testStoppedReader(t *testing.T) {
	r, w := io.Pipe()
	p := NewPrinter(w)
	printed := make(chan struct{})
	go func() {
		defer close(printed)
		p.Event(step("prod.a", "activate.start"))
		for n := range 100 {
			_, _ = fmt.Fprintf(p, "line %d\n", n) // it has no error
		}
		p.Event(verdict("prod.a"))
	}()
	select {
	case <-printed:
	case <-time.After(2 * time.Second):
		t.Fatal("an event waits for a reader that stopped reading")
	}
	go func() {
		p.Close()
		_ = w.Close() // of a pipe
	}()
	got, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(string(got), "\n")
	if len(lines) != 103 || !strings.Contains(lines[0], "activate.start") || lines[100] != "line 99" || !strings.Contains(lines[101], "deployed") {
		t.Errorf("the reader got %d lines, want all in their order:\n%s", len(lines), got)
	}
}

func TestAnswers(t *testing.T) {
	for answer, want := range map[string]bool{"yes": true, "y": true, " Y ": true, "": false, "n": false, "yesterday": false} {
		p := NewPrinter(&bytes.Buffer{})
		if got, err := p.Ask(t.Context(), strings.NewReader(answer+"\n"), "apply?"); got != want || err != nil {
			t.Errorf("%q counts as %v (%v)", answer, got, err)
		}
		p.Close()
	}
}
