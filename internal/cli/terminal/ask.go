package terminal

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Ask prints a question, reads the answer from stdin, and reports whether it is "yes" or "y". If ctx
// ends first, it returns the cause.
func (p *Printer) Ask(ctx context.Context, stdin io.Reader, question string) (bool, error) {
	answer, err := p.Prompt(ctx, stdin, question+` Enter "yes" to continue:`)
	return IsYes(answer), err
}

// IsYes reports whether an answer is "yes" or "y".
func IsYes(answer string) bool {
	return strings.EqualFold(answer, "yes") || strings.EqualFold(answer, "y")
}

// Prompt asks a question like Ask, and returns the answer without the spaces around it. It is
// empty if stdin has ended.
func (p *Printer) Prompt(ctx context.Context, stdin io.Reader, question string) (string, error) {
	if err := p.questions.Acquire(ctx, 1); err != nil {
		return "", context.Cause(ctx)
	}
	defer p.questions.Release(1)
	p.queue.add(func() { p.progress.run = nil })
	answer, err := p.prompt(ctx, stdin, question, func() { p.asked = true })
	if errors.Is(err, ErrNoAnswer) { // a pipe may end without a newline
		err = nil
	}
	return strings.TrimSpace(answer), err
}

// ErrNoAnswer means that the user has pressed Ctrl-D in place of Enter.
var ErrNoAnswer = errors.New("the question was not answered")

// Lend lets another program use the terminal: until giveBack, the Printer asks nothing. It waits for the answer to an open question.
func (p *Printer) Lend(ctx context.Context) (giveBack func(), _ error) {
	if err := p.questions.Acquire(ctx, 1); err != nil {
		return nil, context.Cause(ctx)
	}
	return func() { p.questions.Release(1) }, nil
}

// Answer asks a question in the middle of a run. All other output waits for the answer, and the terminal does not show a secret one.
// The error is ErrNoAnswer, or the cause of ctx.
func (p *Printer) Answer(ctx context.Context, tty *os.File, question string, isSecret bool) (_ string, err error) {
	if err := p.questions.Acquire(ctx, 1); err != nil {
		return "", context.Cause(ctx)
	}
	defer p.questions.Release(1)
	<-p.queue.add(func() { // while the echo is on, so that the live lines are removed
		p.progress.asking = true
		p.print(nil)
	})
	defer p.queue.add(func() {
		held := p.held
		p.held = nil
		p.progress.asking = false
		if held != nil {
			p.print(held.Bytes())
		}
	})
	enter := ""
	if isSecret {
		enter = "\n" // the terminal does not show that either
		restore, failure := hideInput(tty)
		if failure != nil {
			return "", fmt.Errorf("turning off the echo of the terminal: %w", failure)
		}
		defer func() { err = errors.Join(err, restore()) }()
	}
	return p.prompt(ctx, tty, question, func() { p.held = bytes.NewBufferString(enter) })
}

func hideInput(tty *os.File) (restore func() error, _ error) {
	fd := int(tty.Fd())
	before, err := unix.IoctlGetTermios(fd, getTermios)
	if err != nil {
		return nil, err
	}
	silent := *before
	silent.Lflag &^= unix.ECHO
	restore = func() error { return unix.IoctlSetTermios(fd, flushAndSetTermios, before) }
	return restore, unix.IoctlSetTermios(fd, flushAndSetTermios, &silent)
}

// awaitLine waits until the user has typed a line. A read cannot be cancelled, and one that outlives its question would take the next answer.
func awaitLine(ctx context.Context, tty *os.File) error {
	for fd := int(tty.Fd()); ctx.Err() == nil; {
		var readable unix.FdSet // on macOS, poll does not support terminals
		readable.Set(fd)
		n, err := unix.Select(fd+1, &readable, nil, nil, &unix.Timeval{Usec: 100_000})
		if n != 0 && !errors.Is(err, unix.EINTR) {
			return nil // the read reports an error
		}
	}
	return context.Cause(ctx)
}

// prompt prints a question and returns the answer. shown runs in the queue, right after the question.
func (p *Printer) prompt(ctx context.Context, stdin io.Reader, question string, shown func()) (string, error) {
	p.wait()
	<-p.queue.add(func() {
		p.progress.asking = true
		p.print([]byte(wrapHint("tf-hosts: ", tfhosts.Say(tfhosts.Printable(question)), p.width()) + " "))
		shown()
	})
	defer p.queue.add(func() { p.progress.asking = false })
	if tty, ok := stdin.(*os.File); ok && Is(tty) {
		if err := awaitLine(ctx, tty); err != nil {
			return "", err
		}
	}
	var line string
	read := make(chan error, 1)
	go func() { // ends with the process: a read cannot be cancelled
		var err error
		if line, err = readLine(stdin); err == nil { // the terminal shows the Enter of the user
			p.queue.add(func() { p.asked = false })
		}
		read <- err
	}()
	select {
	case err := <-read:
		return line, err
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}

// readLine reads a line and nothing after it, because the next question has its own answer. If the input ends first, it returns
// what it has read, and ErrNoAnswer.
func readLine(r io.Reader) (string, error) {
	var line []byte
	for b := make([]byte, 1); ; line = append(line, b[0]) {
		if _, err := io.ReadFull(r, b); err != nil {
			return string(line), ErrNoAnswer
		}
		if b[0] == '\n' {
			return string(line), nil
		}
	}
}
