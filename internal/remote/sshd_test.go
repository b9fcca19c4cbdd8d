package remote

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// The tests do not use the keys of the person who runs them.
func TestMain(m *testing.M) {
	if err := os.Setenv("SSH_AUTH_SOCK", ""); err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

// sshdHost is a real sshd on loopback, with its own keys.
type sshdHost struct {
	dir      string
	port     string
	user     string
	key      string // the private key that it accepts
	hostKeys map[string]string
}

// log returns everything that sshd has logged. It logs to a file, because the last lines could still be in a pipe.
func (h *sshdHost) log() string {
	text, _ := os.ReadFile(filepath.Join(h.dir, "log")) // missing before it starts
	return string(text)
}

// startSSHD starts a sshd that runs until the end of the test. extra are lines for its
// configuration.
func startSSHD(t *testing.T, extra ...string) *sshdHost {
	t.Helper()
	bin := "/usr/sbin/sshd"
	if _, err := os.Stat(bin); err != nil {
		missing(t, "sshd")
	}
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll("/run/sshd", 0o755); err != nil && os.Geteuid() == 0 {
		t.Fatal(err)
	}
	h := &sshdHost{dir: t.TempDir(), user: me.Username, hostKeys: make(map[string]string)}
	for _, kind := range []string{"rsa", "ecdsa", "ed25519"} {
		file := filepath.Join(h.dir, "host_"+kind)
		h.hostKeys[kind] = genKey(t, file, kind)
	}
	h.key = filepath.Join(h.dir, "user_key")
	public := genKey(t, h.key, "ed25519")
	authorized := filepath.Join(h.dir, "authorized_keys")
	writeFile(t, authorized, public)
	h.port = fmt.Sprint(fleettest.FreePort(t))
	conf := []string{
		"ListenAddress 127.0.0.1", "Port " + h.port, "PidFile none", "StrictModes no", "UsePAM no",
		"AuthorizedKeysFile " + authorized, "PasswordAuthentication no", "KbdInteractiveAuthentication no",
		"PermitRootLogin prohibit-password", "LogLevel VERBOSE", "AllowTcpForwarding yes", "PermitUserEnvironment yes",
		"SetEnv SHLVL=2", // otherwise Debian's bash reads ~/.bashrc, which takes a second on some machines
	}
	for kind := range h.hostKeys {
		conf = append(conf, "HostKey "+filepath.Join(h.dir, "host_"+kind))
	}
	conf = append(conf, extra...)
	config := filepath.Join(h.dir, "sshd_config")
	writeFile(t, config, strings.Join(conf, "\n")+"\n")
	cmd := exec.Command(bin, "-D", "-E", filepath.Join(h.dir, "log"), "-f", config)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("log of sshd:\n%s", h.log())
		}
	})
	await(t, "sshd to listen", func() bool { return strings.Contains(h.log(), "Server listening") })
	return h
}

// missing skips a test, except in CI, where it fails.
func missing(t *testing.T, what string) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatalf("%s is missing on this machine", what)
	}
	t.Skipf("%s is missing on this machine", what)
}

