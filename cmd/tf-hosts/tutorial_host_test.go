package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"

	"fediversity.eu/tf-hosts/internal/testbed/emulator"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// fence is a fenced code block of a page.
type fence struct {
	info, text string
	line       int
}

// fences returns the code blocks of a Markdown text in order. Those in a list are indented.
func fences(t testing.TB, text string) []fence {
	t.Helper()
	var all []fence
	open, indent := false, ""
	for i, line := range strings.Split(text, "\n") {
		if !open {
			indent = line[:len(line)-len(strings.TrimLeft(line, " "))]
		}
		line = strings.TrimPrefix(line, indent)
		info, isFence := strings.CutPrefix(line, "```")
		switch {
		case isFence && !open:
			all, open = append(all, fence{info: info, line: i + 1}), true
		case isFence && info != "":
			t.Fatalf("line %d: a block begins within another", i+1)
		case isFence:
			open = false
		case open:
			all[len(all)-1].text += line + "\n"
		}
	}
	if open {
		t.Fatal("the last block has no end")
	}
	return all
}

// pattern returns an expression that must match a whole output of the tutorial. "…" in a line
// matches any text, and on its own line any number of lines.
func pattern(text string) *regexp.Regexp {
	var b strings.Builder
	b.WriteString("^")
	for _, line := range strings.SplitAfter(text, "\n") {
		if line == "…\n" {
			b.WriteString(`(?:.*\n)*?`)
			continue
		}
		b.WriteString(strings.ReplaceAll(regexp.QuoteMeta(line), "…", ".*"))
	}
	return regexp.MustCompile(b.String() + "$")
}

// The commands of the tutorial print what the page shows. A block without an output block must print nothing.
// "first terminal" is a shell that stays open.
func TestSlowTutorial(t *testing.T) {
	t.Parallel()
	fleettest.Require(t)
	page, err := os.ReadFile(filepath.Join("..", "..", "docs", "tutorial", "first-fleet.md"))
	if err != nil {
		t.Fatal(err)
	}
	checkout := freshCheckout(t)
	first, second := newTerminal(t, checkout), newTerminal(t, checkout)
	blocks := fences(t, string(page))
	first.enter(blocks[0].text)
	first.await(blocks[0].line, pattern(blocks[1].text))
	second.follow(blocks[2:], func(fence) bool { return false })
}

// The first tutorial works as written. The system is a stand-in, which gets the changes that the page shows for NixOS.
func TestSlowFirstTutorial(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Name: "web1"}}})
	n := newNewcomer(t, fleet)
	hello := []string{"hello-2.12"}
	changes := []fleettest.ClosureSpec{
		{Name: "web1"},
		{Name: "web1", Packages: hello},
		{Name: "web1", Packages: hello, Behaviour: map[string]fleettest.Behaviour{"activate": {Shell: "systemctl stop ssh.socket ssh"}}},
	}
	change := func(fence) bool {
		if _, err := fleettest.NewClosure(filepath.Join(n.repo, "web1"), changes[0]); err != nil {
			t.Fatal(err)
		}
		n.flake(`{ outputs = _: { nixosConfigurations = { web1 = import ./web1; other = { }; }; }; }`)
		if changes = changes[1:]; len(changes) == 0 {
			n.types(`sed -i s/"redeploy_drifted"/"limits":{"guard":5},&/ tf-hosts.json`)
		}
		return true
	}
	change(fence{})
	page := strings.ReplaceAll(readFile(t, filepath.Join(repository, "docs", "tutorial", "first-deploy.md")), "203.0.113.10", fleet.Hosts[0].Addr())
	n.environ = append(n.environ, "TERM=xterm")
	openTerminal(t, n.command("bash", "--norc"), n.repo).follow(fences(t, page), change)
}

// follow types each "sh" block, and compares its output with the "text" block after it. other acts on the remaining blocks, and reports
// whether it knows them.
func (term *shell) follow(blocks []fence, other func(fence) bool) {
	term.t.Helper()
	ran := 0
	for i, b := range blocks {
		switch {
		case b.info == "sh":
			want := ""
			if i+1 < len(blocks) && blocks[i+1].info == "text" {
				want = blocks[i+1].text
			}
			term.enter(b.text)
			term.compare(b.line, pattern(want))
			ran++
		case b.info == "text" && i > 0 && blocks[i-1].info == "sh":
		case !other(b):
			term.t.Fatalf("line %d: a block of the unknown kind %q", b.line, b.info)
		}
	}
	if ran < 2 {
		term.t.Errorf("the page has %d blocks of commands", ran)
	}
}

