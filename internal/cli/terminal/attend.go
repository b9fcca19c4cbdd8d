package terminal

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// ssh, git and sudo ask on /dev/tty, whatever their stdin and stderr are. On the user's terminal, the live lines would erase such a question, two
// programs would fight for one answer, and no time limit would know that a person is typing. So each program gets a pseudo-terminal as its
// /dev/tty, and the Printer asks in its place.

// pauseAfterQuestion is how long a program must be silent before its text counts as complete.
const pauseAfterQuestion = 100 * time.Millisecond

// Attend returns the function that passes the questions of programs to the user at tty, until ctx ends.
func (p *Printer) Attend(ctx context.Context, tty *os.File) tfhosts.Attend {
	return func(cmd *exec.Cmd, onQuestion func() func()) (end func()) {
		ours, theirs, err := openPseudoTerminal()
		if err != nil { // most programs ask nothing
			return func() {}
		}
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true, Ctty: 3 + len(cmd.ExtraFiles)}
		cmd.ExtraFiles = append(cmd.ExtraFiles, theirs)

		ctx, cancel := context.WithCancel(ctx)
		ask := func(question string) (string, error) {
			if onQuestion != nil {
				defer onQuestion()()
			}
			return p.Answer(ctx, tty, question, hidesInput(theirs))
		}
		var relaying sync.WaitGroup
		relaying.Go(func() { p.relay(ours, theirs, ask) })
		return func() {
			cancel()
			_ = ours.Close() // the program has ended, so nothing is lost
			relaying.Wait()
			_ = theirs.Close()
		}
	}
}

// relay shows what a program writes to its terminal, and types the answers, until that terminal is closed.
func (p *Printer) relay(ours, theirs *os.File, ask func(question string) (string, error)) {
	const endOfInput = "\x04"
	echo := ""
	for {
		text, err := readUntilPause(ours)
		if err != nil {
			return
		}
		text = strings.TrimPrefix(nix.WithoutColours(strings.ReplaceAll(text, "\r", "")), echo)
		echo = ""
		switch shown := strings.TrimSpace(text); {
		case shown == "":
		case isQuestion(text) || hidesInput(theirs):
			answer, err := ask(shown)
			echo = answer + "\n"
			if err != nil {
				echo = endOfInput
			}
			_, _ = ours.WriteString(echo) // the program may have given up
		default:
			p.Notice(shown)
		}
	}
}

// isQuestion reports whether a program that has printed a text probably waits for an answer.
func isQuestion(text string) bool {
	sentence := strings.TrimSpace(text)
	return !strings.HasSuffix(text, "\n") || strings.HasSuffix(sentence, ":") || strings.HasSuffix(sentence, "?")
}

// readUntilPause waits for a text, and returns it when nothing more follows.
func readUntilPause(f *os.File) (string, error) {
	text := make([]byte, 16<<10)
	length := 0
	for deadline := (time.Time{}); length < len(text); deadline = time.Now().Add(pauseAfterQuestion) {
		if err := f.SetReadDeadline(deadline); err != nil {
			return "", err
		}
		n, err := f.Read(text[length:])
		if os.IsTimeout(err) {
			break
		} else if err != nil {
			return "", err
		}
		length += n
	}
	return string(text[:length]), nil
}

// openPseudoTerminal is pty.Open, but a deadline or Close ends a read from our side.
func openPseudoTerminal() (ours, theirs *os.File, err error) {
	blocking, theirs, err := pty.Open()
	if err != nil {
		return nil, nil, err
	}
	defer blocking.Close()
	fd, err := unix.FcntlInt(blocking.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		_ = theirs.Close() // it was never used
		return nil, nil, err
	}
	_ = unix.SetNonblock(fd, true) // fails only for a closed file
	return os.NewFile(uintptr(fd), blocking.Name()), theirs, nil
}

// hidesInput reports whether a terminal does not show what the user types, as during a question for a password.
func hidesInput(tty *os.File) bool {
	settings, err := unix.IoctlGetTermios(int(tty.Fd()), getTermios)
	return err == nil && settings.Lflag&unix.ECHO == 0
}