func await(t *testing.T, what string, ok func() bool) {
	t.Helper()
	deadline := time.Now().Add(15 * time.Second)
	for !ok() {
		if time.Now().After(deadline) {
			t.Fatalf("timeout while waiting for %s", what)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func genKey(t *testing.T, file, kind string, more ...string) string {
	t.Helper()
	if kind == "rsa" {
		writeFile(t, file, rsaKey())
		public, err := exec.Command("ssh-keygen", "-y", "-f", file).Output()
		if err != nil {
			t.Fatal(err)
		}
		return string(public)
	}
	args := append([]string{"-q", "-t", kind, "-N", "", "-f", file}, more...)
	if out, err := exec.Command("ssh-keygen", args...).CombinedOutput(); err != nil {
		t.Fatalf("ssh-keygen: %v\n%s", err, out)
	}
	return readFile(t, file+".pub")
}

// rsaKey returns the RSA key of all tests. Making one takes longer than most of them.
var rsaKey = sync.OnceValue(func() string {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		panic(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}))
})

func readFile(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	// A program that another test starts now would inherit the open file, and nobody could run it.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (h *sshdHost) target() Target {
	return Target{Name: "prod.app1", Host: "127.0.0.1", User: h.user, KeyFile: h.key, HostKey: h.hostKeys["ed25519"], Options: []string{"Port=" + h.port}}
}

// logins returns the number of logins.
func (h *sshdHost) logins() int { return strings.Count(h.log(), "Accepted publickey") }

func testConfig(t *testing.T) Config {
	t.Helper()
	home := t.TempDir()
	return Config{
		Home: home, KnownHosts: filepath.Join(home, "work", "known_hosts"), ConfigFile: "none",
		DialInterval: time.Millisecond, CommandTimeout: 20 * time.Second,
	}
}

func newTestPool(t *testing.T, cfg Config) *Pool {
	t.Helper()
	p := NewPool(cfg)
	t.Cleanup(func() { _ = p.Close() })
	return p
}

func dial(t *testing.T, p *Pool, target Target) *Conn {
	t.Helper()
	c, err := p.Dial(t.Context(), target)
	if err != nil {
		t.Fatalf("Dial(%s) = %v", target.Host, err)
	}
	return c
}

func mustRun(t *testing.T, c *Conn, cmd Command) Result {
	t.Helper()
	res, err := c.Run(t.Context(), cmd)
	if err != nil {
		t.Fatalf("Run(%q) = %v", cmd.Script, err)
	}
	return res
}

func TestRunOnRealSSHD(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	c := dial(t, newTestPool(t, testConfig(t)), h.target())
	for _, tc := range []struct {
		name   string
		cmd    Command
		stdout string
		stderr string
		code   int
	}{
		{"stdout and stderr", Command{Script: "echo out; echo err >&2"}, "out\n", "err\n", 0},
		{"exit code", Command{Script: "exit 7"}, "", "", 7},
		{"exit code of the last command", Command{Script: "false"}, "", "", 1},
		{"killed by a signal", Command{Script: "kill -9 $$"}, "", "", 137},
		{"arguments with special characters", Command{Script: `printf '<%s>' "$@"`, Args: []string{"", "a b", "it's", `\\`, "$HOME", "a\nb", "-n"}}, `<><a b><it's><\\><$HOME><a` + "\nb><-n>", "", 0},
		{"large stdin", Command{Script: "cat", Stdin: bytes.Repeat([]byte("0123456789abcdef"), 8192)}, strings.Repeat("0123456789abcdef", 8192), "", 0},
		{"without stdin", Command{Script: "cat; echo end"}, "end\n", "", 0},
		{"stdin that is not read", Command{Script: "echo done", Stdin: make([]byte, 1<<20)}, "done\n", "", 0},
		{"script of several lines with a here-document", Command{Script: "cat <<'EOF'\n$x 'y'\nEOF\nif true; then\n echo z\nfi"}, "$x 'y'\nz\n", "", 0},
		{"syntax error", Command{Script: "if"}, "", "", 2},
		{"script that is longer than an argument", Command{Script: ": '" + strings.Repeat("x", 200<<10) + "'; echo big"}, "big\n", "", 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			res := mustRun(t, c, tc.cmd)
			if string(res.Stdout) != tc.stdout || res.Code != tc.code {
				t.Errorf("Run = code %d, stdout %.200q, stderr %q; want code %d, stdout %.200q", res.Code, res.Stdout, res.Stderr, tc.code, tc.stdout)
			}
			if tc.name != "syntax error" && string(res.Stderr) != tc.stderr {
				t.Errorf("Run: stderr = %q, want %q", res.Stderr, tc.stderr)
			}
		})
	}
	if n := h.logins(); n != 1 {
		t.Errorf("%d logins for one Dial, want 1", n)
	}
}

