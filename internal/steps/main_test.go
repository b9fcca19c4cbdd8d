package steps

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/fleettest"
	"fediversity.eu/tf-hosts/internal/remote"
)

// shared is the fleet for all tests of the package. Each test uses its own paths, users and units.
var shared struct {
	once  sync.Once
	mu    sync.Mutex
	fleet *fleettest.Fleet
	pool  *remote.Pool
	hosts map[string]*Host
	err   error

	busybox sync.Once
	apt     sync.Map // a *sync.Mutex for each host; see useApt
}

func TestMain(m *testing.M) {
	code := m.Run()
	if shared.fleet != nil {
		_ = shared.pool.Close()
		if err := shared.fleet.Close(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

// bed is a real host and the Host that reaches it.
type bed struct {
	*Host
	t    *testing.T
	real *fleettest.Host
}

// realHost returns a shared host by its name, with a connection over SSH. The user is root, and deploy on "sudo".
func realHost(t *testing.T, name string) *bed {
	t.Helper()
	fleettest.Require(t)
	shared.once.Do(func() {
		dir, err := os.MkdirTemp("", "steps")
		if err != nil {
			shared.err = err
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
		defer cancel()
		shared.hosts = make(map[string]*Host)
		shared.pool = remote.NewPool(remote.Config{KnownHosts: filepath.Join(dir, "known_hosts"), ConfigFile: "none"})
		shared.fleet, shared.err = fleettest.Start(ctx, fleettest.Config{Hosts: []fleettest.HostConfig{
			{Name: "h1", SSHDConfig: "AcceptEnv LC_* LANG\n", NetAdmin: true, Packages: []string{"e2fsprogs", "curl", "unzip", "git", "cron"}},
			{Name: "sudo", SSHDConfig: "MaxSessions 1\n", Users: []fleettest.User{
				{Name: "deploy", Sudo: fleettest.SudoNoPassword},
				{Name: "asked", Sudo: fleettest.SudoPassword, Password: "secret of asked"},
				{Name: "plain"},
			}},
			{Name: "boots"},
			{Name: "same-id"},
			{Name: "keys", Users: []fleettest.User{{Name: "plain"}}, NoPenalties: true, SSHDConfig: "" +
				"Match User k-moved\nAuthorizedKeysFile /etc/ssh/keys/%u %h/.ssh/%%-%U .ssh/d/*\n" +
				"Match User plain\nAuthorizedKeysFile .ssh/authorized_keys more\nMatch all\n"},
			{Name: "counted", SSHDConfig: "MaxSessions 1\n", Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoNoPassword}}},
			{Name: "logins", SSHDConfig: "AcceptEnv LC_* LANG\n", Packages: []string{"fish", "locales"}, Users: []fleettest.User{
				{Name: "fishy", Sudo: fleettest.SudoNoPassword, Shell: "/usr/bin/fish"},
				{Name: "noisy", Sudo: fleettest.SudoNoPassword},
			}},
			{Name: "managers", Suite: "bookworm", Packages: []string{"dnf", "zypper", "rpm", "createrepo-c", "pacman-package-manager", "makepkg", "libarchive-tools"}},
			{Name: "ufw", NetAdmin: true, Packages: []string{"ufw"}, Users: []fleettest.User{{Name: "plain"}}},
			{Name: "firewalld", NetAdmin: true, Packages: []string{"firewalld"}},
			{Name: "bookworm", Suite: "bookworm", SSHDConfig: "AcceptEnv LC_* LANG\n", NetAdmin: true, Packages: []string{"wget", "unzip", "git", "cron"}},
			{Name: "busybox", SSHDConfig: "AcceptEnv LC_* LANG\n", NetAdmin: true, Packages: []string{"busybox", "e2fsprogs", "git", "cron"}},
		}})
	})
	if shared.err != nil {
		t.Fatal(shared.err)
	}
	b := &bed{t: t, real: shared.fleet.Host(name)}
	user := "root"
	if name == "sudo" {
		user = "deploy"
	}
	shared.mu.Lock()
	defer shared.mu.Unlock()
	if b.Host = shared.hosts[name]; b.Host == nil {
		b.Host = b.connect(user, remote.Become{})
		shared.hosts[name] = b.Host
	}
	return b
}

// onEachHost runs a test on a host of each release of Debian, and on one with the shell and tools of BusyBox. If the
// name of the test ends with OnEachHost, "make test" uses only the first host, and "make test-slow" the others.
func onEachHost(t *testing.T, test func(t *testing.T, b *bed)) {
	for _, name := range []string{"h1", "bookworm", "busybox"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := realHost(t, name)
			if name != "h1" {
				b.shell("rm -f /usr/bin/curl") // so that wget is tested, too
			}
			if name == "busybox" {
				shared.busybox.Do(func() { b.shell(onlyBusyBox) })
				if got := run(t, b.Host, newStep(t, "command", Values{"command": "for f in /proc/$$/exe $(command -v stat) $(command -v sha256sum) $(command -v mv) $(command -v cp) $(command -v awk); do readlink -f $f; done"}), Changed).Values["stdout"]; got != strings.Repeat("/usr/bin/busybox\n", 6) {
					t.Fatalf("the scripts are run by %q", got)
				}
			}
			test(t, b)
		})
	}
}

