package terminal

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/creack/pty"
)

// desk is a terminal with a Printer, at which the test reads and types.
type desk struct {
	printer       *Printer
	tty, keyboard *os.File
	shown         lockedBuffer
}

func newDesk(t *testing.T) *desk {
	t.Helper()
	master, tty, err := pty.Open()
	if err != nil {
		t.Fatal(err)
	}
	d := &desk{printer: NewPrinter(Filter(tty)), tty: tty, keyboard: master}
	var reading sync.WaitGroup
	reading.Go(func() { _, _ = io.Copy(&d.shown, master) }) // ends with EIO when the tty is closed
	t.Cleanup(func() {
		d.printer.Close()
		_ = tty.Close()
		reading.Wait()
		_ = master.Close()
	})
	return d
}

func (d *desk) await(t *testing.T, text string) {
	t.Helper()
	waitFor(t, func() bool { return strings.Contains(d.shown.String(), text) })
}

func (d *desk) press(t *testing.T, keys string) {
	t.Helper()
	if _, err := d.keyboard.WriteString(keys); err != nil {
		t.Fatal(err)
	}
}

func TestEndOfInputIsNoAnswer(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	for keys, want := range map[string]error{"\n": nil, "\x04": ErrNoAnswer} {
		d.press(t, keys)
		if _, err := d.printer.Answer(t.Context(), d.tty, "region:", false); !errors.Is(err, want) {
			t.Errorf("%q: %v, want %v", keys, err, want)
		}
	}
}

func TestProgramThatGoesOnWithdrawsItsQuestion(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `exec >/dev/tty
		printf 'dialing '; read -r _; echo connected
		printf 'code: '; read -r code </dev/tty
		[ "$code $(git config credentialCache.ignoreSIGHUP) $(git config a.b)" = '4711 true c' ]`)
	cmd.Env = append(os.Environ(), "GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=a.b", "GIT_CONFIG_VALUE_0=c")
	goOn, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	defer d.printer.Attend(t.Context(), d.tty)(cmd, nil)()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	d.await(t, "dialing")
	_ = goOn.Close()
	d.await(t, "code:")
	d.press(t, "4711\n")
	if err := cmd.Wait(); err != nil {
		t.Errorf("%v\n%s", err, d.shown.String())
	}
}

func TestQuestionStaysWhileOnlyTheCursorMoves(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `exec 3>&1 <>/dev/tty >/dev/tty
		for text in 'code:' ' \b' '\033[?25h'; do printf "$text"; sleep 0.3; done # longer than pauseAfterQuestion
		exec 3>&-
		read -r code; echo "got $code"; read -r _`)
	drawing, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	defer d.printer.Attend(t.Context(), d.tty)(cmd, nil)()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test kills it
	_, _ = io.Copy(io.Discard, drawing)
	d.await(t, "code:")
	d.press(t, "4711\n")
	d.await(t, "got 4711")
}

func TestTerminalIsNotLentDuringAQuestion(t *testing.T) {
	t.Parallel()
	d := newDesk(t)
	var asking sync.WaitGroup
	asking.Go(func() { _, _ = d.printer.Answer(t.Context(), d.tty, "region:", false) })
	d.await(t, "region:")
	ctx, cancel := context.WithTimeout(t.Context(), pauseAfterQuestion)
	defer cancel()
	if _, err := d.printer.Lend(ctx); err == nil {
		t.Error("two readers would share one answer")
	}
	d.press(t, "north\n")
	asking.Wait()
	if _, err := d.printer.Lend(t.Context()); err != nil {
		t.Error(err)
	}
}