func TestPinnedKeyOfEachType(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	for kind, pin := range h.hostKeys {
		t.Run(kind, func(t *testing.T) {
			target := h.target()
			target.HostKey = "\n " + pin + "\r\n" // white space around a key does not count
			c := dial(t, newTestPool(t, testConfig(t)), target)
			if got := string(mustRun(t, c, Command{Script: "echo ok"}).Stdout); got != "ok\n" {
				t.Errorf("Run = %q, want ok", got)
			}
		})
	}
}

func TestChangedHostKeyIsRefusedAndNotDialledAgain(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	other := genKey(t, filepath.Join(t.TempDir(), "other"), "ed25519")
	target := h.target()
	target.HostKey = other
	p := newTestPool(t, testConfig(t))
	for range 2 {
		_, err := p.Dial(t.Context(), target)
		var changed *HostKeyError
		if !errors.As(err, &changed) {
			t.Fatalf("Dial = %v, want a *HostKeyError", err)
		}
		if changed.Got == "" || len(changed.Want) != 1 || !strings.HasPrefix(changed.Got, "ed25519 SHA256:") {
			t.Errorf("HostKeyError = %+v, want both fingerprints", changed)
		}
	}
	if n := strings.Count(h.log(), "Connection from"); n != 1 {
		t.Errorf("%d connections, want 1, because a changed key is not tried again", n)
	}
}

func TestPinOfATypeThatTheHostLostIsAChangedKey(t *testing.T) {
	t.Parallel()
	h := startSSHD(t, "HostKeyAlgorithms ssh-ed25519")
	target := h.target()
	target.HostKey = h.hostKeys["ecdsa"]
	_, err := newTestPool(t, testConfig(t)).Dial(t.Context(), target)
	var changed *HostKeyError
	if !errors.As(err, &changed) || changed.Got != "" {
		t.Fatalf("Dial = %v, want a *HostKeyError without a key", err)
	}
}

func TestFirstKeyIsRememberedAndThenStrict(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	cfg := testConfig(t)
	var mu sync.Mutex
	var notices []string
	cfg.Events = func(e tfhosts.Event) {
		mu.Lock()
		defer mu.Unlock()
		notices = append(notices, e.Message)
	}
	target := h.target()
	target.HostKey = ""
	p := newTestPool(t, cfg)
	dial(t, p, target)
	dial(t, p, target)
	if len(notices) != 1 || !strings.Contains(notices[0], "SHA256:") {
		t.Errorf("notices = %q, want one with the fingerprint", notices)
	}
	known := readFile(t, cfg.KnownHosts)
	if !strings.HasPrefix(known, "[127.0.0.1]:"+h.port+" ") || strings.Count(known, "\n") != 1 {
		t.Fatalf("known_hosts = %q", known)
	}
	other := genKey(t, filepath.Join(t.TempDir(), "other"), "ecdsa")
	writeFile(t, cfg.KnownHosts, "[127.0.0.1]:"+h.port+" "+other)
	_, err := newTestPool(t, cfg).Dial(t.Context(), target)
	var changed *HostKeyError
	if !errors.As(err, &changed) {
		t.Fatalf("Dial = %v, want a *HostKeyError", err)
	}
}

// Like every NixOS host, this one has an RSA and an ed25519 key. If one of them is removed
// later, it is the RSA key, so the other one must be remembered.
func TestHostLosesItsRSAKey(t *testing.T) {
	t.Parallel()
	h := startSSHD(t, "HostKeyAlgorithms rsa-sha2-512,rsa-sha2-256,ssh-ed25519")
	cfg := testConfig(t)
	target := h.target()
	target.HostKey = ""
	dial(t, newTestPool(t, cfg), target)
	if known := readFile(t, cfg.KnownHosts); !strings.Contains(known, " ssh-ed25519 ") {
		t.Errorf("the remembered key is %q, want the ed25519 key", known)
	}
}

