package remote

import (
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"
)

// startAgent starts an agent with some keys and returns its socket.
func startAgent(t *testing.T, keys ...any) string {
	t.Helper()
	ring := agent.NewKeyring()
	for _, k := range keys {
		if err := ring.Add(agent.AddedKey{PrivateKey: k}); err != nil {
			t.Fatal(err)
		}
	}
	return serveAgent(t, ring)
}

func serveAgent(t *testing.T, ring agent.Agent) string {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "agent")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			wg.Go(func() {
				_ = agent.ServeAgent(ring, nc) // ends with the client
				_ = nc.Close()
			})
		}
	})
	t.Cleanup(func() {
		_ = l.Close()
		wg.Wait()
	})
	return socket
}

func rawKey(t *testing.T, path string) any {
	t.Helper()
	k, err := ssh.ParseRawPrivateKey([]byte(readFile(t, path)))
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func someKey(t *testing.T) any {
	t.Helper()
	_, k, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func TestKeysThatAreOffered(t *testing.T) {
	h := startSSHD(t)
	key := rawKey(t, h.key)
	encrypted := filepath.Join(t.TempDir(), "encrypted")
	writeFile(t, encrypted, readFile(t, h.key))
	if err := os.Chmod(encrypted, 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("ssh-keygen", "-p", "-q", "-P", "", "-N", "secret words", "-f", encrypted).CombinedOutput(); err != nil {
		t.Fatalf("ssh-keygen -p: %v\n%s", err, out)
	}
	many := []any{someKey(t), someKey(t), someKey(t), someKey(t), someKey(t), someKey(t)}
	for _, tc := range []struct {
		name    string
		agent   []any
		keyFile string
		config  string
		refused bool
	}{
		{name: "key of the agent", agent: []any{someKey(t), key}},
		{name: "encrypted key_file, and the agent has the key", agent: []any{someKey(t), key}, keyFile: encrypted},
		{name: "configured key, and many keys in the agent", agent: many, config: "IdentityFile " + h.key},
		{name: "only the configured key", agent: []any{key}, config: "IdentityFile /does/not/exist\nIdentitiesOnly yes", refused: true},
		{name: "key_file, and many keys in the agent", agent: many, keyFile: h.key},
		{name: "sixth key of the agent", agent: append(many[:5:5], key), refused: true},
		{name: "IdentityAgent none", agent: []any{key}, config: "IdentityAgent none", refused: true},
		{name: "default key", config: "# none"},
		{name: "accepted type", agent: []any{key}, config: "PubkeyAcceptedAlgorithms rsa-sha2-512,ssh-ed25519"},
		{name: "type that is not accepted", agent: []any{key}, config: "PubkeyAcceptedAlgorithms rsa-sha2-512", refused: true},
		{name: "public key in key_file", agent: []any{key}, keyFile: h.key + ".pub"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			cfg := testConfig(t)
			if tc.agent != nil {
				t.Setenv("SSH_AUTH_SOCK", startAgent(t, tc.agent...))
			}
			if err := os.Mkdir(filepath.Join(cfg.Home, ".ssh"), 0o700); err != nil {
				t.Fatal(err)
			}
			if tc.config != "" {
				needSSH(t)
				cfg.ConfigFile = filepath.Join(cfg.Home, ".ssh", "config")
				writeFile(t, cfg.ConfigFile, tc.config+"\n")
			}
			if tc.name == "default key" {
				writeFile(t, filepath.Join(cfg.Home, ".ssh", "id_ed25519"), readFile(t, h.key))
			}
			target := h.target()
			target.KeyFile = tc.keyFile
			_, err := newTestPool(t, cfg).Dial(t.Context(), target)
			if errors.Is(err, ErrAuth) != tc.refused || (err != nil) != tc.refused {
				t.Errorf("Dial = %v, want ErrAuth: %v", err, tc.refused)
			}
		})
	}
	if strings.Contains(h.log(), "Too many authentication failures") {
		t.Error("more keys were offered than sshd allows")
	}
}

func TestRSASignsByAcceptedAlgorithms(t *testing.T) {
	file := filepath.Join(t.TempDir(), "key")
	genKey(t, file, "rsa")
	key, err := NewPool(Config{}).readKey(t.Context(), file, nil)
	if err != nil {
		t.Fatal(err)
	}
	got, ok := restrict(key, []string{ssh.KeyAlgoED25519, ssh.KeyAlgoRSASHA256}).(ssh.MultiAlgorithmSigner)
	if !ok || !slices.Equal(got.Algorithms(), []string{ssh.KeyAlgoRSASHA256}) {
		t.Errorf("restrict = %v, want a key that signs only with %s", got, ssh.KeyAlgoRSASHA256)
	}
	if got := restrict(key, []string{ssh.KeyAlgoED25519}); got != nil {
		t.Errorf("restrict to another type = %v, want none", got)
	}
}

// A key for many hosts needs its passphrase once.
func TestPassphraseIsAskedForOnce(t *testing.T) {
	dir := t.TempDir()
	key := filepath.Join(dir, "key")
	genKey(t, key, "ed25519", "-N", "secret words")
	askpass := filepath.Join(dir, "askpass")
	for answer, opens := range map[string]bool{"echo 'secret words'": true, "echo wrong": false, "exit 1": false} {
		t.Run(answer, func(t *testing.T) {
			writeFile(t, askpass, "#!/bin/sh\necho asked >>"+dir+"/log\n"+answer+"\n")
			writeFile(t, filepath.Join(dir, "log"), "")
			if err := os.Chmod(askpass, 0o700); err != nil {
				t.Fatal(err)
			}
			p := newTestPool(t, testConfig(t))
			t.Setenv("SSH_ASKPASS", askpass)
			var wg sync.WaitGroup
			for i := range 5 {
				wg.Go(func() {
					_, err := p.CheckKeys(t.Context(), Target{Host: fmt.Sprint("web", i), User: "x", KeyFile: key})
					if opens != (err == nil) || err != nil && !errors.Is(err, ErrAuth) {
						t.Errorf("CheckKeys = %v, want success: %v", err, opens)
					}
				})
			}
			wg.Wait()
			if n := strings.Count(readFile(t, filepath.Join(dir, "log")), "asked"); n != 1 {
				t.Errorf("the passphrase was asked for %d times, want once", n)
			}
		})
	}
}

func TestCertificates(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := filepath.Join(dir, "ca")
	public := genKey(t, ca, "ed25519")
	h := startSSHD(t, "TrustedUserCAKeys "+ca+".pub")
	key := filepath.Join(dir, "user")
	genKey(t, key, "ed25519")
	sign := func(args ...string) {
		t.Helper()
		if out, err := exec.Command("ssh-keygen", append([]string{"-q", "-s", ca, "-I", "id"}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("ssh-keygen -s: %v\n%s", err, out)
		}
	}
	sign("-n", h.user, key+".pub")
	target := h.target()
	target.KeyFile = key
	dial(t, newTestPool(t, testConfig(t)), target)

	// The key of a second host is certified, and only the authority is known.
	hostKey := filepath.Join(dir, "host")
	genKey(t, hostKey, "ed25519")
	sign("-h", "-n", "127.0.0.1", hostKey+".pub")
	certified := startSSHD(t, "HostKey "+hostKey, "HostCertificate "+hostKey+"-cert.pub")
	cfg := testConfig(t)
	if err := os.Mkdir(filepath.Join(cfg.Home, ".ssh"), 0o700); err != nil {
		t.Fatal(err)
	}
	known := filepath.Join(cfg.Home, ".ssh", "known_hosts")
	writeFile(t, known, fmt.Sprintf("@cert-authority 127.0.0.* %s", public))
	target = certified.target()
	target.HostKey = ""
	dial(t, newTestPool(t, cfg), target)

	writeFile(t, known, fmt.Sprintf("@cert-authority 127.0.0.* %s", genKey(t, filepath.Join(dir, "other"), "ed25519")))
	_, err := newTestPool(t, cfg).Dial(t.Context(), target)
	var changed *HostKeyError
	if !errors.As(err, &changed) {
		t.Errorf("Dial with another authority = %v, want a *HostKeyError", err)
	}
}

func TestIPv6LiteralsAndZones(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "[::1]:0")
	if err != nil {
		missing(t, "IPv6")
	}
	_ = l.Close()
	h := startSSHD(t, "ListenAddress ::1")
	for _, host := range []string{"::1", "[::1]", "::1%lo"} {
		cfg := testConfig(t)
		target := h.target()
		target.Host, target.HostKey = host, ""
		c := dial(t, newTestPool(t, cfg), target)
		if res := mustRun(t, c, Command{Script: "echo ok"}); string(res.Stdout) != "ok\n" {
			t.Errorf("%s: Run = %q", host, res.Stdout)
		}
		dial(t, newTestPool(t, cfg), target) // with the remembered key
		if known := readFile(t, cfg.KnownHosts); strings.Count(known, "\n") != 1 {
			t.Errorf("%s: known_hosts = %q, want one line", host, known)
		}
	}
}

func TestTwoProcessesMeetAnUnknownHostAtOnce(t *testing.T) {
	t.Parallel()
	h := startSSHD(t)
	cfg := testConfig(t)
	target := h.target()
	target.HostKey = ""
	var wg sync.WaitGroup
	for range 4 {
		p := newTestPool(t, cfg)
		wg.Go(func() {
			if _, err := p.Dial(t.Context(), target); err != nil {
				t.Errorf("Dial = %v", err)
			}
		})
	}
	wg.Wait()
	if known := readFile(t, cfg.KnownHosts); strings.Count(known, "\n") != 1 {
		t.Errorf("known_hosts = %q, want one line", known)
	}
}
