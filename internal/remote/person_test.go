package remote

import (
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// typist returns a Person who gives these answers, and then empty ones, and the number of questions.
func typist(answers ...string) (*Person, *atomic.Int32) {
	var asked atomic.Int32
	return NewPerson(func(context.Context, string) (string, error) {
		if n := int(asked.Add(1)); n <= len(answers) {
			return answers[n-1], nil
		}
		return "", nil
	}), &asked
}

func TestSudoPasswordIsAskedForOnce(t *testing.T) {
	t.Parallel()
	var users []fleettest.User
	for name, password := range map[string]string{"ann": " same ", "bob": " same ", "cat": " same ", "dan": "other"} {
		users = append(users, fleettest.User{Name: name, Sudo: fleettest.SudoPassword, Password: password})
	}
	f := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Users: users, NoPenalties: true}}})
	h := f.Hosts[0]
	shell := func(script string) string {
		t.Helper()
		out, err := h.Shell(t.Context(), script)
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(out)
	}
	shell("sed -i 's/pam_unix.so/& nodelay/' /etc/pam.d/common-auth")
	// Each login has a pool of its own, as nodes and circuits have.
	become := func(ctx context.Context, person *Person, user string, argv ...string) error {
		cfg := testConfig(t)
		cfg.Person = person
		c, err := newTestPool(t, cfg).Dial(ctx, Target{Host: h.Addr(), User: user, KeyFile: f.KeyFile(), HostKey: h.HostKey(), Become: Become{Argv: argv}})
		if err != nil {
			return err
		}
		res, err := c.Run(ctx, Command{Script: "id -u; cat", Stdin: []byte("input"), Become: true})
		if err == nil && string(res.Stdout) != "0\ninput" {
			return fmt.Errorf("the command printed %q", res.Stdout)
		}
		return err
	}
	atOnce := func(person *Person, want error) {
		var wg sync.WaitGroup
		for user, argv := range map[string][]string{"ann": nil, "bob": {"sudo", "-u", "root"}, "cat": {"sudo", "-H", "--"}} {
			wg.Go(func() {
				if err := become(t.Context(), person, user, argv...); !errors.Is(err, want) {
					t.Errorf("%s: %v, want %v", user, err, want)
				}
			})
		}
		wg.Wait()
	}
	wantAsked := func(what string, asked *atomic.Int32, want int32) {
		t.Helper()
		if got := asked.Load(); got != want {
			t.Errorf("%s: %d questions, want %d", what, got, want)
		}
	}

	person, asked := typist("typo", " same ", "other")
	atOnce(person, nil)
	wantAsked("a typo, then the password", asked, 2)
	if n := shell("journalctl --sync; journalctl -q | grep -c 'sudo:auth.*\\(failure\\|could not\\)'"); n != "1" {
		t.Errorf("the host has counted %s failures, want only the typo", n)
	}
	deadline, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	if err := become(deadline, person, "dan"); !errors.Is(err, ErrBecome) {
		t.Errorf("another password under a deadline: %v, want ErrBecome", err)
	}
	wantAsked("under a deadline", asked, 2)
	for _, ctx := range []context.Context{t.Context(), deadline} {
		if err := errors.Join(become(ctx, person, "dan"), become(ctx, person, "ann")); err != nil {
			t.Error(err)
		}
	}
	wantAsked("a login with another password", asked, 3)

	person, asked = typist(slices.Repeat([]string{"wrong"}, 20)...)
	atOnce(person, ErrBecome)
	atOnce(person, ErrBecome)
	wantAsked("only wrong answers", asked, maxTries)

	if err := become(t.Context(), nil, "ann"); !errors.Is(err, ErrBecome) || !strings.Contains(err.Error(), "become_password_file") {
		t.Errorf("without a terminal: %v, want ErrBecome with the setting", err)
	}
	cfg := testConfig(t)
	cfg.Person, _ = typist(" same ")
	c := dial(t, newTestPool(t, cfg), Target{Host: h.Addr(), User: "ann", KeyFile: f.KeyFile(), HostKey: h.HostKey(), Untrusted: true})
	if err := c.BecomeRoot(t.Context()); !errors.Is(err, ErrBecome) {
		t.Errorf("an untrusted login: %v, want ErrBecome", err)
	}
	shell("echo 'Defaults requiretty' >/etc/sudoers.d/tty")
	person, asked = typist(" same ")
	if err := become(t.Context(), person, "ann"); !errors.Is(err, ErrBecome) || !strings.Contains(err.Error(), "!requiretty") {
		t.Errorf("with requiretty: %v, want ErrBecome with the setting", err)
	}
	wantAsked("with requiretty", asked, 0)
}

