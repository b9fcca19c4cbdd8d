package doctor

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gofrs/flock"
	"golang.org/x/sys/unix"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/system"
)

func write(t *testing.T, path, text string, mode os.FileMode) string {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), mode); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(path, mode); err != nil { // past the umask
		t.Fatal(err)
	}
	return path
}

func TestWorkDir(t *testing.T) {
	const address = "http://a/state"
	const dir, ledger, lock, salvage = "workdir", "state location", "workdir lock", "unsaved states"
	for _, tt := range []struct {
		name  string
		spoil func(t *testing.T, stateDir string)
		want  map[string]want
	}{
		{"not there yet", func(*testing.T, string) {}, map[string]want{dir: {level: OK}, ledger: {}, lock: {}}},
		{
			"all is well", func(t *testing.T, d string) { writeLedger(t, d, address, state.Ledger{Mode: state.ModeRemote}) },
			map[string]want{dir: {level: OK}, ledger: {level: OK}, lock: {level: OK}, salvage: {level: OK}, "workdir space": {level: OK}},
		},
		{
			"others can enter", func(t *testing.T, d string) {
				if err := os.Chmod(writeLedger(t, d, address, state.Ledger{}), 0o755); err != nil {
					t.Fatal(err)
				}
			}, map[string]want{dir: {Warn, "0755", "chmod 700 "}},
		},
		{
			"a file is in the way", func(t *testing.T, d string) { write(t, workdir.Path(d, address), "", 0o600) },
			map[string]want{dir: {Fail, "", "BOOTSTRAP_STATE_DIR"}, ledger: {}},
		},
		{
			"a file system that runs no programs", func(t *testing.T, d string) {
				if os.Getuid() != 0 {
					t.Skip("only root can mount")
				}
				if err := errors.Join(os.Mkdir(d, 0o700), unix.Mount("none", d, "tmpfs", unix.MS_NOEXEC, "mode=0700")); err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() {
					if err := unix.Unmount(d, 0); err != nil {
						t.Error(err)
					}
				})
			}, map[string]want{dir: {level: OK}, "workdir programs": {Warn, "noexec", "BOOTSTRAP_STATE_DIR"}},
		},
		{
			"torn ledger", func(t *testing.T, d string) {
				write(t, filepath.Join(workdir.Path(d, address), "ledger.json"), "{", 0o600)
			}, map[string]want{ledger: {Fail, "ledger.json", ""}},
		},
		{
			"another state's", func(t *testing.T, d string) {
				write(t, filepath.Join(workdir.Path(d, address), "ledger.json"), `{"version":1,"address":"http://b"}`, 0o600)
			}, map[string]want{ledger: {Fail, "http://b", "BOOTSTRAP_STATE_DIR"}},
		},
		{
			"stopped in cycle 1", func(t *testing.T, d string) {
				writeLedger(t, d, address, state.Ledger{Mode: state.ModeBootstrapping})
			},
			map[string]want{ledger: {Warn, "", "BOOTSTRAP=1 tf-hosts apply"}},
		},
		{
			"detached", func(t *testing.T, d string) {
				writeLedger(t, d, address, state.Ledger{Mode: state.ModeDetached})
			},
			map[string]want{ledger: {Warn, "", "BOOTSTRAP=1 tf-hosts apply"}},
		},
		{
			"a state waits", func(t *testing.T, d string) {
				w := writeLedger(t, d, address, state.Ledger{})
				write(t, filepath.Join(w, "runs", "q", "errored.tfstate"), testState, 0o600)
				write(t, filepath.Join(w, "journal", "20261129T231500.123456789Z_r_0000000007.tfstate"), testState, 0o600)
				write(t, filepath.Join(w, "runs", "r", "errored.tfstate"), testState, 0o600)
			}, map[string]want{salvage: {Warn, "2 states", "tf-hosts apply"}},
		},
		{
			"a run is under way", func(t *testing.T, d string) {
				w := writeLedger(t, d, address, state.Ledger{})
				l := flock.New(write(t, filepath.Join(w, "lock"), `{"who":"ann@box","verb":"apply","pid":7}`, 0o600))
				if ok, err := l.TryLock(); !ok || err != nil {
					t.Fatal(ok, err)
				}
				t.Cleanup(func() { l.Close() })
			}, map[string]want{lock: {Warn, "ann@box (pid 7", ""}, salvage: {}},
		},
		{
			"a run died", func(t *testing.T, d string) {
				write(t, filepath.Join(writeLedger(t, d, address, state.Ledger{}), "lock"), `{"who":"ann@box","verb":"apply","pid":7}`, 0o600)
			}, map[string]want{lock: {level: OK}},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			stateDir := filepath.Join(t.TempDir(), "work")
			tt.spoil(t, stateDir)
			r := &run{Config: Config{StateDir: stateDir, SelfBackend: true, Setup: &tfhosts.Setup{Backend: tfhosts.HTTPBackend{Address: address}}}}
			r.checkWorkDir(context.Background())
			got := byCheck(t, r.results)
			for check, w := range tt.want {
				w.check(t, got, check)
			}
			if tt.name == "not there yet" {
				if _, err := os.Stat(stateDir); err == nil {
					t.Error("the check created the working directory")
				}
			}
		})
	}
}

