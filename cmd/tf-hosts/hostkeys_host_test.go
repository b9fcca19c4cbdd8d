package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// init pins the missing keys, and never replaces one. It does not log in to the hosts.
func TestInitPinsHostKeys(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Name: "fresh"}, {Name: "changed", RSAHostKey: true}}})
	r := newRig(t, fleet)
	const system = "/nix/store/00000000000000000000000000000000-x"
	for _, h := range fleet.Hosts {
		r.onHost("prod."+h.Name, h)
		r.nodes["prod."+h.Name]["nixos_conf"] = system
	}
	key := func(h string) string { return strings.Join(strings.Fields(fleet.Host(h).HostKey())[:2], " ") }
	delete(r.nodes["prod.fresh"], "host_key")
	r.nodes["prod.changed"]["host_key"] = key("fresh")
	r.nodes["prod.away"] = map[string]any{"host": "127.0.0.1", "ssh_opts": []string{fmt.Sprintf("Port=%d", fleettest.FreePort(t))}, "nixos_conf": system}
	file := filepath.Join(r.dir, "tf-hosts.json")
	pinOf := func(text, prefix, h string) string { return gjson.Get(text, prefix+`prod\.`+h+".host_key").Str }

	r.want(0, "init")
	if text := readFile(t, file); pinOf(text, "nodes.", "fresh") != key("fresh") || pinOf(text, "nodes.", "away") != "" {
		t.Errorf("the setup file:\n%s", text)
	}
	res := r.want(tfhosts.ExitFailed, "init", "prod.changed")
	if text := readFile(t, file); pinOf(text, "nodes.", "changed") != key("fresh") || pinOf(text, "nodes.", "fresh") != "" || !strings.Contains(res.stderr, key("changed")) {
		t.Errorf("the setup file:\n%s\nstderr:\n%s", text, res.stderr)
	}

	// The setup of mkSetup is read-only.
	if err := os.Chmod(file, 0o400); err != nil {
		t.Fatal(err)
	}
	r.want(tfhosts.ExitNodesFailed, "init", "!prod.changed")
	pins := r.want(tfhosts.ExitFailed, "init").stdout
	for _, h := range fleet.Hosts {
		if n := r.sshCount(h); pinOf(pins, "", h.Name) != key(h.Name) || n.Accepted != 0 {
			t.Errorf("%s: %d logins, and the keys are:\n%s", h.Name, n.Accepted, pins)
		}
	}
	r.environ = append(r.environ, "SSH_NODES="+pins)
	r.want(0, "exec", "!prod.away", "--", "true")
	if r.has("known_hosts") {
		t.Error("the printed pins are not used: a key was accepted on first use")
	}
}