// Whoever has a stolen key can pretend to be the host, even if the key is known or pinned.
func TestStolenHostKeyThatIsRevoked(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	stolen := strings.TrimSpace(h.hostKeys["ed25519"])
	other := strings.TrimSpace(genKey(t, filepath.Join(t.TempDir(), "other"), "ed25519"))
	list := filepath.Join(t.TempDir(), "list")
	writeFile(t, list, other+"\n"+stolen+"\n")
	krl := filepath.Join(t.TempDir(), "krl")
	if out, err := exec.Command("ssh-keygen", "-k", "-f", krl, list).CombinedOutput(); err != nil {
		t.Fatalf("ssh-keygen -k: %v\n%s", err, out)
	}
	host := "[127.0.0.1]:" + h.port
	for _, tc := range []struct {
		name           string
		user, memory   string // known_hosts of the user, and of the working dir
		global, option string
		accepted       bool
	}{
		{name: "by the user", user: "@revoked * " + stolen},
		{name: "by the user, for this host", user: "@revoked " + host + " " + other + "\n@revoked " + host + " " + stolen},
		{name: "by the user, without the port", user: "@revoked 127.0.0.1 " + stolen},
		{name: "by the machine, and known to the user", user: host + " " + stolen, global: "@revoked * " + stolen},
		{name: "in the working dir", memory: "@revoked * " + stolen},
		{name: "in a list", option: "RevokedHostKeys=" + list},
		{name: "in a binary list", option: "RevokedHostKeys=" + krl},
		{name: "another key", user: "@revoked * " + other, accepted: true},
		{name: "for another host", user: "@revoked example.org " + stolen, accepted: true},
	} {
		for _, pin := range []string{"", h.hostKeys["ed25519"]} {
			t.Run(fmt.Sprintf("%s, pinned %v", tc.name, pin != ""), func(t *testing.T) {
				cfg := testConfig(t)
				global := filepath.Join(cfg.Home, "global")
				writeFile(t, global, tc.global+"\n")
				for path, text := range map[string]string{filepath.Join(cfg.Home, ".ssh", "known_hosts"): tc.user, cfg.KnownHosts: tc.memory} {
					if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
						t.Fatal(err)
					}
					writeFile(t, path, text+"\n")
				}
				target := h.target()
				target.HostKey = pin
				target.Options = append(target.Options, "GlobalKnownHostsFile="+global, "HostKeyAlgorithms=ssh-ed25519")
				if tc.option != "" {
					target.Options = append(target.Options, tc.option)
				}
				_, err := newTestPool(t, cfg).Dial(t.Context(), target)
				var refused *HostKeyError
				if tc.accepted != (err == nil) || err != nil && (!errors.As(err, &refused) || !refused.Revoked) {
					t.Errorf("Dial = %v, want a revoked key: %v", err, !tc.accepted)
				}
			})
		}
	}
}

func TestRefusedKeyIsNotTriedAgain(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	target := h.target()
	target.KeyFile = filepath.Join(t.TempDir(), "other key")
	public := genKey(t, target.KeyFile, "ed25519")
	p := newTestPool(t, testConfig(t))
	for range 2 {
		_, err := p.Dial(t.Context(), target)
		if !errors.Is(err, ErrAuth) || !strings.Contains(err.Error(), target.KeyFile) {
			t.Fatalf("Dial = %v, want ErrAuth with the key file", err)
		}
	}
	if n := strings.Count(h.log(), "Connection from"); n != 1 {
		t.Errorf("%d connections, want 1, because a refused key is not tried again", n)
	}

	// A host that is starting may refuse logins. After a login, the pool dials it again.
	writeFile(t, filepath.Join(h.dir, "authorized_keys"), public)
	again := target
	again.RetryRefused = true
	dial(t, p, again)
	dial(t, p, target)
}

func TestUnusableKeyFiles(t *testing.T) {
	dir := t.TempDir()
	encrypted := filepath.Join(dir, "encrypted")
	genKey(t, encrypted, "ed25519", "-N", "secret words")
	writeFile(t, filepath.Join(dir, "junk"), "not a key\n")
	for _, name := range []string{"missing", "encrypted", "junk"} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(dir, name)
			_, err := newTestPool(t, testConfig(t)).Dial(t.Context(), Target{Host: "127.0.0.1", User: "x", KeyFile: path})
			if !errors.Is(err, ErrAuth) || !strings.Contains(err.Error(), path) {
				t.Errorf("Dial = %v, want ErrAuth with the path", err)
			}
		})
	}
}

