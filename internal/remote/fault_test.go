package remote

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/crypto/ssh"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// fakeHost is an SSH server in this process. It can fail in ways that a real sshd
// does not. It accepts every login and runs every command in shell.
type fakeHost struct {
	addr  string
	shell []string // the login shell; the command is its last argument
	env   []string
	// configure can change how the host authenticates.
	configure func(*ssh.ServerConfig)

	mute   bool // accept connections, but send nothing
	hangUp bool // accept connections and close them
	frozen atomic.Bool
	conns  atomic.Int32
	wg     sync.WaitGroup

	mu   sync.Mutex
	open []net.Conn
}

// hangUpAll closes all connections, like a host that restarts.
func (f *fakeHost) hangUpAll() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, nc := range f.open {
		_ = nc.Close()
	}
	f.open = nil
}

func (f *fakeHost) start(t *testing.T) Target {
	t.Helper()
	_, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	signer, err := ssh.NewSignerFromKey(private)
	if err != nil {
		t.Fatal(err)
	}
	conf := &ssh.ServerConfig{PublicKeyCallback: func(ssh.ConnMetadata, ssh.PublicKey) (*ssh.Permissions, error) { return nil, nil }}
	conf.AddHostKey(signer)
	if f.configure != nil {
		f.configure(conf)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	f.wg.Go(func() {
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			f.conns.Add(1)
			f.mu.Lock()
			f.open = append(f.open, nc)
			f.mu.Unlock()
			switch {
			case f.mute:
			case f.hangUp:
				_ = nc.Close()
			default:
				f.wg.Go(func() { f.serve(nc, conf) })
			}
		}
	})
	t.Cleanup(func() {
		_ = l.Close()
		f.frozen.Store(false)
		f.hangUpAll()
		f.wg.Wait()
	})
	key := filepath.Join(t.TempDir(), "key")
	genKey(t, key, "ed25519")
	f.addr = l.Addr().String()
	_, port, _ := net.SplitHostPort(f.addr)
	return Target{
		Name: "fake", Host: "127.0.0.1", User: "deploy", KeyFile: key, Options: []string{"Port=" + port},
		HostKey: string(ssh.MarshalAuthorizedKey(signer.PublicKey())),
	}
}

// freezable loses all data while its host is frozen, like a cut network cable.
type freezable struct {
	net.Conn
	frozen *atomic.Bool
}

func (z freezable) Read(b []byte) (int, error) {
	n, err := z.Conn.Read(b)
	for z.frozen.Load() && err == nil {
		n, err = z.Conn.Read(b)
	}
	return n, err
}

func (z freezable) Write(b []byte) (int, error) {
	if z.frozen.Load() {
		return len(b), nil
	}
	return z.Conn.Write(b)
}

func (f *fakeHost) serve(nc net.Conn, conf *ssh.ServerConfig) {
	sc, chans, reqs, err := ssh.NewServerConn(freezable{nc, &f.frozen}, conf)
	if err != nil {
		return
	}
	defer sc.Close()
	f.wg.Go(func() { ssh.DiscardRequests(reqs) })
	for nch := range chans {
		ch, reqs, err := nch.Accept()
		if err != nil {
			return
		}
		f.wg.Go(func() { f.session(ch, reqs) })
	}
}

