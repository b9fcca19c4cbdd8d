package remote

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Each file in testdata/sshconfig is an OpenSSH configuration. A line "# case:" has a host,
// and optionally a login (user=) and options. The next line has the expected settings.
func TestUserConfigurations(t *testing.T) {
	needSSH(t)
	t.Setenv("SSH_AUTH_SOCK", "/run/agent.sock")
	files, err := filepath.Glob("testdata/sshconfig/*.conf")
	if err != nil || len(files) < 20 {
		t.Fatalf("%d configurations, want at least 20 (%v)", len(files), err)
	}
	dir := instantiate(t, "testdata/sshconfig")
	for _, file := range files {
		path := filepath.Join(dir, filepath.Base(file))
		lines := strings.Split(readFile(t, file), "\n")
		cases := 0
		for i, line := range lines {
			text, ok := strings.CutPrefix(strings.TrimSpace(line), "# case: ")
			if !ok {
				continue
			}
			cases++
			want, _ := strings.CutPrefix(strings.TrimSpace(lines[i+1]), "#   is: ")
			t.Run(strings.TrimSuffix(filepath.Base(file), ".conf")+"/"+text, func(t *testing.T) {
				words := strings.Fields(text)
				target := Target{Host: words[0]}
				for _, w := range words[1:] {
					if name, ok := strings.CutPrefix(w, "user="); ok {
						target.User = name
						continue
					}
					target.Options = append(target.Options, w)
				}
				got, err := Resolve(target, Config{ConfigFile: path})
				if err != nil {
					t.Fatal(err)
				}
				if diff := cmp.Diff(want, strings.ReplaceAll(describe(t, got), dir, "@DIR@")); diff != "" {
					t.Errorf("Resolve(%q): -want +got:\n%s", text, diff)
				}
			})
		}
		if cases == 0 {
			t.Errorf("%s has no case", file)
		}
	}
}

func needSSH(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath("ssh"); err != nil {
		missing(t, "ssh")
	}
}

// describe returns the login and all settings that are not the default.
func describe(t *testing.T, s Settings) string {
	t.Helper()
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	text := strings.TrimPrefix(s.login(), me.Username+"@")
	add := func(name string, set bool, value any) {
		if set {
			text += fmt.Sprintf(" %s=%v", name, value)
		}
	}
	list := func(name string, values []string) { add(name, len(values) > 0, strings.Join(values, ",")) }
	add("keys", s.configuredKeys, strings.Join(s.IdentityFiles, ","))
	add("only", s.IdentitiesOnly, "yes")
	list("certificates", s.CertificateFiles)
	add("agent", s.IdentityAgent != "/run/agent.sock", s.IdentityAgent)
	add("jumps", len(s.Jumps) > 0, joinHops(s.Jumps))
	add("proxy", s.ProxyCommand != "", s.ProxyCommand)
	if len(s.UserKnownHostsFiles) != 2 || s.UserKnownHostsFiles[1] != me.HomeDir+"/.ssh/known_hosts2" {
		list("known", s.UserKnownHostsFiles)
	}
	if len(s.GlobalKnownHostsFiles) != 2 || s.GlobalKnownHostsFiles[1] != "/etc/ssh/ssh_known_hosts2" {
		list("global", s.GlobalKnownHostsFiles)
	}
	add("alias", s.HostKeyAlias != "", s.HostKeyAlias)
	add("strict", s.StrictHostKeyChecking, "yes")
	list("hostkeys", s.HostKeyAlgorithms)
	list("kex", s.KexAlgorithms)
	list("ciphers", s.Ciphers)
	list("macs", s.MACs)
	list("accepted", s.PubkeyAcceptedAlgorithms)
	add("timeout", s.ConnectTimeout != 0, s.ConnectTimeout)
	add("attempts", s.ConnectionAttempts != 1, s.ConnectionAttempts)
	add("alive", s.ServerAliveInterval != 0, s.ServerAliveInterval)
	add("alivecount", s.ServerAliveCountMax != 3, s.ServerAliveCountMax)
	add("family", s.AddressFamily != "any", s.AddressFamily)
	add("bind", s.BindAddress != "", s.BindAddress)
	return strings.ReplaceAll(text, me.HomeDir+"/", "~/")
}

