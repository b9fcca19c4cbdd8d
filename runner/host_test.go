package runner_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// bed is a runner and a host for it.
type bed struct {
	t     testing.TB
	fleet *fleettest.Fleet
	host  *fleettest.Host
	cfg   runner.Config

	mu     sync.Mutex
	events []tfhosts.Event
}

// TestMain sets what nix needs to build systems here. A test cannot do it, because the tests run in parallel.
func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == "on-host" {
		runOnHost(os.Args[2])
		return
	}
	for _, kv := range fleettest.NixEnv() {
		k, v, _ := strings.Cut(kv, "=")
		if err := os.Setenv(k, v); err != nil {
			panic(err)
		}
	}
	os.Exit(m.Run())
}

func newBed(t testing.TB, host fleettest.HostConfig) *bed {
	t.Helper()
	return newBeds(t, host)[0]
}

// newBeds boots several hosts. Their runners share the connections.
func newBeds(t testing.TB, hosts ...fleettest.HostConfig) []*bed {
	t.Helper()
	f := fleettest.New(t, fleettest.Config{Hosts: hosts})
	deadAfter := 4 * time.Second
	if hosts[0].VM != "" {
		deadAfter = 30 * time.Second // an emulator on a busy machine answers slowly
	}
	pool := remote.NewPool(remote.Config{KnownHosts: filepath.Join(t.TempDir(), "known_hosts"), DeadAfter: deadAfter, ConfigFile: "none"})
	t.Cleanup(func() { pool.Close() })
	roots := filepath.Join(t.TempDir(), "roots")
	beds := make([]*bed, len(hosts))
	for i, h := range f.Hosts {
		b := &bed{t: t, fleet: f, host: h}
		b.cfg = runner.Config{
			Dial:  pool.Dial,
			Nix:   nix.New(nix.Config{RootsDir: roots}),
			RunID: "test",
			Events: func(e tfhosts.Event) {
				b.mu.Lock()
				defer b.mu.Unlock()
				b.events = append(b.events, e)
			},
		}
		beds[i] = b
	}
	return beds
}

// failAt makes the named steps of later deploys fail. Without a name, no step fails.
func (b *bed) failAt(ops ...string) {
	b.cfg.Fault = func(op string) error {
		if slices.Contains(ops, op) {
			return errors.New("the deployer is dead")
		}
		return nil
	}
}

// row runs a subtest on the same host.
func (b *bed) row(t *testing.T, name string, run func(t *testing.T)) {
	t.Run(name, func(t *testing.T) {
		outer := b.t
		b.t = t
		defer func() { b.t = outer }()
		run(t)
	})
}

// closure builds a system.
func (b *bed) closure(spec fleettest.ClosureSpec) *fleettest.Closure {
	b.t.Helper()
	c, err := fleettest.NewClosure(filepath.Join(b.t.TempDir(), "c"), spec)
	if err == nil {
		err = c.Build(b.t.Context())
	}
	if err != nil {
		b.t.Fatal(err)
	}
	return c
}

func (b *bed) node(conf string) tfhosts.Node {
	return tfhosts.Node{
		NixosConf: conf, Username: "root", Host: b.host.Addr(),
		KeyFile: b.fleet.KeyFile(), HostKey: b.host.HostKey(), SSHOpts: "[]",
	}
}

func (b *bed) deploy(req runner.Request) tfhosts.Verdict {
	b.t.Helper()
	if req.Name == "" {
		req.Name = "prod.h1"
	}
	if req.Node.Host == "" {
		req.Node = b.node("")
	}
	v := runner.New(b.cfg).Deploy(b.t.Context(), req)
	b.t.Logf("%s\n  hint: %s\n  units %v, seconds %v, bytes %d\n  log: %s", v, v.Hint, v.FailedUnits, v.Seconds, v.BytesCopied, strings.Join(v.Log, "\n       "))
	return v
}