func (f *fakeHost) session(ch ssh.Channel, reqs <-chan *ssh.Request) {
	defer ch.Close()
	for req := range reqs {
		if req.Type != "exec" {
			_ = req.Reply(req.Type != "keepalive@openssh.com", nil)
			continue
		}
		_ = req.Reply(true, nil)
		var msg struct{ Command string }
		_ = ssh.Unmarshal(req.Payload, &msg)
		argv := append(append([]string{}, f.shell...), msg.Command)
		if len(f.shell) == 0 {
			argv = []string{"/bin/sh", "-c", msg.Command}
		}
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Env = append(os.Environ(), f.env...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		stdin, _ := cmd.StdinPipe()
		cmd.Stdout, cmd.Stderr = ch, ch.Stderr()
		code := 127
		if cmd.Start() == nil {
			f.wg.Go(func() {
				_, _ = io.Copy(stdin, ch)
				_ = stdin.Close()
			})
			gone := make(chan struct{})
			f.wg.Go(func() { // the end of the channel kills the program, so that tests end
				for range reqs {
				}
				select {
				case <-gone:
				default:
					_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
				}
			})
			_ = cmd.Wait()
			close(gone)
			code = cmd.ProcessState.ExitCode()
		}
		_, _ = ch.SendRequest("exit-status", false, ssh.Marshal(struct{ Code uint32 }{uint32(code)}))
		return
	}
}

func TestMutePeerIsUnreachable(t *testing.T) {
	t.Parallel()
	target := (&fakeHost{mute: true}).start(t)
	cfg := testConfig(t)
	cfg.HandshakeTimeout = 200 * time.Millisecond
	_, err := newTestPool(t, cfg).Dial(t.Context(), target)
	if !errors.Is(err, ErrUnreachable) || !strings.Contains(err.Error(), "handshake") {
		t.Errorf("Dial = %v, want ErrUnreachable because of the handshake", err)
	}
}

func TestMutePeerHasNoLongerThanTheConnectTimeout(t *testing.T) {
	t.Parallel()
	target := (&fakeHost{mute: true}).start(t)
	target.Options = append(target.Options, "ConnectTimeout=1")
	_, err := newTestPool(t, testConfig(t)).Dial(t.Context(), target)
	if !errors.Is(err, ErrUnreachable) || !strings.Contains(err.Error(), "within 1s") {
		t.Errorf("Dial = %v, want ErrUnreachable after 1s", err)
	}
}

// The deadline of the connection may pass before the timer that ends the handshake.
func TestDeadlineOfAHandshakeIsATimeout(t *testing.T) {
	err := fmt.Errorf("ssh: handshake failed: %w", &net.OpError{Op: "read", Err: os.ErrDeadlineExceeded})
	err = handshakeError(t.Context(), err, true, time.Second)
	if !errors.Is(err, ErrUnreachable) || errors.Is(err, errHungUp) {
		t.Errorf("handshakeError = %v, want a timeout", err)
	}
}

func TestMutePeerBehindAJumpHostIsUnreachable(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	target := (&fakeHost{mute: true}).start(t)
	target.KeyFile = h.key
	target.Options = append(target.Options, "ProxyJump="+h.user+"@127.0.0.1:"+h.port)
	cfg := testConfig(t)
	cfg.HandshakeTimeout = 2 * time.Second
	_, err := newTestPool(t, cfg).Dial(t.Context(), target)
	if !errors.Is(err, ErrUnreachable) || !strings.Contains(err.Error(), "handshake") {
		t.Errorf("Dial = %v, want ErrUnreachable because of the handshake", err)
	}
}

func TestUnreachable(t *testing.T) {
	t.Parallel()
	hangUp := (&fakeHost{hangUp: true}).start(t)
	key := hangUp.KeyFile
	for name, target := range map[string]Target{
		"connection refused":    {Host: "127.0.0.1", User: "x", KeyFile: key, Options: []string{fmt.Sprint("Port=", fleettest.FreePort(t))}},
		"unknown name":          {Host: "host.invalid", User: "x", KeyFile: key},
		"connection closed":     hangUp,
		"failing ProxyCommand":  {Host: "x", User: "x", KeyFile: key, Options: []string{"ProxyCommand=echo no way to %h >&2; exit 1"}},
		"unreachable jump host": {Host: "x", User: "x", KeyFile: key, Options: []string{fmt.Sprint("ProxyJump=127.0.0.1:", fleettest.FreePort(t))}},
	} {
		t.Run(name, func(t *testing.T) {
			target.Name = "prod.app1"
			_, err := newTestPool(t, testConfig(t)).Dial(t.Context(), target)
			if !errors.Is(err, ErrUnreachable) || !strings.Contains(err.Error(), `"prod.app1"`) {
				t.Errorf("Dial = %v, want ErrUnreachable with the name of the node", err)
			}
		})
	}
}

func TestDialEndsWithItsContext(t *testing.T) {
	t.Parallel()
	target := (&fakeHost{mute: true}).start(t)
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := newTestPool(t, testConfig(t)).Dial(ctx, target); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrUnreachable) {
		t.Errorf("Dial = %v, want the context's error", err)
	}
}