func TestNix(t *testing.T) {
	for _, tt := range []struct {
		name, script string
		want         want
	}{
		{"not installed", "", want{Fail, "", "https://"}},
		{"too old", "#!/bin/sh\necho 'nix (Nix) 2.3.16'\n", want{Fail, "2.3.16", "2.18"}},
		{"nixpkgs asks to upgrade", "#!/bin/sh\ncase \"$*\" in *--version*) echo 'nix (Nix) 2.8.0' ;; *) echo 2 ;; esac\n", want{Warn, "2.8.0", "2.18"}},
		{"oldest for nixpkgs", "#!/bin/sh\ncase \"$*\" in *--version*) echo 'nix (Nix) 2.18.1' ;; *) echo 2 ;; esac\n", want{OK, "2.18.1", ""}},
		{"does not answer", "#!/bin/sh\nexit 3\n", want{Fail, "exit status 3", "nix --version"}},
		{"cannot open its store", "#!/bin/sh\ncase \"$*\" in *--version*) echo 'nix (Nix) 2.31pre1' ;; *) echo 'error: no store' >&2; exit 1 ;; esac\n", want{Fail, "no store", "nix-instantiate"}},
		{"fine", "#!/bin/sh\ncase \"$*\" in *--version*) echo 'nix (Lix, like Nix) 2.91.0' ;; *) echo 2 ;; esac\n", want{OK, "2.91.0", ""}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			if tt.script != "" {
				write(t, filepath.Join(dir, "nix"), tt.script, 0o755)
				write(t, filepath.Join(dir, "nix-instantiate"), tt.script, 0o755)
			}
			r := &run{Config: Config{Nix: nix.New(nix.Config{BinDir: dir})}}
			r.checkNix(context.Background())
			tt.want.check(t, byCheck(t, r.results), "nix")
		})
	}
}

func TestCircuitsNeedNoNix(t *testing.T) {
	r := &run{Config: Config{Nix: nix.New(nix.Config{BinDir: t.TempDir()}), Setup: &tfhosts.Setup{}}}
	if r.checkNix(t.Context()); len(r.results) > 0 {
		t.Errorf("without nodes: %+v", r.results)
	}
}

func TestWithoutAnSSHClient(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	pool := remote.NewPool(remote.Config{})
	defer pool.Close()
	r := &run{Config: Config{Pool: pool, Setup: &tfhosts.Setup{Nodes: map[string]tfhosts.SetupNode{"a": {}}}}}
	r.checkSSH(t.Context())
	want{Warn, "ssh", "openssh-client"}.check(t, byCheck(t, r.results), "openssh")
}

func keygen(t *testing.T, path, passphrase string) string {
	t.Helper()
	if out, err := exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", passphrase, "-f", path).CombinedOutput(); err != nil {
		t.Fatalf("ssh-keygen: %v\n%s", err, out)
	}
	return path
}

func TestKey(t *testing.T) {
	t.Setenv("SSH_AUTH_SOCK", "")
	dir := t.TempDir()
	chmod := func(path string, mode os.FileMode) string {
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for _, tt := range []struct {
		name, path string
		want       want
		dialled    bool
	}{
		{"fine", keygen(t, filepath.Join(dir, "fine"), ""), want{OK, "SHA256:", ""}, true},
		{"others can read it", chmod(keygen(t, filepath.Join(dir, "open"), ""), 0o644), want{Fail, "0644", "chmod 600 " + dir + "/open"}, true},
		{"the group can read it", chmod(keygen(t, filepath.Join(dir, "group"), ""), 0o640), want{Warn, "0640", "chmod 600 " + dir + "/group"}, true},
		{"missing", filepath.Join(dir, "none"), want{Fail, "no such file", "ssh-keygen -t ed25519 -f " + dir + "/none"}, false},
		{"encrypted, no agent", keygen(t, filepath.Join(dir, "locked"), "passphrase"), want{Fail, "", "ssh-add " + dir + "/locked"}, false},
		{"no key at all", write(t, filepath.Join(dir, "text"), "hello", 0o600), want{Fail, "", "ssh-add"}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			pool := remote.NewPool(remote.Config{ConfigFile: "none", DialInterval: time.Millisecond})
			defer pool.Close()
			results := Run(context.Background(), Config{
				Pool: pool, Nix: nix.New(nix.Config{BinDir: "/nonexistent"}),
				Setup: &tfhosts.Setup{Nodes: map[string]tfhosts.SetupNode{"a": {Node: tfhosts.Node{
					Host: "127.0.0.1", Username: "root", KeyFile: tt.path, SSHOpts: `["Port=1"]`, // nobody listens there
				}}}},
			})
			got := byCheck(t, results)
			tt.want.check(t, got, "node a key")
			if _, ok := got["node a ssh"]; ok != tt.dialled {
				t.Errorf("node a ssh = %+v, dialled %v, want %v", got["node a ssh"], ok, tt.dialled)
			}
			want{Warn, "", "tf-hosts init a"}.check(t, got, "node a pin")
		})
	}
}

