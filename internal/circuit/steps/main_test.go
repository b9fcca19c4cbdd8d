package steps

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
)

// shared has the hosts for all tests of the package. Each test uses its own paths, users and units.
var shared struct {
	hosts   sync.Map // a func() (sharedHost, error) for each name
	busybox sync.Once
	apt     sync.Map // a *sync.Mutex for each host; see useApt
}

// sharedHost is a fleet of one host, and its connection.
type sharedHost struct {
	fleet *fleettest.Fleet
	pool  *remote.Pool
	host  *Host
}

func TestMain(m *testing.M) {
	code := m.Run()
	for _, start := range shared.hosts.Range {
		if s, err := start.(func() (sharedHost, error))(); err == nil {
			if err := errors.Join(s.pool.Close(), s.fleet.Close()); err != nil {
				fmt.Fprintln(os.Stderr, err)
				code = 1
			}
		}
	}
	os.Exit(code)
}

// bed is a real host and the Host that reaches it.
type bed struct {
	*Host
	t      *testing.T
	real   *fleettest.Host
	shared sharedHost
}

func sharedConfigs() map[string]fleettest.HostConfig {
	const locales = "AcceptEnv LC_* LANG\n"
	deploy, plain := fleettest.User{Name: "deploy", Sudo: fleettest.SudoNoPassword}, fleettest.User{Name: "plain"}
	return map[string]fleettest.HostConfig{
		"h1": {SSHDConfig: locales, NetAdmin: true, Image: fleettest.Tools},
		"sudo": {SSHDConfig: "MaxSessions 1\n", Users: []fleettest.User{
			deploy, {Name: "asked", Sudo: fleettest.SudoPassword, Password: "secret of asked"}, plain,
		}},
		"vpn":     {},
		"boots":   {},
		"same-id": {},
		"keys": {Users: []fleettest.User{plain}, NoPenalties: true, SSHDConfig: "" +
			"Match User k-moved\nAuthorizedKeysFile /etc/ssh/keys/%u %h/.ssh/%%-%U .ssh/d/*\n" +
			"Match User plain\nAuthorizedKeysFile .ssh/authorized_keys more\nMatch all\n"},
		"counted": {SSHDConfig: "MaxSessions 1\n", Users: []fleettest.User{deploy}},
		"logins": {SSHDConfig: locales, Image: fleettest.Fish, Users: []fleettest.User{
			{Name: "fishy", Sudo: fleettest.SudoNoPassword, Shell: "/usr/bin/fish"},
			{Name: "noisy", Sudo: fleettest.SudoNoPassword},
		}},
		"managers":  {Image: fleettest.PackageManagers},
		"ufw":       {NetAdmin: true, Image: fleettest.Firewalls, Users: []fleettest.User{plain}},
		"firewalld": {NetAdmin: true, Image: fleettest.Firewalld},
		"bookworm":  {SSHDConfig: locales, NetAdmin: true, Image: fleettest.Debian12},
		"busybox":   {SSHDConfig: locales, NetAdmin: true, Image: fleettest.BusyBox},
	}
}

// realHost returns a shared host by its name, with a connection over SSH. The user is root, and deploy on "sudo". The first
// test that needs the host boots it.
func realHost(t *testing.T, name string) *bed {
	t.Helper()
	cfg, ok := sharedConfigs()[name]
	if !ok {
		t.Fatalf("there is no shared host %q", name)
	}
	cfg.Name = name
	fleettest.Require(t, cfg)
	start, _ := shared.hosts.LoadOrStore(name, sync.OnceValues(func() (sharedHost, error) { return startShared(cfg) }))
	s, err := start.(func() (sharedHost, error))()
	if err != nil {
		t.Fatal(err)
	}
	return &bed{Host: s.host, t: t, real: s.fleet.Hosts[0], shared: s}
}

func startShared(cfg fleettest.HostConfig) (s sharedHost, err error) {
	if s.fleet, err = fleettest.Start(context.Background(), fleettest.Config{Hosts: []fleettest.HostConfig{cfg}}); err != nil {
		return s, err
	}
	s.pool = remote.NewPool(remote.Config{KnownHosts: filepath.Join(filepath.Dir(s.fleet.KeyFile()), "known_hosts"), ConfigFile: "none"})
	user := "root"
	if cfg.Name == "sudo" {
		user = "deploy"
	}
	s.host = s.connect(user, remote.Become{})
	return s, nil
}

// onEachHost runs a test on a host of each release of Debian, and on one with the shell and tools of BusyBox. If the
// name of the test ends with OnEachHost, "make test" uses only the first host, and "make test-slow" the others.
func onEachHost(t *testing.T, test func(t *testing.T, b *bed)) {
	for _, name := range append([]string{"h1"}, rotation.Due([]string{"bookworm", "busybox"})...) {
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
	h := b.shared.connect(user, become)
	b.t.Cleanup(func() { h.Close() })
	return h
}

func (s sharedHost) connect(user string, become remote.Become) *Host {
	h := s.fleet.Hosts[0]
	target := remote.Target{Name: h.Name, Host: h.Addr(), User: user, KeyFile: s.fleet.KeyFile(), HostKey: h.HostKey(), Become: become}
	return NewHost(Config{
		Name: h.Name, Become: user != "plain",
		Dial: func(ctx context.Context) (*remote.Conn, error) { return s.pool.Dial(ctx, target) },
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
