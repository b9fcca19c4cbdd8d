package terminal

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/testbed/emulator"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func step(node, op string) tfhosts.Event {
	return tfhosts.Event{Kind: tfhosts.EventStep, Node: node, Op: op}
}

func verdict(node string) tfhosts.Event {
	return tfhosts.Event{Kind: tfhosts.EventVerdict, Node: node, Verdict: &tfhosts.Verdict{Node: node, Status: tfhosts.Deployed}}
}

// lockedBuffer can be read while it is written.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func TestHeartbeatWithoutATerminal(t *testing.T) {
	var stderr lockedBuffer
	p := NewPrinter(&stderr)
	ticks := make(chan time.Time) // unbuffered: a heartbeat begins when the one before has ended
	p.ticker = func(time.Duration) (<-chan time.Time, func()) { return ticks, func() {} }
	begin := time.Now()
	var seconds time.Duration
	p.progress.now = func() time.Time { return begin.Add(seconds * time.Second) }

	p.Event(step("prod.b", "connect"))
	p.Event(step("prod.a", "copy"))
	seconds = 3
	p.Event(tfhosts.Event{Kind: tfhosts.EventBytes, Node: "prod.a", Op: "copy", Done: 3 << 20, Total: 9 << 20, Sent: 300 << 10})
	ticks <- begin
	waitFor(t, func() bool { return strings.Contains(stderr.String(), "still running") })
	p.Event(verdict("prod.a"))
	p.Event(verdict("prod.b"))
	ticks <- begin // no deploy is running: nothing is printed
	p.Close()

	want := strings.Join([]string{
		"tf-hosts: prod.b: connect", "tf-hosts: prod.a: copy",
		"tf-hosts: still running: prod.a copying 3.0 of 9.0 MiB, 100 KiB/s, 6s left; prod.b connecting, 3s",
		"tf-hosts: prod.a: deployed", "tf-hosts: prod.b: deployed", "",
	}, "\n")
	if diff := cmp.Diff(want, stderr.String()); diff != "" {
		t.Errorf("stderr (-want +got):\n%s", diff)
	}
}

