package terminal

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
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
		// The end of the program hangs up its terminal, and git's cache of credentials would forget the answers.
		cmd.Env = withGitSetting(cmd.Environ(), "credentialCache.ignoreSIGHUP", "true")

		ctx, cancel := context.WithCancel(ctx)
		ask := func(ctx context.Context, question string) (string, error) {
			if onQuestion != nil {
				defer onQuestion()()
			}
			return p.Answer(ctx, tty, question, hidesInput(theirs))
		}
		var relaying sync.WaitGroup
		relaying.Go(func() { p.relay(ctx, ours, theirs, ask) })
		return func() {
			cancel()
			_ = ours.Close() // the program has ended, so nothing is lost
			relaying.Wait()
			_ = theirs.Close()
		}
	}
}

// relay shows what a program writes to its terminal, and types the answers, until that terminal is closed. A program that writes more
// has not waited, so that withdraws its question.
func (p *Printer) relay(ctx context.Context, ours, theirs *os.File, ask func(ctx context.Context, question string) (string, error)) {
	const endOfInput = "\x04"
	text, err := readText(ours)
	for err == nil {
		waits, withdraw := context.WithCancel(ctx)
		var asking sync.WaitGroup
		typed := ""
		switch shown := strings.TrimSpace(text); {
		case shown == "":
		case tfhosts.IsQuestion(text) || hidesInput(theirs):
			asking.Go(func() {
				if answer, err := ask(waits, shown); err == nil {
					typed = answer + "\n"
				} else if waits.Err() == nil || ctx.Err() != nil {
					typed = endOfInput
				}
				_, _ = ours.WriteString(typed) // the program may have given up
			})
		default:
			p.Notice(shown)
		}
		text, err = readText(ours)
		withdraw()
		asking.Wait()
		text = strings.TrimPrefix(text, typed) // the echo
	}
}

// withGitSetting adds a setting to those that an environment gives to git. See ENVIRONMENT in git-config(1).
func withGitSetting(environ []string, key, value string) []string {
	count := 0
	for _, kv := range environ {
		if text, ok := strings.CutPrefix(kv, "GIT_CONFIG_COUNT="); ok {
			count, _ = strconv.Atoi(text) // empty means none
		}
	}
	return append(environ,
		fmt.Sprintf("GIT_CONFIG_KEY_%d=%s", count, key),
		fmt.Sprintf("GIT_CONFIG_VALUE_%d=%s", count, value),
		fmt.Sprintf("GIT_CONFIG_COUNT=%d", count+1))
}

// readText returns the next text that would change the screen. A program that only moves or shows its cursor still waits for its answer.
func readText(f *os.File) (string, error) {
	for {
		text, err := readUntilPause(f)
		if err != nil || strings.Trim(text, " \a\b") != "" {
			return text, err
		}
	}
}

// readUntilPause waits for a text, and returns it without colours when nothing more follows.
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
	return nix.WithoutColours(strings.ReplaceAll(string(text[:length]), "\r", "")), nil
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
