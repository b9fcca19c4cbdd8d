package keys

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
)

// atOnce is how many commands and evaluations of keys run at the same time.
const atOnce = 4

// Sources reads keys from their sources. It reads each source once, so a run deploys what its plan has compared, and
// asks for a passphrase only once. It is safe for concurrent use.
type Sources struct {
	dir   string
	slots chan struct{}
	// terminal is held by a command that may ask for a passphrase.
	terminal sync.Mutex
	borrow   Terminal
	// results has a func() ([]byte, error) for each source.
	results sync.Map
}

// Terminal lends the user's terminal: nothing else asks there until giveBack. A command needs the real one, because gpg's pinentry draws on it.
type Terminal func(ctx context.Context) (tty *os.File, giveBack func(), err error)

// NewSources returns Sources whose commands run in dir. borrow is nil if nobody is at a terminal.
func NewSources(dir string, borrow Terminal) *Sources {
	return &Sources{dir: dir, borrow: borrow, slots: make(chan struct{}, atOnce)}
}

// Read returns the keys of a node, sorted by name. A key whose source fails has an error in place of its content.
func (s *Sources) Read(ctx context.Context, node string, keys map[string]tfhosts.Key, events tfhosts.Events) []tfhosts.KeyFile {
	var files []tfhosts.KeyFile
	for _, name := range tfhosts.SortedNames(keys) {
		f := tfhosts.KeyFile{Name: name, Key: keys[name]}
		source := fmt.Sprintf("%q %q %q", f.File, f.Command, f.Env)
		if f.Text != nil {
			source = node + " " + name
		}
		once, _ := s.results.LoadOrStore(source, sync.OnceValues(func() ([]byte, error) { return refuseEmpty(s.read(ctx, f, events)) }))
		f.Content, f.Err = once.(func() ([]byte, error))()
		files = append(files, f)
	}
	return files
}

// refuseEmpty turns a key that has only white space into an error. A failed "sops -d >key" leaves such a file, a pipeline succeeds
// even if its first command fails, and in CI, a secret that does not exist is empty.
func refuseEmpty(content []byte, err error) ([]byte, error) {
	if err == nil && isBlank(content) {
		return nil, errEmpty
	}
	return content, err
}

var errEmpty = errors.New("the key is empty")

func isBlank(content []byte) bool { return len(bytes.TrimSpace(content)) == 0 }

func (s *Sources) read(ctx context.Context, f tfhosts.KeyFile, events tfhosts.Events) ([]byte, error) {
	switch {
	case f.File != "":
		content, err := setup.ReadInput(ctx, f.File)
		if errors.Is(err, os.ErrNotExist) && strings.HasPrefix(f.File, "/nix/store/") {
			err = fmt.Errorf("%w; a flake has only the files that Git tracks, so write the absolute path as a string", err)
		}
		return content, err
	case f.Env != "":
		if value := os.Getenv(f.Env); value != "" {
			return []byte(value), nil
		}
		return nil, fmt.Errorf("the variable %s is not set, or empty", f.Env)
	}
	s.slots <- struct{}{}
	defer func() { <-s.slots }()
	if f.Text != nil {
		return f.Text(ctx)
	}
	return s.readCommand(ctx, f, events)
}

// readCommand runs the command of a key, which may ask the user.
func (s *Sources) readCommand(ctx context.Context, f tfhosts.KeyFile, events tfhosts.Events) ([]byte, error) {
	cmd := exec.CommandContext(ctx, f.Command[0], f.Command[1:]...)
	cmd.Dir = s.dir
	cmd.Stderr = io.Discard
	if s.borrow != nil {
		tty, giveBack, err := s.borrow(ctx)
		if err != nil {
			return nil, err
		}
		defer giveBack()
		asked := &questions{tty: tty}
		defer asked.withdraw()
		cmd.Stdin = tty
		cmd.Stderr = asked
	}
	if tty, err := os.Open("/dev/tty"); err == nil {
		_ = tty.Close() // it only had to exist
		s.terminal.Lock()
		defer s.terminal.Unlock()
		events.Wait("keys.command", "waiting for the command of the key "+f.Name)
		defer events.Wait("keys.command", "")
	}
	events.Step("keys.command", "running the command of the key "+f.Name)
	return outputOf(cmd)
}

// questions shows what a command asks on stderr, as "read -p" does. It hides the other lines, which may have secrets.
type questions struct {
	tty   io.Writer
	timer *time.Timer
}

func (q *questions) Write(text []byte) (int, error) {
	const silence = 300 * time.Millisecond
	q.withdraw()
	if question := host.Tail(text, 1); tfhosts.IsQuestion(string(text)) {
		q.timer = time.AfterFunc(silence, func() {
			_, _ = fmt.Fprint(q.tty, tfhosts.Printable(question)+" ") // without the terminal, the command fails too
		})
	}
	return len(text), nil
}

func (q *questions) withdraw() {
	if q.timer != nil {
		q.timer.Stop()
	}
}

// outputOf runs a command. The error names only the program, because its arguments may be secret.
func outputOf(cmd *exec.Cmd) ([]byte, error) {
	var stdout, stderr bytes.Buffer
	cmd.Stdout = &stdout
	cmd.Stderr = io.MultiWriter(cmd.Stderr, &stderr)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // so that it can turn the echo on again
	cmd.WaitDelay = 2 * time.Second                                       // an agent that the command has started may keep the pipes open
	err := cmd.Run()
	if err == nil || errors.Is(err, exec.ErrWaitDelay) {
		if !isBlank(stdout.Bytes()) {
			return stdout.Bytes(), nil
		}
		err = errEmpty // stderr may have the reason
	}
	message := stderr.Bytes()
	for line := range bytes.Lines(stdout.Bytes()) { // a shell with "set -x" repeats what it prints
		line = bytes.TrimSpace(line)
		if len(line) > 0 {
			message = bytes.ReplaceAll(message, line, []byte("…"))
		}
	}
	if reason := host.Tail(message, 3); reason != "" {
		err = fmt.Errorf("%w: %s", err, reason)
	}
	return nil, fmt.Errorf("running %q: %w", cmd.Args[0], err)
}
