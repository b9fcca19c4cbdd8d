package runner_test

import (
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// The goal "test" runs a system until the next boot. It never writes the profile or the boot default, also if the
// activation fails.
func TestSlowGoalTest(t *testing.T) {
	t.Parallel()
	testGoalTest(t, nil)
}

func TestSlowGoalTestWithoutAGuard(t *testing.T) {
	t.Parallel()
	testGoalTest(t, new(false))
}

func testGoalTest(t *testing.T, guard *bool) {
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	b.shell("touch -h -d @1 /boot/default /nix/var/nix/profiles/system")
	c := b.closure(fleettest.ClosureSpec{Name: "test"})
	settings := tfhosts.NodeSettings{Goal: "test", Guard: guard, OnInhibitor: "boot"}
	v := b.deploy(runner.Request{Built: c.Out, Settings: settings})
	b.wantEach(v, tfhosts.Deployed, c.Out, old, old)
	if !strings.Contains(v.Message, "until the next boot") {
		t.Errorf("sentence = %q, want how long it holds", v.Message)
	}
	b.wantEach(b.deploy(runner.Request{Built: c.Out, Settings: settings}), tfhosts.Unchanged, c.Out, old, old)

	bad := b.closure(fleettest.ClosureSpec{Name: "bad", Behaviour: map[string]fleettest.Behaviour{"test": {Exit: 2}}})
	b.wantEach(b.deploy(runner.Request{Built: bad.Out, Settings: settings}), tfhosts.RolledBack, c.Out, old, old)
	inhibited := b.closure(fleettest.ClosureSpec{Name: "init", Behaviour: map[string]fleettest.Behaviour{"test": {Exit: 100, Nothing: true}}})
	b.wantEach(b.deploy(runner.Request{Built: inhibited.Out, Settings: settings}), tfhosts.CheckRefused, c.Out, old, old)
	if got := b.shell("stat -c %Y /boot/default /nix/var/nix/profiles/system"); got != "1\n1" {
		t.Errorf("boot default and profile were written at %q, want never", got)
	}
	if err := b.host.Reboot(t.Context()); err != nil {
		t.Fatal(err)
	}
	if s := b.system(); s.Running != old {
		t.Errorf("after a boot the host runs %s, want %s", s.Running, old)
	}
}

func TestGoalDryActivate(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "dry", Behaviour: map[string]fleettest.Behaviour{
		"dry-activate": {Shell: `for i in $(seq 50); do echo "would start unit $i" >&2; done`},
	}})
	settings := tfhosts.NodeSettings{Goal: "dry-activate"}
	v := b.deploy(runner.Request{Built: c.Out, Settings: settings})
	b.want(v, tfhosts.DryRun, old)
	if v.IsError() || len(v.Log) != 52 || !strings.HasPrefix(v.Log[0], "Not checking switch inhibitors") || v.Log[2] != "would start unit 1" {
		t.Errorf("verdict = %+v, want all that the host said and exit 0", v)
	}
	if ops := b.ops(); slices.Contains(ops, "activate.start") || !slices.Contains(ops, "activate.dry") {
		t.Errorf("operations = %v, want no activation", ops)
	}
	if got := b.shell("systemctl is-active " + fleettest.DemoUnit + " || true"); got != "inactive" {
		t.Errorf("the new system's service is %s, want inactive", got)
	}

	bad := b.closure(fleettest.ClosureSpec{Name: "baddry", Behaviour: map[string]fleettest.Behaviour{"dry-activate": {Exit: 3, Shell: "echo no idea"}}})
	v = b.deploy(runner.Request{Built: bad.Out, Settings: settings})
	b.want(v, tfhosts.CheckRefused, old)
	if !strings.Contains(strings.Join(v.Log, "\n"), "no idea") {
		t.Errorf("log = %q, want the host's words", v.Log)
	}
}