func TestDialsToOneAddressAreApart(t *testing.T) {
	t.Parallel()
	f := &fakeHost{}
	target := f.start(t)
	cfg := testConfig(t)
	cfg.DialInterval = time.Hour
	p := newTestPool(t, cfg)
	dial(t, p, target)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := p.Dial(ctx, target); !errors.Is(err, context.DeadlineExceeded) || f.conns.Load() != 1 {
		t.Errorf("the second Dial = %v, after %d connections, want it to wait", err, f.conns.Load())
	}
	dial(t, p, (&fakeHost{}).start(t)) // another address
}

func TestCutLinkIsNoticedAndEveryCallReturns(t *testing.T) {
	t.Parallel()
	f := &fakeHost{}
	target := f.start(t)
	cfg := testConfig(t)
	cfg.DeadAfter, cfg.KeepAlive = 600*time.Millisecond, 100*time.Millisecond
	p := newTestPool(t, cfg)
	c := dial(t, p, target)
	s, err := c.Stream(t.Context(), Command{Script: "exec cat"})
	if err != nil {
		t.Fatal(err)
	}
	ran := make(chan error, 1)
	go func() {
		_, err := c.Run(context.Background(), Command{Script: "sleep 60"})
		ran <- err
	}()
	await(t, "the command to start", func() bool { return len(c.sessions) == 2 })
	f.frozen.Store(true)
	select {
	case <-c.Done():
	case <-time.After(10 * time.Second):
		t.Fatal("the cut connection was not noticed")
	}
	if err := c.Err(); !errors.Is(err, ErrLost) {
		t.Errorf("Err = %v, want ErrLost", err)
	}
	if err := <-ran; !errors.Is(err, ErrLost) {
		t.Errorf("Run = %v, want ErrLost", err)
	}
	if _, err := s.Wait(); !errors.Is(err, ErrLost) {
		t.Errorf("Wait = %v, want ErrLost", err)
	}
	if _, err := s.Read(make([]byte, 1)); err == nil {
		t.Error("Read of a lost stream returned no error")
	}
	if _, err := c.Run(t.Context(), Command{Script: "true"}); !errors.Is(err, ErrLost) {
		t.Errorf("Run on the lost connection = %v, want ErrLost", err)
	}
}

func TestSilentCommandKeepsAHealthyLink(t *testing.T) {
	t.Parallel()
	target := (&fakeHost{}).start(t)
	cfg := testConfig(t)
	cfg.DeadAfter, cfg.KeepAlive = 400*time.Millisecond, 50*time.Millisecond
	c := dial(t, newTestPool(t, cfg), target)
	if res := mustRun(t, c, Command{Script: "sleep 1; echo ok"}); string(res.Stdout) != "ok\n" {
		t.Errorf("Run = %q, want ok", res.Stdout)
	}
}

// asSuspended marks the process that TestSuspendedProgramKeepsItsConnections suspends.
const asSuspended = "TF_HOSTS_TEST_AS_SUSPENDED"

// The program is suspended (Ctrl-Z) for longer than a connection may be silent.
func TestSuspendedProgramKeepsItsConnections(t *testing.T) {
	t.Parallel()
	const deadAfter = 500 * time.Millisecond
	if os.Getenv(asSuspended) != "" {
		cfg := testConfig(t)
		cfg.DeadAfter = deadAfter
		c := dial(t, newTestPool(t, cfg), (&fakeHost{}).start(t))
		_, _ = os.Stdout.WriteString("connected\n")
		_, _ = io.Copy(io.Discard, os.Stdin) // ends when the program continues
		if res := mustRun(t, c, Command{Script: "echo ok"}); string(res.Stdout) != "ok\n" {
			t.Errorf("Run = %q, want ok", res.Stdout)
		}
		return
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self, "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), asSuspended+"=1")
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	out := bufio.NewReader(stdout)
	if line, err := out.ReadString('\n'); line != "connected\n" {
		t.Errorf("the program printed %q, %v", line, err)
	}
	if err := cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Error(err)
	}
	time.Sleep(2 * deadAfter)
	if err := cmd.Process.Signal(syscall.SIGCONT); err != nil {
		t.Error(err)
	}
	_ = stdin.Close()
	rest, _ := io.ReadAll(out)
	if err := cmd.Wait(); err != nil {
		t.Errorf("%v\n%s", err, rest)
	}
}

