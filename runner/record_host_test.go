package runner_test

import (
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// listing returns all files of the host, except the store and files that change by themselves.
func (b *bed) listing() []string {
	b.t.Helper()
	return strings.Fields(b.shell(`find / \( -path /proc -o -path /sys -o -path /dev -o -path /nix/store -o -path /run/systemd \
		-o -path /run/log -o -path /var/log/journal -o -path /run/user -o -path /run/demo -o -path /nix/var/nix/db \
		-o -path /nix/var/nix/temproots -o -path /nix/var/nix/gcroots/auto -o -path /run/motd.dynamic -o -path /tmp -o -path /var/tmp -o -path /run/udev -o -path /run/dbus \
		-o -path /var/lib/systemd -o -path /root \) -prune -o -print | sort`))
}

func added(before, after []string) []string {
	return slices.DeleteFunc(after, func(f string) bool { return slices.Contains(before, f) })
}

// A deploy leaves only generations, garbage collector roots, its history, a log, and files below /run. A killed
// deployer also leaves its record, until the next run has read it.
func TestSlowNothingIsLeftBehind(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	before := b.listing()
	want := []string{
		"/nix/var/nix/gcroots/tf-hosts", "/nix/var/nix/gcroots/tf-hosts/previous",
		"/nix/var/nix/profiles/system-2-link", "/nix/var/tf-hosts-deployed", "/nix/var/tf-hosts-history",
		"/run/tf-hosts", "/run/tf-hosts.activated", "/run/tf-hosts/copy",
		"/var/log/tf-hosts", "/var/log/tf-hosts/activation.log",
	}
	check := func() {
		t.Helper()
		got := slices.DeleteFunc(added(before, b.listing()), func(f string) bool {
			return strings.HasPrefix(f, "/run/tf-hosts/copy/") || // pids of sessions that may still end
				strings.HasPrefix(f, "/boot/loader") || strings.HasPrefix(f, "/run/nixos") // written by NixOS
		})
		if !slices.Equal(got, want) {
			t.Errorf("on the host besides what was there:\n %s\nwant\n %s", strings.Join(got, "\n "), strings.Join(want, "\n "))
		}
	}
	one := b.closure(fleettest.ClosureSpec{Name: "one"})
	b.want(b.deploy(runner.Request{Built: one.Out}), tfhosts.Deployed, one.Out)
	check()

	// For a degraded system, there is a list of the units that it has broken, until all units are well.
	bad := b.closure(fleettest.ClosureSpec{Name: "bad", Units: map[string]string{"bad.service": fleettest.FailingUnit()}})
	b.want(b.deploy(runner.Request{Built: bad.Out}), tfhosts.Degraded, bad.Out)
	well := want
	want = slices.Sorted(slices.Values(append(slices.Clone(want), "/nix/var/nix/profiles/system-3-link", "/nix/var/tf-hosts-broken")))
	check()
	b.shell("systemctl reset-failed")
	b.want(b.deploy(runner.Request{Built: one.Out}), tfhosts.Deployed, one.Out)
	want = slices.Sorted(slices.Values(append(well, "/nix/var/nix/profiles/system-3-link", "/nix/var/nix/profiles/system-4-link")))
	check()

	// The deployer dies while the host waits for it.
	two := b.closure(fleettest.ClosureSpec{Name: "two", Behaviour: map[string]fleettest.Behaviour{"activate": {Shell: "echo switched >>/root/switches"}}})
	settings := tfhosts.NodeSettings{Limits: tfhosts.Limits{Guard: 5}}
	b.failAt("activate.wait")
	if v := b.deploy(runner.Request{Built: two.Out, Settings: settings}); !v.IsError() {
		t.Fatalf("a deploy that ended in the middle = %s", v)
	}
	b.failAt()
	record := b.shell("until grep -l '^verdict ' /run/tf-hosts-run.*/record; do sleep 0.1; done 2>/dev/null")
	if text := b.shell("cat " + record); !strings.Contains(text, "rolled_back no confirmation within 5 s") {
		t.Errorf("verdict on the host = %q, want it to have gone back by itself", text)
	}
	if s := b.system(); s.Running != one.Out || s.Profile != one.Out || s.Default != one.Out {
		t.Errorf("the host has %+v, want %s as a whole", s, one.Out)
	}
	b.waitUnread()
	b.ops()
	v := b.deploy(runner.Request{Built: one.Out})
	b.want(v, tfhosts.Unchanged, one.Out)
	b.mu.Lock()
	reported := slices.ContainsFunc(b.events, func(e tfhosts.Event) bool {
		return e.Op == "record.read" && strings.Contains(e.Message, "rolled_back no confirmation")
	})
	b.mu.Unlock()
	if !reported {
		t.Errorf("the next run does not say how the unseen activation ended: %+v", b.events)
	}
	want = append(want, "/nix/var/nix/gcroots/tf-hosts/new")
	slices.Sort(want)
	check()
}

// If a deployer is killed while the host waits for its confirmation, the next run confirms the
// activation and does not switch again.
func TestSlowNextRunConfirmsForAKilledDeployer(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "left", Behaviour: map[string]fleettest.Behaviour{"activate": {Shell: "echo switched >>/var/lib/switches"}}})
	b.failAt("activate.reconnect", "activate.confirm", "activate.result")
	v := b.deploy(runner.Request{Built: c.Out})
	if !v.IsError() {
		t.Fatalf("a deploy that ended in the middle = %s", v)
	}
	b.failAt()
	if s := b.system(); s.Running != c.Out || s.Profile != old {
		t.Fatalf("the host has %+v, want the trial of %s", s, c.Out)
	}
	b.waitUnread()
	v = b.deploy(runner.Request{Built: c.Out})
	b.want(v, tfhosts.Deployed, c.Out)
	if v.OldPath != old {
		t.Errorf("OldPath = %q, want what ran before the killed deployer, %q", v.OldPath, old)
	}
	if got := b.shell("cat /var/lib/switches"); strings.Count(got, "switched") != 1 {
		t.Errorf("switches of the host: %q, want one", got)
	}
}