// A script takes the place of the PAM module, so that "make test" needs no image for it.
func TestSudoThatAsksTheForwardedAgent(t *testing.T) {
	sudoAsksTheAgent(t, fleettest.Plain, "pam_exec.so seteuid quiet /usr/local/bin/ask-agent")
}

func TestSlowSudoWithPAMSSHAgentAuth(t *testing.T) {
	sudoAsksTheAgent(t, fleettest.AgentAuth, "pam_ssh_agent_auth.so file=/etc/sudo-keys")
}

func sudoAsksTheAgent(t *testing.T, image fleettest.Image, module string) {
	t.Parallel()
	f := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{
		Users: []fleettest.User{{Name: "ann", Sudo: fleettest.SudoPassword, Password: "unknown"}}, Image: image,
	}}})
	h := f.Hosts[0]
	if _, err := h.Shell(t.Context(), `cp /home/ann/.ssh/authorized_keys /etc/sudo-keys
install /dev/stdin /usr/local/bin/ask-agent <<'E'
#!/bin/sh
SSH_AUTH_SOCK=$(tr '\0' '\n' </proc/$PPID/environ | sed -n s/^SSH_AUTH_SOCK=//p) exec ssh-add -T /etc/sudo-keys
E
sed -i '1a auth sufficient `+module+`' /etc/pam.d/sudo
echo 'Defaults env_keep += SSH_AUTH_SOCK' >/etc/sudoers.d/agent`); err != nil {
		t.Fatal(err)
	}
	socket := startAgent(t, rawKey(t, f.KeyFile()))
	for forward, want := range map[string]error{"yes": nil, socket: nil, "no": ErrBecome} {
		target := Target{Host: h.Addr(), User: "ann", HostKey: h.HostKey(), Options: []string{"IdentityAgent=" + socket, "ForwardAgent=" + forward}}
		c := dial(t, newTestPool(t, testConfig(t)), target)
		if _, err := c.Run(t.Context(), Command{Script: "true", Become: true}); !errors.Is(err, want) {
			t.Errorf("ForwardAgent=%s: %v, want %v", forward, err, want)
		}
	}

	// The setting in the OpenSSH configuration is only for sudo.
	cfg := testConfig(t)
	cfg.ConfigFile = filepath.Join(cfg.Home, "config")
	writeFile(t, cfg.ConfigFile, "ForwardAgent yes\nIdentityAgent "+socket+"\n")
	c := dial(t, newTestPool(t, cfg), Target{Host: h.Addr(), User: "ann", HostKey: h.HostKey()})
	if res := mustRun(t, c, Command{Script: `printf %s "$SSH_AUTH_SOCK"`}); len(res.Stdout) > 0 {
		t.Errorf("a command without sudo has the agent %s", res.Stdout)
	}
	mustRun(t, c, Command{Script: "true", Become: true})
}