func TestCommandTimeout(t *testing.T) {
	t.Parallel()
	c := dial(t, newTestPool(t, testConfig(t)), (&fakeHost{}).start(t))
	var res Result
	// The limit includes the start of the script, which takes long on a busy machine.
	for limit := 500 * time.Millisecond; len(res.Stdout) == 0 && limit < 10*time.Second; limit *= 2 {
		var err error
		res, err = c.Run(t.Context(), Command{Script: "echo begun; sleep 60", Timeout: limit})
		if !errors.Is(err, ErrTimeout) || errors.Is(err, ErrLost) {
			t.Errorf("Run = %v, want only ErrTimeout", err)
		}
	}
	if string(res.Stdout) != "begun\n" {
		t.Errorf("Run: stdout = %q, want the output before the timeout", res.Stdout)
	}
	if res := mustRun(t, c, Command{Script: "echo still here"}); string(res.Stdout) != "still here\n" {
		t.Errorf("Run after a timeout = %q", res.Stdout)
	}
}

func TestOutputOfStartupFilesIsIgnored(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"output on both streams": `echo hello; printf 'no line end'; echo trouble >&2; exec /bin/sh -c "$1"`,
		"much output":            `head -c 300000 /dev/zero | tr '\0' x; exec /bin/sh -c "$1"`,
		"not a POSIX shell":      `case $1 in /bin/sh) exec /bin/sh;; *) echo "fish: $1: unknown" >&2; exit 127;; esac`,
		"prints its input":       `exec /bin/sh -v`,
	} {
		t.Run(name, func(t *testing.T) {
			login := filepath.Join(t.TempDir(), "login")
			writeFile(t, login, script)
			c := dial(t, newTestPool(t, testConfig(t)), (&fakeHost{shell: []string{"/bin/sh", login}}).start(t))
			res := mustRun(t, c, Command{Script: "cat; echo err >&2", Stdin: []byte("clean")})
			if string(res.Stdout) != "clean" || string(res.Stderr) != "err\n" {
				t.Errorf("Run = %.80q, stderr %.80q; want clean, err", res.Stdout, res.Stderr)
			}
			s, err := c.Stream(t.Context(), Command{Script: "exec cat"})
			if err != nil {
				t.Fatal(err)
			}
			_, _ = s.Write([]byte("x"))
			b := make([]byte, 1)
			if _, err := s.Read(b); err != nil || b[0] != 'x' {
				t.Errorf("Read = %q, %v; want x", b, err)
			}
			_ = s.Close()
		})
	}
}

func TestLoginWithoutAShellSaysWhy(t *testing.T) {
	t.Parallel()
	login := filepath.Join(t.TempDir(), "login")
	writeFile(t, login, "echo 'This account is currently not available.'; exit 1")
	c := dial(t, newTestPool(t, testConfig(t)), (&fakeHost{shell: []string{"/bin/sh", login}}).start(t))
	if _, err := c.Run(t.Context(), Command{Script: "true"}); !errors.Is(err, ErrShell) || !strings.Contains(err.Error(), "not available") {
		t.Errorf("Run = %v, want ErrShell with the message of the login", err)
	}
}

// The commands of a connection need the sudo password once.
func TestSudoPasswordIsUsedForEachCommand(t *testing.T) {
	t.Parallel()
	sudo, target, _ := sudoHost(t)
	target.User, target.Become.PasswordFile = "deploy", sudo+".password"
	writeFile(t, target.Become.PasswordFile, "right one\n")
	c := dial(t, newTestPool(t, testConfig(t)), target)
	for range 3 {
		res, err := c.RunInPersistentShell(t.Context(), Command{Script: "echo $AS_ROOT", Become: true})
		if err != nil || string(res.Stdout) != "yes\n" {
			t.Fatalf("RunInPersistentShell = %q, %v", res.Stdout, err)
		}
	}
	log, err := os.ReadFile(sudo + ".log")
	if n := strings.Count(string(log), "-S"); err != nil || n != 1 {
		t.Errorf("the password was used %d times, want once (%v)", n, err)
	}
}

