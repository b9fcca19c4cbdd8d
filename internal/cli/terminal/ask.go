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
	p.questions.Lock()
	defer p.questions.Unlock()
	p.queue.add(func() { p.progress.run = nil })
	answer, err := p.prompt(ctx, stdin, question, false)
	return strings.TrimSpace(answer), err
}

// Secret asks for a password on a terminal, which does not show it. All other output waits for the answer.
func (p *Printer) Secret(ctx context.Context, tty *os.File, question string) (_ string, err error) {
	p.questions.Lock()
	defer p.questions.Unlock()
	fd := int(tty.Fd())
	before, err := unix.IoctlGetTermios(fd, getTermios)
	if err == nil {
		silent := *before
		silent.Lflag &^= unix.ECHO
		err = unix.IoctlSetTermios(fd, flushAndSetTermios, &silent)
	}
	if err != nil {
		return "", fmt.Errorf("turning off the echo of the terminal: %w", err)
	}
	defer func() { err = errors.Join(err, unix.IoctlSetTermios(fd, flushAndSetTermios, before)) }()
	defer p.queue.add(func() {
		held := p.held.Bytes()
		p.held, p.asked = nil, false
		p.print(held)
	})
	return p.prompt(ctx, tty, question, true)
}

func (p *Printer) prompt(ctx context.Context, stdin io.Reader, question string, secret bool) (string, error) {
	p.wait()
	<-p.queue.add(func() {
		p.progress.asking = true
		p.print([]byte(wrapHint("tf-hosts: ", tfhosts.Say(tfhosts.Printable(question)), p.width()) + " "))
		if p.asked = !secret; secret {
			p.held = bytes.NewBufferString("\n") // the terminal does not show the Enter either
		}
	})
	defer p.queue.add(func() { p.progress.asking = false })
	answer := make(chan string, 1)
	go func() {
		line, whole := readLine(stdin)
		if whole { // the terminal shows the Enter of the user
			p.queue.add(func() { p.asked = false })
		}
		answer <- line
	}() // ends with the process: a read from a terminal cannot be cancelled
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