// instantiate copies the configurations and replaces @DIR@ with their directory.
func instantiate(t *testing.T, from string) string {
	t.Helper()
	dir := t.TempDir()
	err := filepath.WalkDir(from, func(path string, d os.DirEntry, err error) error {
		rel, _ := filepath.Rel(from, path)
		if err != nil || d.IsDir() {
			return errors.Join(err, os.MkdirAll(filepath.Join(dir, rel), 0o700))
		}
		writeFile(t, filepath.Join(dir, rel), strings.ReplaceAll(readFile(t, path), "@DIR@", dir))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func resolveText(t *testing.T, config string, target Target) (Settings, error) {
	t.Helper()
	needSSH(t)
	path := filepath.Join(t.TempDir(), "config")
	writeFile(t, path, config)
	return Resolve(target, Config{ConfigFile: path, Home: t.TempDir()})
}

func TestMatchExecDecidesAsWithSSH(t *testing.T) {
	s, err := resolveText(t, "Match exec \"test %h = web\"\n Port 9\n", Target{Host: "web"})
	if err != nil || s.Port != 9 {
		t.Errorf("Resolve = port %d, %v; want port 9", s.Port, err)
	}
}

func TestConfigurationThatCannotBeFollowedIsRefused(t *testing.T) {
	for name, config := range map[string]string{
		"unknown keyword":     "NoSuchKeyword x\n",
		"bad port":            "Host w*\n Port 70000\n",
		"known hosts command": "KnownHostsCommand /bin/x\n",
		"descriptor passing":  "ProxyUseFdpass yes\n",
		"unset variable":      "IdentityFile ${NO_SUCH_VARIABLE}/x\n",
		"unknown token":       "IdentityFile %z\n",
		"jump to an option":   "ProxyJump -oProxyCommand=x\n",
	} {
		t.Run(name, func(t *testing.T) {
			_, err := resolveText(t, config, Target{Host: "web"})
			var bad *OptionError
			if !errors.As(err, &bad) {
				t.Errorf("Resolve = %v, want an *OptionError", err)
			}
		})
	}
}

// Whoever can write an OpenSSH configuration can run commands as the user who reads it.
func TestConfigurationThatOthersCanWriteRunsNothing(t *testing.T) {
	needSSH(t)
	for name, line := range map[string]string{"ProxyCommand": "ProxyCommand touch %s", "Match exec": `Match exec "touch %s"`} {
		t.Run(name, func(t *testing.T) { testWriters(t, line) })
	}
}

func testWriters(t *testing.T, line string) {
	dir := t.TempDir()
	ran := filepath.Join(dir, "ran")
	config := func(name string, mode os.FileMode) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		writeFile(t, path, fmt.Sprintf(line, ran)+"\n")
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
		return path
	}
	cases := map[string]string{
		"world-writable":                config("world", 0o666),
		"group-writable":                config("group", 0o620),
		"in a world-writable directory": config("open/config", 0o600),
		"link to a writable file":       filepath.Join(dir, "link"),
		"includes a writable file":      config("including", 0o600),
	}
	writeFile(t, cases["includes a writable file"], "Include "+cases["world-writable"]+"\n")
	if err := errors.Join(os.Chmod(filepath.Join(dir, "open"), 0o777), os.Symlink(cases["group-writable"], filepath.Join(dir, "link"))); err != nil {
		t.Fatal(err)
	}
	if os.Geteuid() == 0 {
		foreign := config("foreign", 0o644)
		if err := os.Chown(foreign, 4711, 4711); err != nil {
			t.Fatal(err)
		}
		cases["owned by another user"] = foreign
	}
	dial := func(file string) error {
		_, err := newTestPool(t, Config{ConfigFile: file}).Dial(t.Context(), Target{Host: "127.0.0.1", User: "x", Options: []string{"Port=1"}})
		return err
	}
	for name, file := range cases {
		t.Run(name, func(t *testing.T) {
			var bad *OptionError
			if err := dial(file); !errors.As(err, &bad) {
				t.Errorf("Dial = %v, want an *OptionError", err)
			}
			if _, err := os.Stat(ran); err == nil {
				t.Error("a command of the configuration was run")
			}
		})
	}
	if err := dial(config("own", 0o644)); err == nil {
		t.Error("Dial to a closed port = nil")
	}
	if _, err := os.Stat(ran); err != nil {
		t.Error("the safe configuration ran no command, so this test cannot fail")
	}
}

func TestManyHostsAskSSHOnceEach(t *testing.T) {
	needSSH(t)
	dir := t.TempDir()
	config := filepath.Join(dir, "config")
	writeFile(t, config, "Match exec \"echo %n >>"+dir+"/asked\"\n Port 9\n")
	p := newTestPool(t, Config{ConfigFile: config})
	var wg sync.WaitGroup
	for i := range 12 {
		wg.Go(func() {
			s, err := p.Resolve(t.Context(), Target{Host: fmt.Sprint("web", i%4)})
			if err != nil || s.Port != 9 {
				t.Errorf("Resolve = port %d, %v", s.Port, err)
			}
		})
	}
	wg.Wait()
	if got := strings.Count(readFile(t, filepath.Join(dir, "asked")), "\n"); got != 4 {
		t.Errorf("ssh -G ran %d times for 4 hosts", got)
	}
}

// Without an ssh client, only ssh_opts count. A configuration that was given explicitly is an
// error.
func TestWithoutAnSSHClient(t *testing.T) {
	h := startSSHD(t)
	t.Setenv("PATH", t.TempDir())
	cfg := testConfig(t)
	cfg.ConfigFile = ""
	p := newTestPool(t, cfg)
	dial(t, p, h.target())
	if err := p.CheckOpenSSH(t.Context()); !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("CheckOpenSSH = %v, want exec.ErrNotFound", err)
	}
	cfg.ConfigFile = filepath.Join(t.TempDir(), "config")
	writeFile(t, cfg.ConfigFile, "# empty\n")
	var bad *OptionError
	if _, err := newTestPool(t, cfg).Dial(t.Context(), h.target()); !errors.As(err, &bad) {
		t.Errorf("Dial with a configuration that cannot be read = %v, want an *OptionError", err)
	}
}

// In a CI container, the user may have no entry in passwd. Then ssh does not run. The test runs
// itself as such a user.
func TestUserWithoutAPasswdEntry(t *testing.T) {
	const uid, variable = 54321, "REMOTE_TEST_PORT"
	if port := os.Getenv(variable); port != "" {
		p := newTestPool(t, Config{DialInterval: 1})
		dial(t, p, Target{Host: "127.0.0.1", User: "root", KeyFile: os.Getenv("REMOTE_TEST_KEY"), Options: []string{"Port=" + port}})
		if err := p.CheckOpenSSH(t.Context()); err == nil {
			t.Error("CheckOpenSSH = nil, want an error")
		}
		return
	}
	if os.Geteuid() != 0 {
		t.Skip("only root can become another user")
	}
	h := startSSHD(t)
	dir, err := os.MkdirTemp("", "passwd") // other users cannot read t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	key, program := filepath.Join(dir, "key"), filepath.Join(dir, "test")
	writeFile(t, key, readFile(t, h.key))
	writeFile(t, program, readFile(t, self))
	for path, mode := range map[string]os.FileMode{dir: 0o755, key: 0o400, program: 0o500} {
		if err := errors.Join(os.Chown(path, uid, uid), os.Chmod(path, mode)); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.Command(program, "-test.run=^TestUserWithoutAPasswdEntry$", "-test.v")
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), variable + "=" + h.port, "REMOTE_TEST_KEY=" + key}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("as uid %d: %v\n%s", uid, err, out)
	}
}