func TestLimitsStopWhileTheUserIsAsked(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		outer, cancel := WithLimit(t.Context(), time.Minute, ErrTimeout)
		defer cancel()
		inner, cancel := WithLimit(outer, time.Hour, nil)
		defer cancel()
		pool := NewPool(Config{})
		defer pool.Close()
		jump := startShared(pool, func(ctx context.Context) (bool, error) {
			defer hold(ctx)()
			time.Sleep(24 * time.Hour)
			return true, nil
		})
		if _, err := jump.wait(inner); err != nil {
			t.Errorf("while the user is asked: %v", err)
		}
		if <-inner.Done(); !errors.Is(context.Cause(inner), ErrTimeout) {
			t.Errorf("afterwards: %v, want the outer limit", context.Cause(inner))
		}
	})
}

func TestPassphraseFromTheTerminal(t *testing.T) {
	t.Setenv("SSH_ASKPASS", "")
	key := filepath.Join(t.TempDir(), "key")
	genKey(t, key, "ed25519", "-a", "1", "-N", "secret words")
	person, asked := typist("typo", "secret words")
	for i := range 2 {
		if i == 1 {
			person.takeTurn(t.Context()) // the user is asked for something else
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		cfg := testConfig(t)
		cfg.Person = person
		if _, err := newTestPool(t, cfg).CheckKeys(ctx, Target{Host: "web", User: "x", KeyFile: key}); err != nil || asked.Load() != 2 {
			t.Errorf("CheckKeys = %v after %d questions, want two", err, asked.Load())
		}
	}
}

// softToken signs like a FIDO token that is touched; see PROTOCOL.u2f of OpenSSH.
type softToken struct {
	agent.Agent
	private ed25519.PrivateKey
}

func (k softToken) public() []byte {
	return ssh.Marshal(struct{ Type, Key, Application string }{ssh.KeyAlgoSKED25519, string(k.private[32:]), "ssh:"})
}

func (k softToken) List() ([]*agent.Key, error) {
	return []*agent.Key{{Format: ssh.KeyAlgoSKED25519, Blob: k.public()}}, nil
}

func (k softToken) Sign(_ ssh.PublicKey, data []byte) (*ssh.Signature, error) {
	application, message, flagsAndCounter := sha256.Sum256([]byte("ssh:")), sha256.Sum256(data), []byte{1, 0, 0, 0, 1}
	signed := slices.Concat(application[:], flagsAndCounter, message[:])
	return &ssh.Signature{Format: ssh.KeyAlgoSKED25519, Blob: ed25519.Sign(k.private, signed), Rest: flagsAndCounter}, nil
}

// file returns the private key file, which has only a handle for the token.
func (k softToken) file() string {
	private := slices.Concat(make([]byte, 8), k.public(), []byte{1}, ssh.Marshal(struct{ Handle, Reserved, Comment string }{Handle: "handle"}))
	for pad := byte(1); len(private)%8 != 0; pad++ {
		private = append(private, pad)
	}
	text := ssh.Marshal(struct {
		Cipher, KDF, Options string
		Keys                 uint32
		Public, Private      []byte
	}{"none", "none", "", 1, k.public(), private})
	return string(pem.EncodeToMemory(&pem.Block{Type: "OPENSSH PRIVATE KEY", Bytes: append([]byte("openssh-key-v1\x00"), text...)}))
}

func TestKeysThatOnlyTheAgentCanUse(t *testing.T) {
	t.Parallel()
	h, dir := startSSHD(t), t.TempDir()
	token := softToken{private: someKey(t).(ed25519.PrivateKey)}
	hardware, unknown := filepath.Join(dir, "id_ed25519_sk"), filepath.Join(dir, "unknown")
	writeFile(t, hardware, token.file())
	public, err := exec.Command("ssh-keygen", "-y", "-f", hardware).Output()
	if err != nil {
		t.Fatalf("OpenSSH cannot read the key: %v", err)
	}
	writeFile(t, filepath.Join(h.dir, "authorized_keys"), string(public))
	writeFile(t, unknown, "-----BEGIN TSS2 PRIVATE KEY-----\n")
	writeFile(t, unknown+".pub", string(public))
	socket := serveAgent(t, token)
	for _, file := range []string{hardware, unknown} {
		for _, options := range [][]string{nil, {"IdentityFile=" + file, "IdentitiesOnly=yes"}} {
			target := h.target()
			if target.KeyFile = file; options != nil {
				target.KeyFile = ""
			}
			target.Options = append(target.Options, options...)
			if _, err := newTestPool(t, testConfig(t)).Dial(t.Context(), target); !errors.Is(err, ErrAuth) || !strings.Contains(err.Error(), "ssh-add") {
				t.Errorf("%s %q without an agent: %v, want ErrAuth with ssh-add", file, options, err)
			}
			target.Options = append(target.Options, "IdentityAgent="+socket)
			dial(t, newTestPool(t, testConfig(t)), target)
		}
	}
}

func TestCertificateForAKeyOfTheAgent(t *testing.T) {
	t.Parallel()
	ca, key := filepath.Join(t.TempDir(), "ca"), filepath.Join(t.TempDir(), "key")
	genKey(t, ca, "ed25519")
	genKey(t, key, "ed25519")
	h := startSSHD(t, "TrustedUserCAKeys "+ca+".pub")
	if out, err := exec.Command("ssh-keygen", "-q", "-s", ca, "-I", "id", "-n", h.user, key+".pub").CombinedOutput(); err != nil {
		t.Fatalf("ssh-keygen -s: %v\n%s", err, out)
	}
	target := h.target()
	target.KeyFile, target.Options = "", append(target.Options, "CertificateFile="+key+"-cert.pub", "IdentityAgent="+startAgent(t, rawKey(t, key)))
	dial(t, newTestPool(t, testConfig(t)), target)
}

func TestRefusedLoginNamesWhatIsLacking(t *testing.T) {
	t.Parallel()
	needSSH(t)
	const password = "Match all\nPermitRootLogin yes\nPasswordAuthentication yes\n"
	for _, tc := range []struct{ sshd, config, want string }{
		{password + "PubkeyAuthentication no", "", "requires password"},
		{password + "Match user *\nAuthenticationMethods publickey,password", "", "requires password"},
		{password + "AuthorizedKeysFile none", "", "offers password"},
		{"Match all\nAuthorizedKeysFile none\nGSSAPIAuthentication yes", "", "gssapi-with-mic"},
		{"Match all\nAuthorizedKeysFile none", "PKCS11Provider /lib/token.so", "ssh-add -s /lib/token.so"},
		{"Match all\nAuthorizedKeysFile none", "ControlPath ~/.ssh/%C", "ControlMaster"},
	} {
		cfg := testConfig(t)
		cfg.ConfigFile = filepath.Join(cfg.Home, "config")
		writeFile(t, cfg.ConfigFile, tc.config+"\n")
		_, err := newTestPool(t, cfg).Dial(t.Context(), startSSHD(t, tc.sshd).target())
		if !errors.Is(err, ErrAuth) || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%q %q: %v, want ErrAuth with %q", tc.sshd, tc.config, err, tc.want)
		}
	}
}