// fakeSudo copies sudo(8) for the options that tf-hosts uses: it prints the prompt of -p to
// stderr, with % for %%, and reads the password byte by byte. If there is a file
// "$0.nopasswd", it does not ask. It logs its arguments.
const fakeSudo = `#!/bin/sh
echo "$*" >>"$0.log"
echo "sudo: unable to resolve host x" >&2
while [ $# -gt 0 ]; do case $1 in
-n) shift; if [ ! -e "$0.nopasswd" ]; then echo "sudo: a password is required" >&2; exit 1; fi ;;
-S|-H) shift ;;
-p) prompt=$(echo "$2" | sed 's/%%/%/g'); shift 2 ;;
*) break ;;
esac; done
if [ ! -e "$0.nopasswd" ]; then for try in 1 2 3; do
	printf %s "$prompt" >&2
	p=; while c=$(dd bs=1 count=1 2>/dev/null; echo x); c=${c%x}; [ "${c:-end}" != end ] && [ "$c" != "
" ]; do p=$p$c; done
	[ "$p" = "right one" ] && break
	[ -z "$c" ] && { echo "sudo: no password was provided" >&2; exit 1; }
	echo "Sorry, try again." >&2
	[ $try = 3 ] && exit 1
done; fi
AS_ROOT=yes exec "$@"
`

// sudoHost starts a host whose sudo is fakeSudo, and returns the path of that program.
func sudoHost(t *testing.T) (sudo string, target Target, f *fakeHost) {
	t.Helper()
	dir := t.TempDir()
	sudo = filepath.Join(dir, "sudo")
	writeFile(t, sudo, fakeSudo)
	if err := os.Chmod(sudo, 0o755); err != nil {
		t.Fatal(err)
	}
	f = &fakeHost{env: []string{"AS_ROOT=no", "PATH=" + dir + ":" + os.Getenv("PATH")}}
	return sudo, f.start(t), f
}

func TestBecome(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name         string
		user         string
		passwordless bool
		password     string // in the password file; if empty, there is no file
		argv         []string
		want         string // AS_ROOT of the command, or empty for ErrBecome
		message      string // of sudo
	}{
		{name: "sudo without a password", user: "deploy", passwordless: true, want: "yes"},
		{name: "custom command", user: "deploy", passwordless: true, argv: []string{"sudo", "-n", "-H"}, want: "yes"},
		{name: "sudo does not ask for the password", user: "deploy", passwordless: true, password: "wrong", want: "yes"},
		{name: "password", user: "deploy", password: "right one", want: "yes"},
		{name: "wrong password", user: "deploy", password: "wrong", message: "no password was provided"},
		{name: "no password file", user: "deploy", message: "a password is required"},
		{name: "root needs no sudo", user: "root", want: "no"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			sudo, target, _ := sudoHost(t)
			if tc.passwordless {
				writeFile(t, sudo+".nopasswd", "")
			}
			target.User, target.Become.Argv = tc.user, tc.argv
			if tc.password != "" {
				target.Become.PasswordFile = sudo + ".password"
				writeFile(t, target.Become.PasswordFile, tc.password+"\n")
			}
			c := dial(t, newTestPool(t, testConfig(t)), target)
			for range 2 {
				res, err := c.Run(t.Context(), Command{Script: `echo $AS_ROOT "$1"; cat`, Args: []string{"it's"}, Stdin: []byte("data"), Become: true})
				if tc.want == "" {
					if !errors.Is(err, ErrBecome) || !strings.Contains(err.Error(), tc.message) {
						t.Fatalf("Run = %v, want ErrBecome with %q", err, tc.message)
					}
					continue
				}
				if err != nil || string(res.Stdout) != tc.want+" it's\ndata" || len(res.Stderr) != 0 {
					t.Fatalf("Run = %q, stderr %q, %v; want %s", res.Stdout, res.Stderr, err, tc.want)
				}
			}
			if tc.want == "yes" {
				s, err := c.Stream(t.Context(), Command{Script: `echo $AS_ROOT; exec cat`, Become: true})
				if err != nil {
					t.Fatal(err)
				}
				_, _ = s.Write([]byte("more"))
				_ = s.CloseWrite()
				var b bytes.Buffer
				_, _ = b.ReadFrom(s)
				if b.String() != "yes\nmore" {
					t.Errorf("Stream = %q", b.String())
				}
				_ = s.Close()
			}
			log, _ := os.ReadFile(sudo + ".log")
			if strings.Contains(string(log), "right one") || strings.Contains(string(log), "it's") {
				t.Errorf("the arguments of sudo contain a secret: %s", log)
			}
			if n := strings.Count(string(log), "-S"); tc.name == "wrong password" && n != 1 {
				t.Errorf("the wrong password was tried %d times, want once", n)
			}
		})
	}
}