func TestCheckOptions(t *testing.T) {
	err := CheckOptions([]string{
		"Port=22", "port = 22", "ProxyJump=a,b", "StrictHostKeyChecking=accept-new", "Compression=yes", "LogLevel=ERROR", "BatchMode=yes",
		"ForwardAgent=no", "UserKnownHostsFile=/dev/null", "Ciphers=aes128-ctr", "HostKeyAlgorithms=+ssh-rsa", "ConnectTimeout=1m", "IdentitiesOnly=yes",
	})
	if err != nil {
		t.Fatalf("CheckOptions = %v", err)
	}
	bad := []string{
		"Port=x", "User=me", "StrictHostKeyChecking=no", "ForwardX11=yes", "LocalForward=1 x:2", "Prot=22", "-oPort=22",
		"Host=x", "ProxyJump=-x", "ProxyJump=a b", "Ciphers=3des-nope", "ConnectTimeout=soon", "ProxyCommand=nc %x", "Port", "", "Port=22\nHost x",
		"HostName=-x", "HostName=a b", "HostName=a\x01", "Port=22 23", "Port=22\r", "ProxyJump=a, b",
	}
	err = CheckOptions(append(bad, "Port=22"))
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		t.Fatalf("CheckOptions = %v, want all errors joined", err)
	}
	errs := joined.Unwrap()
	if len(errs) != len(bad) {
		t.Fatalf("CheckOptions returned %d errors, want %d:\n%v", len(errs), len(bad), err)
	}
	for i, option := range bad {
		var e *OptionError
		if !errors.As(errs[i], &e) || e.Where != "ssh_opts" || !strings.HasPrefix(option, e.Name) {
			t.Errorf("CheckOptions(%q) = %v, want its *OptionError", option, errs[i])
		}
	}
}

