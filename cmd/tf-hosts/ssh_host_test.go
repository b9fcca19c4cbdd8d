package main

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

func TestSSHVerb(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Name: "one", Users: []fleettest.User{{Name: "deploy"}}}, {Name: "two"}}})
	r := newRig(t, fleet)
	for _, h := range fleet.Hosts {
		r.onHost("prod."+h.Name, h)
		r.nodes["prod."+h.Name]["nixos_conf"] = "/nix/store/00000000000000000000000000000000-x"
	}
	r.nodes["prod.one"]["username"] = "deploy"

	// The login shell runs the command, and the exit code is that of ssh.
	res := r.want(7, "ssh", "prod.one", "--", "echo $(id -un) $((1 + 2)); exit 7")
	if res.stdout != "deploy 3\n" {
		t.Errorf("stdout = %q, want the answer alone", res.stdout)
	}

	// A host with another key than the pinned one is refused. Pins follow the setup.
	right := r.nodes["prod.one"]["host_key"]
	r.nodes["prod.one"]["host_key"] = fleet.Host("two").HostKey()
	if res = r.want(255, "ssh", "prod.one", "true"); !strings.Contains(res.stderr, "Host key verification failed") {
		t.Errorf("stderr of a wrong key = %q", res.stderr)
	}
	r.nodes["prod.one"]["host_key"] = right
	r.want(0, "ssh", "prod.one", "true")

	// Without a pin, the first key is saved where a deploy reads it.
	r.nodes["prod.two"]["host_key"] = ""
	if res = r.want(0, "ssh", "prod.two", "--", "echo", "hi"); res.stdout != "hi\n" {
		t.Errorf("stdout = %q, want hi", res.stdout)
	}
	known := workdir.KnownHosts(r.workDir())
	keys := readFile(t, known)
	if r.want(0, "exec", "--on", "prod.two", "--", "true"); readFile(t, known) != keys {
		t.Error("the key that ssh accepted was accepted once more")
	}
	line := fmt.Sprintf("%s %s\n", fleet.Host("two").Addr(), strings.TrimSpace(fleet.Host("one").HostKey()))
	if err := os.WriteFile(known, []byte(line), 0o600); err != nil {
		t.Fatal(err)
	}
	r.want(255, "ssh", "prod.two", "true")

	// Without the ssh program.
	r.environ = append(r.environ, "PATH=/nonexistent")
	res = r.want(1, "ssh", "prod.one")
	if !strings.Contains(res.stderr, "hint: ") {
		t.Errorf("without ssh there is no hint: %q", res.stderr)
	}
}