// terminalFor returns a printer on a terminal, for which no time passes, and a function that closes both and
// returns what the terminal shows.
func terminalFor(t *testing.T, columns, rows int) (p *Printer, tty *os.File, received *lockedBuffer, end func() *emulator.Screen) {
	t.Helper()
	master, tty, err := pty.Open()
	if err != nil {
		t.Fatal(err)
	}
	if err := pty.Setsize(tty, &pty.Winsize{Rows: uint16(rows), Cols: uint16(columns)}); err != nil {
		t.Fatal(err)
	}
	received = new(lockedBuffer)
	read := make(chan struct{})
	go func() {
		defer close(read)
		_, _ = io.Copy(received, master) // ends with EIO when the tty is closed
	}()
	p = NewPrinter(Filter(tty))
	begin := time.Now()
	p.progress.now = func() time.Time { return begin }
	return p, tty, received, func() *emulator.Screen {
		t.Helper()
		p.Close()
		if err := tty.Close(); err != nil {
			t.Fatal(err)
		}
		<-read
		_ = master.Close() // everything was read
		s, err := emulator.Show(received.String(), columns, rows)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
}

// Output and events appear as whole lines above the live lines, which are gone at the end.
func TestLiveLinesOnATerminal(t *testing.T) {
	p, tty, shown, end := terminalFor(t, 60, 10)
	p.Event(step("prod.a", "copy"))
	p.Event(tfhosts.Event{Kind: tfhosts.EventBytes, Node: "prod.a", Op: "copy", Done: 1 << 20, Total: 4 << 20})
	long := "prod." + strings.Repeat("long", 30)
	p.Event(step(long, "activate.wait"))
	waitFor(t, func() bool { return strings.Contains(shown.String(), "copying 1.0 of 4.0 MiB") })
	var want []string
	for n := range 30 { // more than the terminal has rows
		if n == 15 {
			if err := pty.Setsize(tty, &pty.Winsize{Rows: 10, Cols: 30}); err != nil {
				t.Fatal(err)
			}
		}
		_, _ = io.WriteString(p, "terraform_data.x: Creat") // never fails
		p.Event(tfhosts.Event{Kind: tfhosts.EventNotice, Message: "a notice"})
		p.Event(step(fmt.Sprintf("prod.%02d", n), "connect"))
		_, _ = io.WriteString(p, "ing...\n") // never fails
		want = append(want, "tf-hosts: a notice", "terraform_data.x: Creating...")
	}
	p.Event(verdict("prod.a"))
	p.Event(tfhosts.Event{Kind: tfhosts.EventNotice, Message: "after all"})
	want = append(want, "tf-hosts: prod.a: deployed", "tf-hosts: after all")
	got := end()
	if diff := cmp.Diff(strings.Join(want, "\n")+"\n", got.String()); diff != "" {
		t.Errorf("the screen (-want +got):\n%s", diff)
	}
	if strings.Contains(shown.String(), "activating") {
		t.Error("a live line is longer than the terminal is wide")
	}
}

// In the short form, a live line shows what the run does, and tables show the nodes.
func TestBriefOutput(t *testing.T) {
	p, _, shown, end := terminalFor(t, 80, 10)
	p.Brief()
	p.Colour()
	p.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: "identify", Message: "evaluating"})
	p.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: "identify", Message: "evaluated 1 of 3 systems", Done: 1, Total: 3})
	waitFor(t, func() bool { return strings.Contains(shown.String(), "evaluated 1 of 3 systems, 0s") })
	p.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: "apply", Message: "applying"})
	p.Event(tfhosts.Event{Kind: tfhosts.EventRollout, Total: 4})
	p.Event(step("a", "activate.wait"))
	p.Event(tfhosts.Event{Kind: tfhosts.EventNotice, Node: "a", Op: "activate.wait", Message: "starting b.service \x1b[2J"})
	p.Event(tfhosts.Event{Kind: tfhosts.EventNotice, Node: "a", Op: "connect.hostkey", Message: "a new key"})
	p.Event(tfhosts.Event{Kind: tfhosts.EventDiff, Node: "a", Op: "plan", Message: "old -> new", Diff: &tfhosts.Diff{}})
	waitFor(t, func() bool {
		return strings.Contains(shown.String(), "a   activating, 0s: starting b.service ?[2J") && strings.Contains(shown.String(), "applying, 0s")
	})
	p.Event(verdict("a"))
	p.Event(tfhosts.Event{Kind: tfhosts.EventWarning, Message: "careful"})
	p.Event(tfhosts.Event{Kind: tfhosts.EventPhase, Op: "migrate", Message: "moving the state"})
	waitFor(t, func() bool { return strings.Contains(shown.String(), "[#####...............] 1 of 4 done; applying") })
	got := end()
	if diff := cmp.Diff("tf-hosts: a: a new key\ntf-hosts: warning: careful\ntf-hosts: [migrate] moving the state\n", got.String()); diff != "" {
		t.Errorf("the screen (-want +got):\n%s", diff)
	}
	if c := got.Rows[1][len("tf-hosts: ")]; c.Style == "" {
		t.Error("the warning has no colour")
	}
}

func TestShare(t *testing.T) {
	for want, n := range map[string][2]int64{
		"12 of 40 MiB": {12 << 20, 40 << 20}, "0.3 of 1.2 GiB": {300 << 20, 1200 << 20}, "5 of 700 B": {5, 700}, "0.0 of 2.0 KiB": {0, 2048},
	} {
		if got := share(n[0], n[1]); got != want {
			t.Errorf("share(%d) = %q, want %q", n, got, want)
		}
	}
}

func waitFor(t *testing.T, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(20 * time.Second); !done(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out")
		}
	}
}

// A log does not have the lines of a build, and CI systems kill jobs that print nothing.
func TestHeartbeatDuringABuild(t *testing.T) {
	var b strings.Builder
	p := NewPrinter(&b)
	p.Brief()
	p.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: "build", Message: "building 2 systems"})
	<-p.queue.add(p.tick)
	<-p.queue.add(p.tick)
	p.Close()
	if n := strings.Count(b.String(), "building 2 systems"); n != 2 {
		t.Errorf("%d lines for two heartbeats:\n%s", n, b.String())
	}
}

func TestWaitSaysWhenTheHostRollsBack(t *testing.T) {
	now := time.Now()
	p := &progress{now: func() time.Time { return now }, nodes: map[string]*running{}}
	p.event(step("web", "activate.reconnect"))
	p.event(tfhosts.Event{Kind: tfhosts.EventWait, Node: "web", Message: "cannot log in", Rollback: now.Add(90 * time.Second)})
	now = now.Add(50 * time.Second)
	if text := p.heartbeat(); !strings.Contains(text, "cannot log in") || !strings.Contains(text, "40s") {
		t.Errorf("during the wait: %q", text)
	}
	if p.event(tfhosts.Event{Kind: tfhosts.EventWait, Node: "web"}); strings.Contains(p.heartbeat(), "cannot log in") {
		t.Errorf("after the wait: %q", p.heartbeat())
	}
}