// freshCheckout copies the files of the repository, like a clone.
func freshCheckout(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	root := filepath.Join("..", "..")
	list := exec.Command("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	list.Dir = root
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range strings.Split(strings.TrimRight(string(out), "\x00"), "\x00") {
		info, err := os.Lstat(filepath.Join(root, name))
		if os.IsNotExist(err) {
			continue // removed and not committed
		}
		if err != nil {
			t.Fatal(err)
		}
		b, err := os.ReadFile(filepath.Join(root, name))
		if err == nil {
			err = os.MkdirAll(filepath.Join(dir, filepath.Dir(name)), 0o755)
		}
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, name), b, info.Mode().Perm())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// shell is a bash that stays open. Its output is what a person sees on a terminal with 100 columns.
type shell struct {
	t      *testing.T
	stdin  io.Writer
	lines  chan string
	script string
	blocks int
}

const blockEnd = "-- the block has ended with "

// newTerminal opens a shell in dir. environ overrides its environment.
func newTerminal(t *testing.T, dir string, environ ...string) *shell {
	t.Helper()
	home := t.TempDir()
	bash := exec.Command("bash", "--norc")
	bash.Dir = dir
	// The home is that of a new user, except for programs that were already downloaded and built.
	bash.Env = []string{"HOME=" + home, "PATH=" + os.Getenv("PATH"), "TERM=xterm"}
	cache, err := fleettest.CacheDir()
	if err != nil {
		t.Fatal(err)
	}
	bash.Env = append(bash.Env, "TF_HOSTS_CACHE="+cache)
	out, err := exec.Command("go", "env", "GOCACHE", "GOMODCACHE", "GOPROXY", "GOFLAGS").Output()
	if err != nil {
		t.Fatal(err)
	}
	values := strings.Split(string(out), "\n")
	for i, name := range []string{"GOCACHE", "GOMODCACHE", "GOPROXY", "GOFLAGS"} {
		bash.Env = append(bash.Env, name+"="+values[i])
	}
	bash.Env = append(bash.Env, environ...)
	bash.SysProcAttr = &syscall.SysProcAttr{}
	return openTerminal(t, bash, home)
}

// openTerminal starts a shell, which reads its blocks from files in dir.
func openTerminal(t *testing.T, bash *exec.Cmd, dir string) *shell {
	t.Helper()
	stdin, err := bash.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	r, w, err := pty.Open()
	if err != nil {
		t.Fatal(err)
	}
	if err := pty.Setsize(w, &pty.Winsize{Rows: terminalRows, Cols: 100}); err != nil {
		t.Fatal(err)
	}
	bash.Stdout, bash.Stderr = w, w
	bash.SysProcAttr.Setpgid = true
	if err := bash.Start(); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil { // the shell has its own
		t.Fatal(err)
	}
	term := &shell{t: t, stdin: stdin, lines: make(chan string, 10000), script: filepath.Join(dir, "block.sh")}
	read := make(chan struct{})
	go func() {
		defer close(read)
		defer close(term.lines)
		for in := bufio.NewReader(r); ; {
			line, err := in.ReadString('\n')
			if line != "" {
				term.lines <- line
			}
			if err != nil {
				return
			}
		}
	}()
	t.Cleanup(func() {
		// Press Ctrl-C for programs that are still running, and then end the shell.
		_ = syscall.Kill(-bash.Process.Pid, syscall.SIGINT)
		_ = stdin.Close()
		_ = bash.Wait()
		<-read
		_ = r.Close()
	})
	return term
}

// enter types a block of commands.
func (term *shell) enter(text string) {
	term.t.Helper()
	term.blocks++
	script := fmt.Sprintf("%s.%d", term.script, term.blocks)
	if err := os.WriteFile(script, []byte(text), 0o644); err != nil {
		term.t.Fatal(err)
	}
	// The shell itself reads the block, so that its directory and variables stay.
	if _, err := fmt.Fprintf(term.stdin, ". %s </dev/null; echo '%s'$?\n", script, blockEnd); err != nil {
		term.t.Fatal(err)
	}
}

const terminalRows = 50

// screen returns what the terminal shows after it received a text. Long lines are not wrapped.
func screen(t *testing.T, text string) string {
	t.Helper()
	s, err := emulator.Show(text, 10000, terminalRows)
	if err != nil {
		t.Fatalf("%v in:\n%s", err, text)
	}
	return strings.TrimPrefix(s.String(), "\n")
}

// await waits until the output so far is the one of the page.
func (term *shell) await(line int, want *regexp.Regexp) {
	term.t.Helper()
	limit := time.After(10 * time.Minute)
	got := ""
	for !want.MatchString(screen(term.t, got)) {
		select {
		case next, ok := <-term.lines:
			if !ok || strings.HasPrefix(next, blockEnd) {
				term.t.Fatalf("line %d: the commands ended before they printed what the page shows:\n%s", line, got)
			}
			got += next
		case <-limit:
			term.t.Fatalf("line %d: the output is not the page's:\n%s", line, got)
		}
	}
}

// compare waits until the block ends, which must succeed, and compares its whole output.
func (term *shell) compare(line int, want *regexp.Regexp) {
	term.t.Helper()
	got := ""
	for next := range term.lines {
		if before, code, ended := strings.Cut(next, blockEnd); ended {
			got = screen(term.t, got+before)
			if code != "0\r\n" {
				term.t.Fatalf("line %d: exit %safter:\n%s", line, code, got)
			}
			if !want.MatchString(got) {
				term.t.Fatalf("line %d: the output is not the page's:\n%s", line, got)
			}
			return
		}
		got += next
	}
	term.t.Fatalf("line %d: the shell ended after:\n%s", line, got)
}

// The pattern matches only the output that the page shows.
func TestPatternOfAnOutput(t *testing.T) {
	for _, tt := range []struct {
		page, output string
		want         bool
	}{
		{"a\n", "a\n", true},
		{"a\n", "a\nb\n", false},
		{"a\n", "", false},
		{"", "a\n", false},
		{"a\n…\nd\n", "a\nb\nc\nd\n", true},
		{"a\n…\nd\n", "a\nd\n", true},
		{"a\n…\nd\n", "a\nb\nc\n", false},
		{"a … c\n", "a b c\n", true},
		{"a … c\n", "a b\nc\n", false},
		{"a.c\n", "abc\n", false},
	} {
		if got := pattern(tt.page).MatchString(tt.output); got != tt.want {
			t.Errorf("pattern(%q) matches %q: %v, want %v", tt.page, tt.output, got, tt.want)
		}
	}
}
