package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/rogpeppe/go-internal/testscript"

	"fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// asMain makes the test binary run as the program itself, also if a provisioner starts it.
const asMain = "TF_HOSTS_TEST_MAIN"

// asksAt is the address of a test. The program asks there before each operation on a node, and
// waits for the answer.
const asksAt = "TF_HOSTS_TEST_ASKS"

// asksAll makes the program also ask before the operations of the run itself, such as a plan.
const asksAll = "TF_HOSTS_TEST_ASKS_ALL"

func TestMain(m *testing.M) {
	if provider.IsPlugin(os.Args[0]) {
		main()
	}
	if os.Getenv(asMain) == "1" {
		p := newProgram()
		if url := os.Getenv(asksAt); url != "" {
			p.fault = func(op string) error {
				resp, err := http.Post(url, "text/plain", strings.NewReader(op))
				if err != nil {
					return err
				}
				return resp.Body.Close()
			}
			if os.Getenv(asksAll) == "1" {
				p.runFault = p.fault
			}
		}
		os.Exit(p.main(os.Args[1:]))
	}
	testscript.Main(cleaned{m}, map[string]func(){"tf-hosts": main})
}

// cleaned removes the files that the tests share when all tests have ended.
type cleaned struct{ *testing.M }

func (m cleaned) Run() int {
	code := m.M.Run()
	if err := os.RemoveAll(hostProgram.dir); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	return code
}

// rig is a deployer with a state server and, in some tests, with hosts.
type rig struct {
	t       testing.TB
	dir     string
	fleet   *fleettest.Fleet
	address string
	nodes   map[string]map[string]any
	runner  map[string]any
	// more has the rest of the setup file. It overrides what writeSetup writes; nil removes a key.
	more    map[string]any
	environ []string
	server  *httptest.Server
}

const (
	testUser = "fleet"
	// testPassword differs from the passwords of other packages, because TestSlowKeysAndPasswordsLeak looks for it in all
	// processes of the machine.
	testPassword = "the-backends-password-must-not-show"
)