// A refusal of sudo is final, and a lost connection is not. The end of the session arrives
// before the end of the connection, so one try may not show the difference.
func TestConnectionIsCutWhileSudoStarts(t *testing.T) {
	t.Parallel()
	for range 10 {
		sudo, target, f := sudoHost(t)
		writeFile(t, sudo, `#!/bin/sh
touch "$0.started"
exec sleep 60
`)
		c := dial(t, newTestPool(t, testConfig(t)), target)
		ran := make(chan error, 1)
		go func() {
			_, err := c.RunInPersistentShell(context.Background(), Command{Script: "true", Become: true})
			ran <- err
		}()
		await(t, "sudo to start", func() bool { _, err := os.Stat(sudo + ".started"); return err == nil })
		f.hangUpAll()
		if err := <-ran; !errors.Is(err, ErrLost) || errors.Is(err, ErrBecome) {
			t.Fatalf("RunInPersistentShell = %v, want ErrLost", err)
		}
	}
}

func TestSudoThatHangsIsNamed(t *testing.T) {
	t.Parallel()
	sudo, target, _ := sudoHost(t)
	writeFile(t, sudo, "#!/bin/sh\nexec sleep 60\n")
	c := dial(t, newTestPool(t, testConfig(t)), target)
	_, err := c.RunInPersistentShell(t.Context(), Command{Script: "true", Become: true, Timeout: time.Second})
	if !errors.Is(err, ErrTimeout) || !strings.Contains(err.Error(), `waiting for "sudo"`) {
		t.Errorf("RunInPersistentShell = %v, want ErrTimeout with the name of sudo", err)
	}
	await(t, "the session to end", func() bool { return len(c.sessions) == 0 })
}

func TestMoreCommandsThanSessionsWaitForTheirTurn(t *testing.T) {
	t.Parallel()
	for name, extra := range map[string]string{"default": "MaxSessions 10", "only two": "MaxSessions 2"} {
		t.Run(name, func(t *testing.T) {
			h := startSSHD(t, extra)
			c := dial(t, newTestPool(t, testConfig(t)), h.target())
			var wg sync.WaitGroup
			for range 25 {
				wg.Go(func() {
					if res, err := c.Run(t.Context(), Command{Script: "echo ok"}); err != nil || string(res.Stdout) != "ok\n" {
						t.Errorf("Run = %q, %v", res.Stdout, err)
					}
				})
			}
			wg.Wait()
		})
	}
}

func TestProxyCommandAndItsEnd(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	target := h.target()
	pid := filepath.Join(t.TempDir(), "pid")
	target.Options = append(target.Options, "ProxyCommand=bash -c 'echo $$ >"+pid+"; exec 3<>/dev/tcp/%h/%p; cat <&3 & exec cat >&3'")
	c := dial(t, newTestPool(t, testConfig(t)), target)
	if res := mustRun(t, c, Command{Script: "echo ok"}); string(res.Stdout) != "ok\n" {
		t.Errorf("Run = %q", res.Stdout)
	}
	_ = c.Close()
	if _, err := os.Stat("/proc/" + strings.TrimSpace(readFile(t, pid))); err == nil {
		t.Error("the ProxyCommand runs after its connection was closed")
	}
}

// If systemd stops the service that carries a connection, the program ends first, and the connection a moment later.
func TestKilledProgramMayBeALostConnection(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	c := dial(t, newTestPool(t, testConfig(t)), h.target())
	for _, endsToo := range []bool{false, true} {
		stream, err := c.Stream(t.Context(), Command{Script: "kill -TERM $$"})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadAll(stream); err != nil {
			t.Fatal(err)
		}
		if endsToo {
			time.AfterFunc(lossFollowsWithin/20, func() { _ = c.client.Close() }) // Wait reports the result
		}
		if _, err := stream.Wait(); errors.Is(err, ErrLost) != endsToo {
			t.Errorf("the connection ends too: %t; Wait = %v", endsToo, err)
		}
	}
}