// The host copies Tailscale SSH (ssh/tailssh in its source): it decides during the method "none". In check mode, it
// sends a link as a banner, and answers when the user has followed it.
func TestSlowBannerOfALoginThatWaits(t *testing.T) {
	t.Parallel()
	const link, limit = "https://login.example.org/a/1", 5 * time.Second
	for _, tc := range []struct {
		name, banner string
		then         string
		shown        bool
		want         error
	}{
		{"approved late", "# To authenticate, visit: " + link + "\n", "approve", true, nil},
		{"denied", "policy " + link + " does not permit you", "deny", false, ErrAuth},
		{"hang after a banner without a link", "Welcome", "hang", true, ErrUnreachable},
		{"ordinary banner with a link, and a hang later", "Rules: " + link, "hang later", false, ErrUnreachable},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			var pre ssh.ServerPreAuthConn
			f := &fakeHost{}
			f.configure = func(conf *ssh.ServerConfig) {
				conf.NoClientAuth, conf.PreAuthConnCallback = true, func(c ssh.ServerPreAuthConn) { pre = c }
				conf.NoClientAuthCallback = func(ssh.ConnMetadata) (*ssh.Permissions, error) {
					_ = pre.SendAuthBanner(tc.banner) // the client reports a lost connection
					switch tc.then {
					case "approve":
						return nil, tfhosts.Sleep(t.Context(), limit+time.Second)
					case "deny":
						f.hangUpAll()
					case "hang":
						<-t.Context().Done()
					}
					return nil, io.EOF
				}
				conf.PublicKeyCallback = func(ssh.ConnMetadata, ssh.PublicKey) (*ssh.Permissions, error) {
					<-t.Context().Done()
					return nil, io.EOF
				}
			}
			var shown atomic.Bool
			cfg := testConfig(t)
			cfg.HandshakeTimeout = limit
			cfg.Events = func(e tfhosts.Event) { shown.Store(strings.Contains(e.Message, strings.TrimSpace(tc.banner))) }
			_, err := newTestPool(t, cfg).Dial(t.Context(), f.start(t))
			if !errors.Is(err, tc.want) || shown.Load() != tc.shown || tc.then == "deny" && !strings.Contains(err.Error(), tc.banner) {
				t.Errorf("Dial = %v, banner shown: %v; want %v, %v", err, shown.Load(), tc.want, tc.shown)
			}
		})
	}
}