func newRig(t testing.TB, fleet *fleettest.Fleet) *rig {
	t.Helper()
	dir := t.TempDir()
	files, err := store.OpenFiles(filepath.Join(dir, "states"), store.FilesConfig{Init: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := files.Close(); err != nil {
			t.Error(err)
		}
	})
	srv, err := server.New(server.Config{Store: files, Users: []server.User{{Name: testUser, Password: testPassword}}})
	if err != nil {
		t.Fatal(err)
	}
	hs := httptest.NewServer(srv)
	t.Cleanup(hs.Close)
	r := &rig{
		t: t, dir: dir, fleet: fleet, address: hs.URL + "/state/test/fleet",
		nodes: map[string]map[string]any{}, server: hs,
		runner: map[string]any{"limits": map[string]any{"steady": 1, "connect": 30}},
	}
	if err := os.WriteFile(filepath.Join(dir, "password"), []byte(testPassword+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r.environ = append(fleettest.NixEnv(), asMain+"=1", "HOME="+dir, "XDG_RUNTIME_DIR=", "SSH_AUTH_SOCK=",
		"BOOTSTRAP_STATE_DIR="+filepath.Join(dir, "work"), "TF_HOSTS_SETUP="+filepath.Join(dir, "tf-hosts.json"))
	cache, err := fleettest.CacheDir()
	if err != nil {
		t.Fatal(err)
	}
	r.environ = append(r.environ, "TF_HOSTS_CACHE="+cache)
	return r
}

// knowHosts writes the keys of all hosts to known_hosts. Steps refuse unknown hosts.
func (r *rig) knowHosts() {
	r.t.Helper()
	var lines strings.Builder
	for _, h := range r.fleet.Hosts {
		fmt.Fprintf(&lines, "%s,[%s]:2222 %s\n", h.Addr(), h.Addr(), h.HostKey())
	}
	if err := os.MkdirAll(filepath.Join(r.dir, ".ssh"), 0o700); err != nil {
		r.t.Fatal(err)
	}
	r.writeFile(".ssh/known_hosts", lines.String())
}

// system writes the system of a node in the given version, and adds it to the setup.
func (r *rig) system(node string, spec fleettest.ClosureSpec) *fleettest.Closure {
	r.t.Helper()
	spec.Name = strings.ReplaceAll(node, ".", "-")
	c, err := fleettest.NewClosure(filepath.Join(r.dir, "systems", spec.Name), spec)
	if err != nil {
		r.t.Fatal(err)
	}
	if err := c.Instantiate(context.Background()); err != nil {
		r.t.Fatal(err)
	}
	if r.nodes[node] == nil {
		r.nodes[node] = map[string]any{}
	}
	r.nodes[node]["nixos_conf"] = "./systems/" + spec.Name + "/" + filepath.Base(c.File)
	return c
}

// onHost assigns a host to a node.
func (r *rig) onHost(node string, h *fleettest.Host) {
	if r.nodes[node] == nil {
		r.nodes[node] = map[string]any{}
	}
	r.nodes[node]["host"] = h.Addr()
	r.nodes[node]["host_key"] = h.HostKey()
	r.nodes[node]["key_file"] = r.fleet.KeyFile()
}

func (r *rig) writeSetup() {
	r.t.Helper()
	setup := map[string]any{
		"version": 1, "nodes": r.nodes, "runner": r.runner,
		"http_backend": map[string]any{"address": r.address, "username": testUser, "password_file": "password"},
	}
	maps.Copy(setup, r.more)
	maps.DeleteFunc(setup, func(_ string, value any) bool { return value == nil })
	b, err := json.MarshalIndent(setup, "", "  ")
	if err != nil {
		r.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(r.dir, "tf-hosts.json"), b, 0o600); err != nil {
		r.t.Fatal(err)
	}
}

// result is the result of a run of the program.
type result struct {
	code           int
	stdout, stderr string
}

func (r *rig) command(args ...string) (*exec.Cmd, *bytes.Buffer, *bytes.Buffer) {
	r.t.Helper()
	r.writeSetup()
	self, err := os.Executable()
	if err != nil {
		r.t.Fatal(err)
	}
	cmd := exec.Command(self, args...)
	cmd.Dir = r.dir
	cmd.Env = append(os.Environ(), r.environ...)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	return cmd, &stdout, &stderr
}

// tfHosts runs the program until it ends.
func (r *rig) tfHosts(args ...string) result {
	r.t.Helper()
	return r.finish(r.command(args...))
}

// finish runs a program of command until it ends.
func (r *rig) finish(cmd *exec.Cmd, stdout, stderr *bytes.Buffer) result {
	r.t.Helper()
	if err := cmd.Run(); err != nil {
		var exit *exec.ExitError
		if !errors.As(err, &exit) {
			r.t.Fatal(err)
		}
	}
	res := result{cmd.ProcessState.ExitCode(), stdout.String(), stderr.String()}
	r.checkSecrets(res)
	return res
}

// want runs the program and requires an exit code.
func (r *rig) want(code int, args ...string) result {
	r.t.Helper()
	res := r.tfHosts(args...)
	if res.code != code {
		r.t.Fatalf("tf-hosts %q: exit %d, want %d\nstdout:\n%s\nstderr:\n%s", args, res.code, code, res.stdout, res.stderr)
	}
	return res
}

func (r *rig) checkSecrets(res result) {
	r.t.Helper()
	for _, text := range []string{res.stdout, res.stderr} {
		if strings.Contains(text, testPassword) {
			r.t.Error("the backend's password shows in the output")
		}
	}
}

func (r *rig) workDir() string { return workdir.Path(filepath.Join(r.dir, "work"), r.address) }

// record returns the content of verdict.json.
func (r *rig) record() *workdir.Record {
	r.t.Helper()
	rec, err := workdir.ReadRecord(r.workDir())
	if err != nil {
		r.t.Fatal(err)
	}
	return rec
}

// wantVerdicts requires the verdicts of the last run, and no others.
func (r *rig) wantVerdicts(want map[string]tfhosts.Status) {
	r.t.Helper()
	rec := r.record()
	got := map[string]tfhosts.Status{}
	for name, n := range rec.Nodes {
		if n.Run == rec.Run {
			got[name] = n.Status
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		for name, n := range rec.Nodes {
			r.t.Logf("%s: %s, log %q", name, n.Verdict, n.Log)
		}
		r.t.Fatalf("verdicts of the last run = %v, want %v", got, want)
	}
}

// wantRuns requires that a host runs, boots and serves a system.
func (r *rig) wantRuns(h *fleettest.Host, c *fleettest.Closure, demo string) {
	r.t.Helper()
	got, err := h.System(context.Background())
	if err != nil {
		r.t.Fatal(err)
	}
	if got.Running != c.Out || got.Profile != c.Out || got.Default != c.Out || got.Demo != demo {
		r.t.Fatalf("host %q: %+v, want %s everywhere and the service at %q", h.Name, got, c.Out, demo)
	}
}

func (r *rig) sshCount(h *fleettest.Host) fleettest.SSHCount {
	r.t.Helper()
	n, err := h.SSHCount(context.Background())
	if err != nil {
		r.t.Fatal(err)
	}
	return n
}

// lockFree requires that nobody holds the state's lock.
func (r *rig) lockFree() {
	r.t.Helper()
	if _, err := os.Stat(filepath.Join(r.dir, "states")); err != nil {
		r.t.Fatal(err)
	}
	res := r.want(0, "plan", "-lock-timeout=0s")
	if strings.Contains(res.stderr, "locked") {
		r.t.Fatalf("the state is locked:\n%s", res.stderr)
	}
}

// row runs a subtest with the rig. Failures belong to the subtest.
func (r *rig) row(t *testing.T, name string, run func(t *testing.T, r *rig)) {
	t.Run(name, func(t *testing.T) {
		own := *r
		own.t = t
		run(t, &own)
	})
}

// asking returns the rig with a program that asks before each operation on a node. Several
// goroutines call ask, and the operation begins when it returns.
func (r *rig) asking(ask func(op string)) *rig {
	control := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) {
		if op, err := io.ReadAll(req.Body); err == nil {
			ask(string(op))
		}
	}))
	r.t.Cleanup(control.Close)
	return r.with(asksAt + "=" + control.URL)
}

