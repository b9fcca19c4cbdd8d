package terminal

import (
	"context"
	"io"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Ask prints a question, reads the answer from stdin, and reports whether it is "yes" or "y". If ctx
// ends first, it returns the cause.
func (p *Printer) Ask(ctx context.Context, stdin io.Reader, question string) (bool, error) {
	answer, err := p.Prompt(ctx, stdin, question+` Enter "yes" to continue:`)
	return strings.EqualFold(answer, "yes") || strings.EqualFold(answer, "y"), err
}

// Prompt asks a question like Ask, and returns the answer without the spaces around it. It is
// empty if stdin has ended.
func (p *Printer) Prompt(ctx context.Context, stdin io.Reader, question string) (string, error) {
	p.wait()
	<-p.queue.add(func() {
		p.progress.run, p.progress.asking = nil, true
		p.print([]byte(wrapHint("tf-hosts: ", tfhosts.Say(tfhosts.Printable(question)), p.width()) + " "))
		p.asked = true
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
			return strings.TrimSpace(string(line)), n == 1
		}
	}
}
