package runner_test

import (
	"context"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

func TestLookingNeedsNoSudo(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	b := newBed(t, fleettest.HostConfig{Users: []fleettest.User{
		{Name: "ann", Sudo: fleettest.SudoPassword, Password: "secret"},
		{Name: "bob", Sudo: fleettest.SudoPassword, Password: "other"},
	}})
	bad := b.closure(fleettest.ClosureSpec{Bare: true, Units: map[string]string{"bad.service": fleettest.FailingUnit()}})
	as := func(user string, keys ...tfhosts.KeyFile) runner.Request {
		req := runner.Request{Name: "prod.h1", Node: b.node(""), Built: bad.Out, Keys: keys, Origin: tfhosts.Origin{Who: user}}
		req.Node.Username = user
		return req
	}
	b.want(b.deploy(as("root")), tfhosts.Degraded, bad.Out)
	// A backup fails, the activation script has failed, and the host is in a trial boot.
	b.shell(`! systemd-run --quiet --wait --unit=backup false
		readlink -f /run/current-system >/run/tf-hosts.activated
		echo tf-hosts.trial=x >/run/cmdline; mount --bind /run/cmdline /proc/cmdline
		umask 077; echo phase trial >/nix/var/tf-hosts-run.x; chmod 700 /boot`)

	var asked atomic.Int32
	person := remote.NewPerson(func(context.Context, string) (string, error) {
		asked.Add(1)
		return "secret", nil
	})
	pool := remote.NewPool(remote.Config{KnownHosts: filepath.Join(t.TempDir(), "known_hosts"), ConfigFile: "none", Person: person})
	t.Cleanup(func() { pool.Close() })
	terminal := runner.New(runner.Config{Dial: pool.Dial, Kept: new(sync.Map)})
	pipe := runner.New(b.cfg)
	same := func(what string, got, want tfhosts.Observed, questions int32) {
		t.Helper()
		if diff := cmp.Diff(want, got); diff != "" || asked.Load() != questions {
			t.Errorf("%s: %d questions, want %d; facts (-want +got):\n%s", what, asked.Load(), questions, diff)
		}
	}

	ofRoot := pipe.Observe(ctx, as("root"))
	if !slices.Equal(ofRoot.BrokenUnits, []string{"bad.service"}) || len(ofRoot.FailedUnits) != 2 {
		t.Errorf("of the failed units %v, %v are broken, want only bad.service", ofRoot.FailedUnits, ofRoot.BrokenUnits)
	}
	if !ofRoot.OnTrial || !ofRoot.ScriptFailed || ofRoot.Default == "" {
		t.Fatalf("root misses a fact: %+v", ofRoot)
	}
	ofUser := ofRoot
	ofUser.Default = ""
	if _, err := terminal.Generations(ctx, as("ann")); err != nil {
		t.Error(err)
	}
	if _, _, err := terminal.Closure(ctx, as("ann")); err != nil {
		t.Error(err)
	}
	terminal.AddUnchanged(ctx, as("ann"))
	same("on a terminal", terminal.Observe(ctx, as("ann")), ofUser, 0)

	withKey := func(r *runner.Runner, want string) tfhosts.Observed {
		t.Helper()
		seen := r.Observe(ctx, as("ann", key("/run/keys/k", "text")))
		if len(seen.Keys) != 1 || seen.Keys[0].Change != want {
			t.Errorf("keys = %v, want one that is %s", seen.Keys, want)
		}
		seen.Keys = nil
		return seen
	}
	same("keys without a terminal", withKey(pipe, tfhosts.KeyUnchecked), ofUser, 0)
	same("keys on a terminal", withKey(terminal, tfhosts.KeyMissing), ofRoot, 1)

	b.shell(`echo verdict deployed >>/nix/var/tf-hosts-run.x; printf '\nx deployed' >>/nix/var/tf-hosts-history`)
	ofRoot.OnTrial = false
	ofUser.OnTrial = false
	same("a login with another password", terminal.Observe(ctx, as("bob")), ofUser, 1)
	same("a known password", terminal.Observe(ctx, as("ann")), ofRoot, 1)

	b.shell("chmod 600 /nix/var/tf-hosts-history")
	if seen := pipe.Observe(ctx, as("ann")); seen.Status != tfhosts.AuthFailed {
		t.Errorf("with a history that only root can read: %+v", seen)
	}
	if failures := b.shell(`journalctl --sync; journalctl -q | grep 'sudo:auth' || :`); failures != "" {
		t.Errorf("sudo has counted failures:\n%s", failures)
	}
}