// eventually waits for a condition.
func eventually(t testing.TB, limit time.Duration, what string, done func() bool) {
	t.Helper()
	deadline := time.Now().Add(limit)
	for !done() {
		if time.Now().After(deadline) {
			t.Fatalf("waited %s for %s", limit, what)
		}
		<-time.After(50 * time.Millisecond)
	}
}

// interruptAfter sends a signal when the program has printed a text.
func interruptAfter(t testing.TB, cmd *exec.Cmd, said func() string, text string, sig syscall.Signal) {
	t.Helper()
	eventually(t, 2*time.Minute, fmt.Sprintf("the program to say %q", text), func() bool { return strings.Contains(said(), text) })
	if err := cmd.Process.Signal(sig); err != nil {
		t.Fatal(err)
	}
}

// watched collects output that a test reads while the program is running.
type watched struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (w *watched) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.b.Write(b)
}

func (w *watched) String() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.b.String()
}

// onTerminal runs the program on a terminal, and answers its question if answer is not empty. It
// returns the exit code and everything that the terminal received.
func (r *rig) onTerminal(answer string, args ...string) (code int, shown string) {
	r.t.Helper()
	cmd, _, _ := r.command(args...)
	cmd.Stdout, cmd.Stderr = nil, nil // pty sets them
	cmd.Env = append(cmd.Env, "TERM=xterm", "NO_COLOR=", "CI=")
	master, err := pty.StartWithSize(cmd, &pty.Winsize{Rows: 50, Cols: 200})
	if err != nil {
		r.t.Fatal(err)
	}
	defer master.Close()
	var text watched
	read := make(chan struct{})
	go func() {
		defer close(read)
		_, _ = io.Copy(&text, master) // ends with EIO when the program does
	}()
	if answer != "" {
		question := regexp.MustCompile(`"yes"|\[y/N\]`)
		eventually(r.t, 2*time.Minute, "the question", func() bool { return question.MatchString(text.String()) })
		if _, err := io.WriteString(master, answer+"\n"); err != nil {
			r.t.Fatal(err)
		}
	}
	_ = cmd.Wait() // the exit code is the result
	<-read
	return cmd.ProcessState.ExitCode(), text.String()
}

func (r *rig) writeFile(name, text string) {
	r.t.Helper()
	if err := os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o600); err != nil {
		r.t.Fatal(err)
	}
}
