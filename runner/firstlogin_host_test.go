package runner_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

func TestSlowFirstContact(t *testing.T) {
	t.Parallel()
	const otherKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"
	b := newBed(t, fleettest.HostConfig{Users: []fleettest.User{{Name: "deploy"}}})
	ownKey := strings.Join(strings.Fields(b.host.HostKey())[:2], " ")
	known, stale := filepath.Join(t.TempDir(), "known_hosts"), "id1 "+otherKey+"\n"
	if err := os.WriteFile(known, []byte(stale), 0o600); err != nil {
		t.Fatal(err)
	}
	pool := remote.NewPool(remote.Config{KnownHosts: known, ConfigFile: "none"})
	defer pool.Close()
	// meet calls failed after each connection that fails.
	awaitLogin := func(pin string, limit int, failed func(error), options ...string) (string, *tfhosts.Verdict) {
		req := runner.Request{Name: "web", Node: b.node(""), Settings: tfhosts.NodeSettings{Limits: tfhosts.Limits{FirstContact: limit}}}
		req.Node.HostKey, req.Node.SSHOpts = pin, tfhosts.EncodeOptions(append(options, "HostKeyAlias=id1"))
		return runner.New(runner.Config{Dial: func(ctx context.Context, target remote.Target) (*remote.Conn, error) {
			conn, err := pool.Dial(ctx, target)
			if err != nil && failed != nil {
				failed(err)
			}
			return conn, err
		}}).AwaitLogin(t.Context(), req)
	}
	shell := func(script string) {
		if out, err := b.host.Shell(t.Context(), script); err != nil {
			t.Fatal(out, err)
		}
	}

	shell("mv /root/.ssh /root/later")
	refusals := 0
	key, failed := awaitLogin("", 0, func(err error) {
		if refusals++; errors.Is(err, remote.ErrAuth) {
			shell("mv /root/later /root/.ssh")
		}
	})
	if key != ownKey || failed != nil || refusals == 0 {
		t.Errorf("after %d refusals, with the key of an earlier machine in known_hosts: %q, %v", refusals, key, failed)
	}
	if text, err := os.ReadFile(known); err != nil || string(text) != stale {
		t.Errorf("known_hosts has %q, %v; want it unchanged", text, err)
	}

	req := runner.Request{Name: "web", Node: b.node(""), Settings: tfhosts.NodeSettings{Install: &tfhosts.Install{Username: "deploy"}}}
	req.Node.Username = "only-on-nixos"
	if key, failed := runner.New(b.cfg).AwaitLogin(t.Context(), req); key != ownKey || failed != nil {
		t.Errorf("with the user of the installation: %q, %v", key, failed)
	}

	tries := 0
	if _, failed := awaitLogin(otherKey, 6, func(error) { tries++ }); failed == nil || failed.Status != tfhosts.HostKeyChanged || tries < 2 {
		t.Errorf("with another key than the pinned one: %v after %d tries", failed, tries)
	}
	if _, failed := awaitLogin("", 0, nil, "StrictHostKeyChecking=yes"); failed == nil || failed.Status != tfhosts.HostKeyChanged {
		t.Errorf("with StrictHostKeyChecking: %v", failed)
	}
	if _, failed := awaitLogin("", 1, nil, "Port=1"); failed == nil || failed.Status != tfhosts.Unreachable {
		t.Errorf("without an answer: %v", failed)
	}
}

// A user without root is enough to check that a host is new.
func TestSlowFirstContactChecksTheAge(t *testing.T) {
	t.Parallel()
	before := time.Now()
	b := newBed(t, fleettest.HostConfig{Users: []fleettest.User{{Name: "deploy"}}})
	key := b.host.HostKey()
	for _, c := range []struct {
		name, pin   string
		given, want tfhosts.OwnMachine
		refused     bool
	}{
		{name: "a new host", given: tfhosts.OwnMachine{Created: before}, want: tfhosts.OwnMachine{Created: before}},
		{name: "a machine that we have not created"},
		{
			name: "an older host", refused: true,
			given: tfhosts.OwnMachine{Created: before.Add(time.Hour)}, want: tfhosts.OwnMachine{Created: before.Add(time.Hour), Strangers: []string{key}},
		},
		{
			name: "an older host after a reboot", refused: true,
			given: tfhosts.OwnMachine{Created: before, Strangers: []string{key}}, want: tfhosts.OwnMachine{Created: before, Strangers: []string{key}},
		},
		{name: "an older host with a pinned key", pin: key, given: tfhosts.OwnMachine{Created: before.Add(time.Hour)}},
		{name: "an older host whose key was pinned later", pin: key, given: tfhosts.OwnMachine{Created: before, Strangers: []string{key}}},
	} {
		noted := c.given
		req := runner.Request{Name: "web", Node: b.node(""), Remember: func(c tfhosts.OwnMachine) error { noted = c; return nil }}
		req.Node.Username, req.Node.HostKey, req.Install.OwnMachine = "deploy", c.pin, c.given
		got, failed := runner.New(b.cfg).AwaitLogin(t.Context(), req)
		if (failed != nil) != c.refused || (got == key) == c.refused || !reflect.DeepEqual(noted, c.want) {
			t.Errorf("%s: got the key %q, the verdict %v and the note %+v", c.name, got, failed, noted)
		}
	}
}