func TestOnlyAJumpHostCanAskForACode(t *testing.T) {
	t.Parallel()
	wantsCode := func(_ ssh.ConnMetadata, ask ssh.KeyboardInteractiveChallenge) (*ssh.Permissions, error) {
		if answers, err := ask("", "", []string{"Code: "}, []bool{false}); err != nil || answers[0] != "4711" {
			return nil, ErrAuth
		}
		return nil, nil
	}
	target := (&fakeHost{configure: func(conf *ssh.ServerConfig) {
		conf.PublicKeyCallback = func(ssh.ConnMetadata, ssh.PublicKey) (*ssh.Permissions, error) {
			return nil, &ssh.PartialSuccessError{Next: ssh.ServerAuthCallbacks{KeyboardInteractiveCallback: wantsCode}}
		}
	}}).start(t)
	cfg := testConfig(t)
	knownHosts := filepath.Join(t.TempDir(), "known_hosts")
	writeFile(t, knownHosts, "[127.0.0.1]:"+strings.TrimPrefix(target.Options[0], "Port=")+" "+target.HostKey)
	target.HostKey = ""
	for _, c := range []struct {
		isJump, isKnown bool
		answers         []string
		want            error
	}{
		{true, true, []string{"typo", "4711"}, nil},
		{true, true, []string{"1", "2", "3"}, ErrAuth},
		{false, true, nil, ErrAuth},
		{true, false, nil, ErrAuth},
		{true, false, nil, ErrAuth}, // now its key is remembered
	} {
		left := c.answers
		cfg.Person = NewPerson(func(_ context.Context, question string) (string, error) {
			if len(left) == 0 || !strings.Contains(question, "deploy@127.0.0.1") || !strings.HasSuffix(question, "Code:") {
				t.Fatalf("%v: unexpected question %q", c, question)
			}
			if isRetry := len(left) < len(c.answers); strings.Contains(question, "refused") != isRetry {
				t.Errorf("%v: with %d answers left, the question is %q", c, len(left), question)
			}
			defer func() { left = left[1:] }()
			return left[0], nil
		})
		pool := newTestPool(t, cfg)
		settings, err := pool.Resolve(t.Context(), target)
		if err != nil {
			t.Fatal(err)
		}
		if c.isKnown {
			settings.UserKnownHostsFiles = []string{knownHosts}
		}
		if _, err := pool.connect(t.Context(), route{target: target, settings: settings, jump: c.isJump}); !errors.Is(err, c.want) || len(left) > 0 {
			t.Errorf("%v: %v, with %d answers left", c, err, len(left))
		}
	}
}