func TestJudge(t *testing.T) {
	const whole = "now 1764460800\nnixos yes\nos NixOS 26.05\ndaemon /bin/nix-daemon\ninit systemd\nsystem running\nstore 20971520\nboot 204800\nboot_id b\nuptime 1\nend yes\n"
	const failed = "property SubState=failed\nunit "
	for _, tt := range []struct {
		name, facts string
		check       string
		want        want
	}{
		{"fine", whole, "units", want{OK, "running", ""}},
		{"fine", whole, "store", want{OK, "20 GiB", ""}},
		{"fine", whole, "boot", want{OK, "200 MiB", ""}},
		{"no /boot", "now 1\nend yes\n", "boot", want{}},
		{"small /boot", whole + "boot 40960\n", "boot", want{Warn, "50 MiB", "configurationLimit"}},
		{"full store", whole + "store 0\n", "store", want{Warn, "1.0 GiB", "nix-collect-garbage"}},
		{"no store", "now 1\nend yes\n", "store", want{Fail, "/nix/store", ""}},
		{"no nix", "now 1\nend yes\n", "nix", want{Fail, "nix-daemon", ""}},
		{"debian", "now 1\nos Debian GNU/Linux 13 (trixie)\nend yes\n", "system", want{Fail, "Debian GNU/Linux 13", ""}},
		{"degraded", whole + "system degraded\n" + failed + "a.service\n" + failed + "b.service\n", "units", want{Warn, "a.service, b.service", "systemctl status a.service b.service"}},
		{"crash loop", whole + "property Restart=always\nproperty Result=exit-code\nunit a.service\n", "units", want{Warn, "a.service", "systemctl status a.service"}},
		{"only a probe has failed", whole + "system degraded\n", "units", want{OK, "running", ""}},
		{"unchecked", whole + "unchecked r\n", "activation", want{Warn, "checked", "apply"}},
		{"still booting", whole + "system starting\n", "units", want{Warn, "starting", "list-jobs"}},
		{"rescue", whole + "system maintenance\n", "units", want{Fail, "maintenance", "list-jobs"}},
		{"no systemd", whole + "init runit\n", "units", want{Fail, "runit", "systemd"}},
	} {
		t.Run(tt.name+" "+tt.check, func(t *testing.T) {
			f, err := parseFacts(tt.facts)
			if err != nil {
				t.Fatal(err)
			}
			r := &run{}
			node{subject: subject{run: r, prefix: "node a "}}.judge(f)
			tt.want.check(t, byCheck(t, r.results), "node a "+tt.check)
		})
	}
	for _, text := range []string{"", "now 1\n", "end yes\n", "now x\nend yes\n"} {
		if f, err := parseFacts(text); err == nil {
			t.Errorf("parseFacts(%q) = %+v, want an error", text, f)
		}
	}
}

// The facts of this machine can be parsed.
func TestFactsScript(t *testing.T) {
	cmd := exec.Command("/bin/sh")
	cmd.Stdin = strings.NewReader(system.UnitFunctions + factsScript)
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	f, err := parseFacts(string(out))
	if err != nil || f.os == "" || f.init == "" || time.Since(f.now).Abs() > time.Minute {
		t.Errorf("parseFacts(%q) = %+v, %v", out, f, err)
	}
}

func TestSkew(t *testing.T) {
	now := time.Now()
	for _, tt := range []struct {
		skew time.Duration
		want want
	}{
		{0, want{level: OK}},
		{-29 * time.Second, want{OK, "29s", ""}},
		{31 * time.Second, want{Warn, "31s", "set it"}},
		{-5*time.Minute - time.Second, want{Fail, "5m1s", "set it"}},
	} {
		r := &run{}
		subject{run: r}.addSkew("clock", now.Add(tt.skew), now, "set it")
		tt.want.check(t, byCheck(t, r.results), "clock")
	}
}
