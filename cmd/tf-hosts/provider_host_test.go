package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// OpenTofu without tf-hosts uses the provider that "tf-hosts provider install" wrote.
func TestSlowBareTofuWithThePlugin(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	h := fleet.Hosts[0]
	engine := tofutest.Engine(t)
	dir := t.TempDir()
	mirror := filepath.Join(dir, "mirror")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	env := []string{asMain + "=1", "HOME=" + dir, "PATH=" + os.Getenv("PATH"), "TF_CLI_CONFIG_FILE=" + filepath.Join(dir, "tofurc"), "CHECKPOINT_DISABLE=1"}
	run := func(argv ...string) string {
		t.Helper()
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Dir, cmd.Env = dir, env
		var stderr strings.Builder
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%q: %v\n%s%s", argv[1:], err, out, stderr.String())
		}
		return string(out)
	}
	write := func(name, text string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("tofurc", run(self, "provider", "install", mirror))
	write("main.tf", fmt.Sprintf(`terraform {
  required_providers {
    conn3x = { source = %q }
  }
}
resource "conn3x_file" "motd" {
  path    = "/etc/motd"
  content = "hello\n"
  ssh {
    host             = %q
    user             = "root"
    private_key_file = %q
    known_hosts_file = "known_hosts"
  }
}
`, provider.Source, h.Addr(), fleet.KeyFile()))
	write("known_hosts", h.Addr()+" "+h.HostKey()+"\n")
	run(engine.Path, "init")
	run(engine.Path, "apply", "-auto-approve")
	if got, err := h.ReadFile(t.Context(), "/etc/motd"); err != nil || got != "hello\n" {
		t.Errorf("the host has %q (%v)", got, err)
	}
	run(engine.Path, "plan", "-detailed-exitcode")
	n, err := h.SSHCount(t.Context())
	if err != nil || n.Accepted != 2 { // the apply of the first, and the plan's refresh
		t.Errorf("%d logins, want one for each walk that needs the host (%v)", n.Accepted, err)
	}

	// The apply removes a step with a login that only the plan reads.
	config := `terraform {
  required_providers {
    conn3x = { source = "` + provider.Source + `" }
  }
}
resource "terraform_data" "vm" {
  input = "` + h.Addr() + `"
}
data "conn3x_logins" "vm" {
  logins = [{ host = terraform_data.vm.output, user = "root", private_key_file = "` + fleet.KeyFile() + `", known_hosts_file = "known_hosts" }]
}
`
	write("main.tf", config+`resource "conn3x_file" "late" {
  path       = "/srv/late"
  content    = "late"
  on_remove  = "delete"
  depends_on = [data.conn3x_logins.vm]
  ssh {
    host             = terraform_data.vm.output
    user             = "root"
    private_key_file = "`+fleet.KeyFile()+`"
    known_hosts_file = "known_hosts"
  }
}
`)
	run(engine.Path, "apply", "-auto-approve")
	write("main.tf", config)
	run(engine.Path, "apply", "-auto-approve")
	if got, err := h.Exec(t.Context(), "ls", "/srv"); err != nil || got != "" {
		t.Errorf("/srv has %q (%v), want no file", got, err)
	}
}

// handMade is the revision and the key of the steps in states that tests write themselves.
const handMade = "00000000000000cc"

// writeReceipt writes the receipt that an apply of a step would have left.
func (r *rig) writeReceipt(h *fleettest.Host, kind string, args steps.Values) {
	r.t.Helper()
	typ, err := steps.Lookup(kind)
	if err != nil {
		r.t.Fatal(err)
	}
	pool := remote.NewPool(remote.Config{ConfigFile: "none"})
	host := steps.NewHost(steps.Config{Dial: func(ctx context.Context) (*remote.Conn, error) {
		return pool.Dial(ctx, remote.Target{Host: h.Addr(), User: "root", KeyFile: r.fleet.KeyFile(), HostKey: h.HostKey()})
	}})
	step := typ.New(args)
	step.Revision, step.Key = handMade, handMade
	if err := errors.Join(host.Record(r.t.Context(), step), pool.Close()); err != nil {
		r.t.Fatal(err)
	}
}

// A state with host steps needs the provider, which tf-hosts serves. Steps that are in no circuit
// are read in one round trip, and removed according to their on_remove, with a login of the
// configuration.
func TestSlowStepsOfAStateAreServed(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	h := fleet.Hosts[0]
	r := newRig(t, fleet)
	r.nodes["app"] = map[string]any{"host": "127.0.0.1", "ssh_opts": []string{"Port=1"}, "nixos_conf": "/nix/store/00000000000000000000000000000000-none"}
	var instances []string
	for _, name := range []string{"kept", "removed"} {
		if err := h.WriteFile(t.Context(), "/srv/"+name, name+"\n", 0o644); err != nil {
			t.Fatal(err)
		}
		how := map[string]string{"kept": "forget", "removed": "delete"}[name]
		r.writeReceipt(h, "file", steps.Values{"path": "/srv/" + name, "on_remove": how})
		instances = append(instances, fmt.Sprintf(`{"mode": "managed", "type": "conn3x_file", "name": "web__%[1]s",
			"provider": "provider[\"%[2]s\"]", "instances": [{"schema_version": 0, "attributes": {
			"id": "%[3]s:/srv/%[1]s", "path": "/srv/%[1]s", "mode": "0644", "on_remove": "%[4]s", "revision": "00000000000000cc", "unobservable": [],
			"ssh": {"host": "%[3]s", "host_key": "%[5]s", "private_key_file": "%[6]s"}}}]}`,
			name, provider.Source, h.Addr(), how, h.HostKey(), fleet.KeyFile()))
	}
	r.writeFile("steps.tfstate", `{"version": 4, "terraform_version": "1.12.0", "serial": 1, "lineage": "6ad1d1c1-8f2b-4ab8-a2a0-6a1f5b9d6d11", "outputs": {}, "resources": [`+strings.Join(instances, ",")+`]}`)
	r.want(0, "state-push", "steps.tfstate")
	r.want(0, "state-list")
	r.more = map[string]any{"circuits": []string{"logins.circuit.hcl"}}
	r.writeFile("logins.circuit.hcl", fmt.Sprintf("provider \"conn3x\" {\n  logins = [{ host = %q, host_key = %q, private_key_file = %q }]\n}\n", h.Addr(), h.HostKey(), fleet.KeyFile()))
	out := r.want(0, "plan", "--verbose", "--", "-target=conn3x_file.web__kept", "-target=conn3x_file.web__removed")
	if !strings.Contains(out.stdout, "2 to destroy") {
		t.Errorf("the plan:\n%s%s", out.stdout, out.stderr)
	}
	logins := r.sshCount(h).Accepted
	r.want(0, "apply", "--", "-target=conn3x_file.web__kept", "-target=conn3x_file.web__removed")
	if n := r.sshCount(h).Accepted - logins; n != 2 {
		t.Errorf("%d logins for an apply, want one, and one for the guard", n)
	}
	if got, err := h.Exec(t.Context(), "ls", "/srv"); err != nil || got != "kept\n" {
		t.Errorf("/srv contains %q (%v), want what on_remove left alone", got, err)
	}
	if list := r.want(0, "state-list").stdout; strings.Contains(list, "conn3x") {
		t.Errorf("the state still contains %s", list)
	}
}