// onlyBusyBox makes BusyBox provide /bin/sh and all tools, except package managers and init.
const onlyBusyBox = `for name in $(busybox --list); do
	case $name in
	busybox | dpkg* | rpm* | init | halt | poweroff | reboot | login | su | passwd | adduser | deluser | addgroup | delgroup) ;;
	*) ln -sfn /usr/bin/busybox /usr/local/bin/$name ;;
	esac
done
ln -sfn busybox /usr/bin/sh
`

// as returns a Host with another login, for one test.
func (b *bed) as(user string, become remote.Become) *Host {
	h := b.connect(user, become)
	b.t.Cleanup(func() { h.Close() })
	return h
}

func (b *bed) connect(user string, become remote.Become) *Host {
	target := remote.Target{Name: b.real.Name, Host: b.real.Addr(), User: user, KeyFile: shared.fleet.KeyFile(), HostKey: b.real.HostKey(), Become: become}
	return NewHost(Config{
		Name: b.real.Name, Become: user != "plain",
		Dial: func(ctx context.Context) (*remote.Conn, error) { return shared.pool.Dial(ctx, target) },
	})
}

// shell runs a script on the host, without the code under test.
func (b *bed) shell(script string) string {
	b.t.Helper()
	out, err := b.real.Shell(b.t.Context(), "PATH=/usr/sbin:/usr/bin:/sbin:/bin\n"+script)
	if err != nil {
		b.t.Fatal(err)
	}
	return strings.TrimSuffix(out, "\n")
}

// forget deletes the receipt and the backup of a step.
func (b *bed) forget(s *Step) {
	b.t.Helper()
	b.shell("rm -f " + stateDir + "/*/" + s.receiptKey() + "*")
}

// write writes a file on the host, without the code under test.
func (b *bed) write(path, text string, mode os.FileMode) {
	b.t.Helper()
	if err := b.real.WriteFile(b.t.Context(), path, text, mode); err != nil {
		b.t.Fatal(err)
	}
}

func newStep(t *testing.T, typ string, args Values) *Step {
	t.Helper()
	k, err := Lookup(typ)
	if err != nil {
		t.Fatal(err)
	}
	if errs := k.Check(args); errs != nil {
		t.Fatalf("Check(%v): %v", args, errs)
	}
	return k.New(args)
}

// run applies a step, and fails the test unless it ends as wanted.
func run(t *testing.T, h *Host, s *Step, want Outcome) Reading {
	t.Helper()
	res := h.Converge(t.Context(), s)
	r := res.After
	if got := res.Outcome(); got != want {
		t.Fatalf("%s %q came out %s, want %s: %v; plan %+v", s.Type.Name, s.Name, got, want, res.Err, res.Plan)
	}
	return r
}

// twice applies a step two times. The second time must change nothing.
func twice(t *testing.T, h *Host, s *Step) Reading {
	t.Helper()
	run(t, h, s, Changed)
	return run(t, h, s, Converged)
}

// recorded gives a step its receipt, as an apply does.
func recorded(t *testing.T, h *Host, s *Step) *Step {
	t.Helper()
	if s.Revision == "" {
		s.Revision = "0000000000000001"
	}
	if err := h.Record(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	return s
}

// removed removes what a step manages, as on_remove = "delete" does.
func removed(t *testing.T, h *Host, s *Step) {
	t.Helper()
	s.Args["on_remove"] = DeleteTarget
	recorded(t, h, s)
	if err := h.Remove(t.Context(), s); err != nil {
		t.Errorf("removing %s %q: %v", s.Type.Name, s.Name, err)
	}
	if r, err := h.Read(t.Context(), s); err != nil || r.Exists {
		t.Errorf("after its removal, %s %q reads %+v, %v", s.Type.Name, s.Name, r, err)
	}
}

// fails applies a step, which must fail with an error that contains these texts.
func fails(t *testing.T, h *Host, s *Step, says ...string) {
	t.Helper()
	res := h.Converge(t.Context(), s)
	err := res.Err
	if err == nil {
		t.Fatalf("%s %q came out %s, want an error that says %q", s.Type.Name, s.Name, res.Outcome(), says)
	}
	for _, text := range says {
		if !strings.Contains(err.Error(), text) {
			t.Errorf("%s %q: error = %v, want it to say %q", s.Type.Name, s.Name, err, text)
		}
	}
}
