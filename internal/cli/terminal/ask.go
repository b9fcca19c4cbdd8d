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
	return strings.TrimSpace(answer), err
}

// Answer asks a question in the middle of a run. All other output waits for the answer, and the terminal does not show a secret one.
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
	answer := make(chan string, 1)
	go func() {
		line, whole := readLine(stdin)
		if whole { // the terminal shows the Enter of the user
			p.queue.add(func() { p.asked = false })
		}
		answer <- line
	}() // ends with the process: a read cannot be cancelled
	select {
	case line := <-answer:
		return line, nil
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}

// readLine reads a line and nothing after it, because the next question has its own answer. whole is false if the input
// ends before the line does.
func readLine(r io.Reader) (text string, whole bool) {
	var line []byte
	for b := make([]byte, 1); ; {
		n, err := r.Read(b)
		if n == 1 && b[0] != '\n' {
			line = append(line, b[0])
		} else if n == 1 || err != nil {
			return string(line), n == 1
		}
	}
}
