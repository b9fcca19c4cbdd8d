package runner_test

import (
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

func TestDeployRootThenUnchanged(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{})
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "root", Marker: "hello", PayloadPaths: 3, PayloadBytes: 100000})
	b.shell("mkdir -m 755 /var/log/tf-hosts")

	v := b.deploy(runner.Request{Node: b.node(c.File)})
	b.want(v, tfhosts.Deployed, c.Out)
	if v.OldPath != old || v.NewPath != c.Out || v.Generation != 2 || v.IsError() {
		t.Errorf("verdict = %+v, want from %s to %s as generation 2", v, old, c.Out)
	}
	if v.BytesArrived < 300000 || v.BytesCopied == 0 || v.BytesCopied > 30000 {
		t.Errorf("%d bytes were sent for %d, want a few for over 300000", v.BytesCopied, v.BytesArrived)
	}
	if n := b.accepted(); n != 2 {
		t.Errorf("sshd accepted %d logins, want one for the deploy and one to confirm it", n)
	}
	if s := b.system(); s.Demo != "hello" {
		t.Errorf("the service shows %q, want hello", s.Demo)
	}
	want := []string{"build", "connect", "observe", "root.link", "copy.verify", "space.check", "copy", "copy.sync", "copy.check", "activate.start", "activate.wait", "units.watch", "activate.reconnect", "activate.confirm", "activate.result", "verify", "root.release"}
	if diff := cmp.Diff(want, b.ops()); diff != "" {
		t.Errorf("operations (-want +got):\n%s", diff)
	}
	if got := b.shell("readlink /nix/var/nix/gcroots/tf-hosts/previous; ls /nix/var/nix/gcroots/tf-hosts"); got != old+"\nprevious" {
		t.Errorf("roots on the host = %q, want the old system's alone", got)
	}

	// A user of the host who could write to the lock of the activations could hold it forever.
	b.row(t, "a user of the host blocks deploys", func(t *testing.T) {
		if got := b.shell("setpriv --reuid 65534 --regid 65534 --clear-groups touch /run/tf-hosts.lock.mine || echo refused"); got != "refused" {
			t.Errorf("after the deploy, a user of the host can still take the lock: %q", got)
		}
		if got := b.shell("stat -c '%a %U %F' /run/tf-hosts /var/log/tf-hosts"); got != "700 root directory\n700 root directory" {
			t.Errorf("the directories on the host are:\n%s", got)
		}
	})
	b.row(t, "the deploy deletes the generation to go back to", func(t *testing.T) {
		if got := b.shell("readlink -f /nix/var/nix/profiles/system-1-link /nix/var/nix/profiles/system-2-link"); got != old+"\n"+c.Out {
			t.Errorf("generations 1 and 2 = %q, want %s and %s", got, old, c.Out)
		}
		b.shell("nix-store --gc >/dev/null 2>&1; nix-store --check-validity " + old)
	})
	b.row(t, "the identical path is activated again", func(t *testing.T) {
		v := b.deploy(runner.Request{Built: c.Out})
		b.want(v, tfhosts.Unchanged, c.Out)
		if diff := cmp.Diff([]string{"connect", "observe"}, b.ops()); diff != "" {
			t.Errorf("operations of an unchanged node (-want +got):\n%s", diff)
		}
	})
}

func TestDeploySudoer(t *testing.T) {
	t.Parallel()
	b := newBed(t, fleettest.HostConfig{Users: []fleettest.User{
		{Name: "deploy", Sudo: fleettest.SudoNoPassword},
		{Name: "plain"},
	}})
	b.shell("ln -sfn bash /bin/sh") // as on NixOS; the other tests have dash
	old := b.system().Running
	c := b.closure(fleettest.ClosureSpec{Name: "sudoer", PayloadPaths: 2, PayloadBytes: 1000})

	node := b.node("")
	node.Username = "plain"
	b.want(b.deploy(runner.Request{Node: node, Built: c.Out}), tfhosts.AuthFailed, old)

	node.Username = "deploy"
	before := b.accepted()
	b.want(b.deploy(runner.Request{Node: node, Built: c.Out}), tfhosts.Deployed, c.Out)
	if n := b.accepted() - before; n != 2 {
		t.Errorf("sshd accepted %d logins, want one for the deploy and one to confirm it", n)
	}
	if i := slices.IndexFunc(b.events, func(e tfhosts.Event) bool { return e.Kind == tfhosts.EventNotice && e.Op == "activate.confirm" }); i >= 0 {
		t.Errorf("the host has taken the confirmation, but the user reads %q", b.events[i].Message)
	}
}

// A copy must not need a round trip for each path, which would take 60 s here and exceed the limit. Nix
// over ssh:// needs more than one.
func TestSlowCopyNeedsNoRoundTripPerPath(t *testing.T) {
	t.Parallel()
	const paths, roundTrip = 150, 400 * time.Millisecond
	b := newBed(t, fleettest.HostConfig{Delay: roundTrip / 2})
	c := b.closure(fleettest.ClosureSpec{Name: "far", PayloadPaths: paths, PayloadBytes: 1000})
	v := b.deploy(runner.Request{Built: c.Out, Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{Copy: 30}}})
	b.want(v, tfhosts.Deployed, c.Out)
}