// beginDeploy returns when the host has begun to activate the system. The verdict follows.
func (b *bed) beginDeploy(system string) <-chan tfhosts.Verdict {
	b.t.Helper()
	began, done := make(chan struct{}), make(chan tfhosts.Verdict, 1)
	cfg := b.cfg
	cfg.Fault = func(op string) error {
		if op == "activate.wait" {
			b.shell("until grep -qs . /run/tf-hosts.lock.* || grep -qs ^verdict /run/tf-hosts-run.*/record; do sleep 0.1; done")
			close(began)
		}
		return nil
	}
	go func() {
		done <- runner.New(cfg).Deploy(b.t.Context(), runner.Request{Name: "prod.h1", Node: b.node(""), Built: system})
	}()
	<-began
	return done
}

// want compares the status of the verdict. The host must run the system, and have it as its profile and as its
// boot default.
func (b *bed) want(v tfhosts.Verdict, status tfhosts.Status, system string) {
	b.t.Helper()
	b.wantEach(v, status, system, system, system)
}

// wantEach is want for a host with different systems.
func (b *bed) wantEach(v tfhosts.Verdict, status tfhosts.Status, running, profile, bootDefault string) {
	b.t.Helper()
	if v.Status != status {
		b.t.Errorf("status = %s, want %s", v.Status, status)
	}
	if v.Status.ExitCode() != 0 && (v.Message == "" || v.Hint == nil) {
		b.t.Errorf("a failed verdict needs a sentence and a hint: %+v", v)
	}
	s := b.system()
	got := fmt.Sprintf("running %s, profile %s, default %s", s.Running, s.Profile, s.Default)
	if want := fmt.Sprintf("running %s, profile %s, default %s", running, profile, bootDefault); got != want {
		b.t.Errorf("the host has\n %s, want\n %s", got, want)
	}
	// The unit reports its result before systemd has stopped it.
	const stopped = "for i in $(seq 300); do systemctl list-units --no-legend --state=deactivating 'tf-hosts-prod*' | grep -q . || break; sleep 0.1; done; "
	if out, err := b.host.Shell(b.t.Context(), stopped+"ls -d /run/tf-hosts-* /nix/var/tf-hosts-run.* /nix/var/tf-hosts-spare.* /nix/var/tf-hosts-keys.* /nix/var/tf-hosts-accounts.* 2>/dev/null || true; systemctl list-units --plain --no-legend 'tf-hosts-prod*'"); err != nil || out != "" {
		b.t.Errorf("the deploy left behind: %s, %v", out, err)
	}
}

func (b *bed) system() fleettest.System {
	b.t.Helper()
	s, err := b.host.System(b.t.Context())
	if err != nil {
		b.t.Fatal(err)
	}
	return s
}

func (b *bed) accepted() int {
	b.t.Helper()
	n, err := b.host.SSHCount(b.t.Context())
	if err != nil {
		b.t.Fatal(err)
	}
	return n.Accepted
}

func (b *bed) shell(script string) string {
	b.t.Helper()
	out, err := b.host.Shell(b.t.Context(), script)
	if err != nil {
		b.t.Fatal(err)
	}
	return strings.TrimSpace(out)
}

// forget brings the host back to the system old and removes the closure of out.
func (b *bed) forget(old, out string) {
	b.t.Helper()
	b.shell(`nix-env -p /nix/var/nix/profiles/system --set ` + old + `
		[ "$(readlink -f /run/current-system)" = ` + old + ` ] || ` + old + `/bin/switch-to-configuration switch
		nix-env -p /nix/var/nix/profiles/system --delete-generations old
		rm -rf /nix/var/nix/gcroots/tf-hosts
		nix-store --delete $(nix-store --query --requisites ` + out + `) 2>/dev/null || true
		! nix-store --check-validity ` + out + ` 2>/dev/null`)
}

// waitUnread waits until no deployer counts as a reader of a record on the host. A killed deployer
// does for 10 s, and its record is left to it until then.
func (b *bed) waitUnread() {
	b.t.Helper()
	b.shell(`read_by_nobody() {
			read -r now _ </proc/uptime
			for reader in /run/tf-hosts-run.*/reader.*; do
				[ ! -e "$reader" ] || { read -r seen <"$reader" && [ $((${now%.*} - seen)) -ge 10 ]; } || return 1
			done
		}
		until read_by_nobody; do sleep 1; done`)
}

// ops returns the steps since the last call.
func (b *bed) ops() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	var ops []string
	for _, e := range b.events {
		if e.Kind == tfhosts.EventStep {
			ops = append(ops, e.Op)
		}
	}
	b.events = nil
	return ops
}