func TestForward(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	c := dial(t, newTestPool(t, testConfig(t)), h.target())
	for network, addr := range map[string]string{"tcp": "127.0.0.1:0", "unix": filepath.Join(t.TempDir(), "s")} {
		l, err := net.Listen(network, addr)
		if err != nil {
			t.Fatal(err)
		}
		done := make(chan struct{})
		go func() {
			defer close(done)
			nc, err := l.Accept()
			if err == nil {
				_, _ = fmt.Fprint(nc, "hello")
				_ = nc.Close()
			}
		}()
		nc, err := c.DialContext(t.Context(), network, l.Addr().String())
		if err != nil {
			t.Fatalf("DialContext(%s) = %v", network, err)
		}
		var b bytes.Buffer
		_, _ = b.ReadFrom(nc)
		_ = nc.Close()
		<-done
		_ = l.Close()
		if b.String() != "hello" {
			t.Errorf("%s: read %q, want hello", network, b.String())
		}
	}
	if _, err := c.DialContext(t.Context(), "tcp", "127.0.0.1:1"); err == nil || errors.Is(err, ErrLost) {
		t.Errorf("DialContext to a closed port = %v, want another error than ErrLost", err)
	}
}

func TestJumpHostIsSharedAndChecked(t *testing.T) {
	t.Parallel()
	bastion, h := startSSHD(t), startSSHD(t)
	cfg := testConfig(t)
	target := h.target()
	target.Options = append(target.Options, "ProxyJump="+bastion.user+"@127.0.0.1:"+bastion.port)
	target.KeyFile = h.key
	writeFile(t, filepath.Join(bastion.dir, "authorized_keys"), readFile(t, h.key+".pub"))
	p := newTestPool(t, cfg)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			c, err := p.Dial(context.WithoutCancel(t.Context()), target)
			if err != nil {
				t.Errorf("Dial = %v", err)
				return
			}
			if res, err := c.Run(t.Context(), Command{Script: "echo ok"}); err != nil || string(res.Stdout) != "ok\n" {
				t.Errorf("Run = %q, %v", res.Stdout, err)
			}
		})
	}
	wg.Wait()
	if b, n := bastion.logins(), h.logins(); b != 1 || n != 4 {
		t.Errorf("%d logins on the jump host, %d on the host; want 1 and 4", b, n)
	}
	if !strings.Contains(readFile(t, cfg.KnownHosts), "[127.0.0.1]:"+bastion.port+" ") {
		t.Error("the key of the jump host was not remembered")
	}

	writeFile(t, cfg.KnownHosts, "[127.0.0.1]:"+bastion.port+" "+h.hostKeys["ed25519"])
	_, err := newTestPool(t, cfg).Dial(t.Context(), target)
	var changed *HostKeyError
	if !errors.As(err, &changed) || !strings.HasSuffix(changed.Host, bastion.port) {
		t.Errorf("Dial through a jump host with a changed key = %v, want its *HostKeyError", err)
	}
}

func TestStreamIsCleanFromTheFirstByte(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	c := dial(t, newTestPool(t, testConfig(t)), h.target())
	s, err := c.Stream(t.Context(), Command{Script: "echo tail >&2; exec cat"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Write([]byte("ping")); err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 4)
	if _, err := s.Read(b); err != nil || string(b) != "ping" {
		t.Fatalf("Read = %q, %v", b, err)
	}
	if err := s.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if n, err := s.Read(b); n != 0 || err == nil {
		t.Errorf("Read after the end = %d, %v", n, err)
	}
	if code, err := s.Wait(); code != 0 || err != nil {
		t.Errorf("Wait = %d, %v", code, err)
	}
	if got := string(s.Stderr()); got != "tail\n" {
		t.Errorf("Stderr = %q, want tail", got)
	}
	_ = s.Close()
}