func TestTargetsThatCouldBeSomethingElseAreRefused(t *testing.T) {
	for _, target := range []Target{
		{Host: "-oProxyCommand=x"},
		{Host: ""},
		{Host: "a b"},
		{Host: "a;b"},
		{Host: "$(x)"},
		{Host: "host:22"},
		{Host: "[::1]:22"},
		{Host: "a", User: "-l"},
		{Host: "a", User: "x;y"},
		{Host: "a", Options: []string{"HostName=-x"}},
		{Host: "a", Options: []string{"ProxyJump=-x@b"}},
	} {
		var bad *OptionError
		if _, err := Resolve(target, Config{ConfigFile: "none"}); !errors.As(err, &bad) {
			t.Errorf("Resolve(%+v) = %v, want an *OptionError", target, err)
		}
	}
}

func TestKeyFileIsTheOnlyKey(t *testing.T) {
	s, err := resolveText(t, "IdentityFile ~/a\n", Target{Host: "web", KeyFile: "/keys/b c"})
	if err != nil || !cmp.Equal(s.IdentityFiles, []string{"/keys/b c"}) || !s.IdentitiesOnly {
		t.Errorf("Resolve = %q, only %v, %v; want only the key file", s.IdentityFiles, s.IdentitiesOnly, err)
	}
}

// A stored step contains its user, and a ProxyCommand can contain the user as %r.
func TestStoredUserIsAnOptionOfTheProxyCommand(t *testing.T) {
	config := filepath.Join(t.TempDir(), "config")
	if err := os.WriteFile(config, []byte("Host h\n  ProxyCommand ssh -W %h:%p %r@bastion\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, user := range []string{"x\t-oProxyCommand=id", "x$IFS-oProxyCommand=id"} {
		s, err := Resolve(Target{Host: "h", User: user}, Config{ConfigFile: config})
		var refused *OptionError
		if !errors.As(err, &refused) || refused.Name != "user" {
			t.Errorf("user %q: %q, %v; want a refusal", user, s.ProxyCommand, err)
		}
	}
}

func TestTargetOf(t *testing.T) {
	n := tfhosts.Node{Host: "h", Username: "deploy", KeyFile: "/k", HostKey: "ssh-ed25519 AAAA", SSHOpts: `["Port=2222"]`}
	got, err := TargetOf("prod.app1", n, tfhosts.NodeSettings{Become: []string{"doas"}, BecomePasswordFile: "/p"})
	want := Target{
		Name: "prod.app1", Node: "prod.app1", Host: "h", User: "deploy", KeyFile: "/k", HostKey: "ssh-ed25519 AAAA", Options: []string{"Port=2222"},
		Become: Become{Argv: []string{"doas"}, PasswordFile: "/p"},
	}
	if err != nil || cmp.Diff(want, got) != "" {
		t.Errorf("TargetOf = %v, %v; want %v", got, err, want)
	}
	n.SSHOpts = "Port=2222"
	if _, err := TargetOf("prod.app1", n, tfhosts.NodeSettings{}); err == nil {
		t.Error("ssh_opts that are not a JSON list were accepted")
	}
}
