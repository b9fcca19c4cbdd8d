package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const reachModule = `variable "hosts" {}
circuit "db" {
  hosts = var.hosts
  ssh {
    user             = "root"
    private_key_file = "{key}"
    jump_hosts       = ["deploy@{web1}"]
  }
  step "note" {
    file {
      path    = "/srv/note"
      content = "db"
    }
  }
}
`

const reachRoot = `circuit "web" {
  hosts = { web1 = { address = "{web1}", port = 2222 } }
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
  }
  step "note" {
    command {
      command = "touch /srv/made"
      unless  = "test -e /srv/made"
    }
  }
}
resource "terraform_data" "address" {
  input = "{db1}"
}
module "db" {
  source = "./db"
  hosts  = { for name in ["db1"] : name => ADDRESS }
}
`

// newReachRig returns a setup without nodes. It has web1, and in a module db1, whose jump host is web1. address is the
// expression for the address of db1.
func newReachRig(t *testing.T, address string) *circuitRig {
	t.Helper()
	r := newCircuitRig(t, "web1", "db1")
	if err := os.MkdirAll(filepath.Join(r.dir, "circuits", "db"), 0o700); err != nil {
		t.Fatal(err)
	}
	r.circuit("db/main.circuit.hcl", reachModule)
	r.circuit("main.circuit.hcl", strings.Replace(reachRoot, "ADDRESS", address, 1))
	return r
}

// wantLines requires that a command succeeds, and prints these lines in any order.
func (r *rig) wantLines(want string, args ...string) {
	r.t.Helper()
	got := slices.Sorted(strings.Lines(r.want(0, args...).stdout))
	if diff := cmp.Diff(want, strings.Join(got, "")); diff != "" {
		r.t.Errorf("%q (-want +got):\n%s", args, diff)
	}
}

// ssh and exec log in to the hosts of circuits as an apply would, before the first one, and without a state server.
func TestSlowSSHAndExecReachHostsOfCircuits(t *testing.T) {
	t.Parallel()
	r := newReachRig(t, `"{db1}"`)
	r.address = "http://127.0.0.1:1/down"
	r.wantLines("deploy 2222\n", "ssh", "web1", "echo $(id -un) ${SSH_CONNECTION##* }")
	r.wantLines(r.hosts["web1"].Addr()+"\n", "ssh", "db1", "echo ${SSH_CONNECTION%% *}")
	r.wantLines("db1: root\nweb1: deploy\n", "exec", "--on", "*", "id", "-un")
	r.wantLines("web1: root\n", "exec", "--on", "@web", "--sudo", "id", "-un")
	r.want(tfhosts.ExitUsage, "ssh", "*", "true")

	// An unknown host key is refused, also that of a jump host.
	r.writeFile(".ssh/known_hosts", r.hosts["db1"].Addr()+" "+r.hosts["db1"].HostKey()+"\n")
	r.want(255, "ssh", "web1", "true")
	r.want(255, "ssh", "db1", "true")
	r.want(tfhosts.ExitNodesFailed, "exec", "--on", "web1", "true")

	// The name of a node needs neither the circuits nor OpenTofu. A pattern may stand for hosts that are not known now.
	r.circuit("main.circuit.hcl", `circuit "web" {`)
	r.onHost("app", r.hosts["db1"])
	r.nodes["app"]["nixos_conf"] = "/nix/store/00000000000000000000000000000000-x"
	r.with("TF_HOSTS_TOFU=/absent").want(0, "ssh", "app", "true")
	r.with("TF_HOSTS_TOFU=/absent").want(0, "exec", "--on", "app", "true")
	r.want(tfhosts.ExitUsage, "exec", "--on", "*", "true")

	// A jump host that is a node needs no known_hosts, and must have the pinned key.
	r.onHost("gate", r.hosts["web1"])
	r.nodes["gate"]["nixos_conf"] = r.nodes["app"]["nixos_conf"]
	r.nodes["app"]["ssh_opts"] = []string{"ProxyJump=gate"}
	r.wantLines(r.hosts["web1"].Addr()+"\n", "ssh", "app", "echo ${SSH_CONNECTION%% *}")
	r.want(0, "exec", "--on", "app", "true")
	r.nodes["gate"]["host_key"] = r.hosts["db1"].HostKey()
	r.want(255, "ssh", "app", "true")
	r.want(tfhosts.ExitNodesFailed, "exec", "--on", "app", "true")
}

// The address of a host can come from a resource. status and history select hosts of circuits, also on a fresh machine.
func TestSlowLookAtHostsOfCircuits(t *testing.T) {
	t.Parallel()
	r := newReachRig(t, "terraform_data.address.output")
	r.want(tfhosts.ExitNodesFailed, "exec", "--on", "db1", "true") // its address is not known yet
	r.want(0, "apply")
	r.wantLines("db1: db\n", "exec", "--on", "@db", "cat", "/srv/note")
	down := r.with("TF_HTTP_ADDRESS=http://127.0.0.1:1/down")
	down.wantLines("deploy\n", "ssh", "web1", "id -un")

	r.on("db1", "echo by hand >/srv/note")
	fresh := func() *rig { return r.with("BOOTSTRAP_STATE_DIR=" + filepath.Join(t.TempDir(), "work")) }
	for on, want := range map[string]struct {
		code  int
		hosts string
	}{
		"":    {tfhosts.ExitChanges, r.hosts["web1"].Addr() + ":2222 " + r.hosts["db1"].Addr()},
		"@db": {tfhosts.ExitChanges, r.hosts["db1"].Addr()}, "web1": {0, r.hosts["web1"].Addr() + ":2222"},
	} {
		var got []string
		for _, host := range gjson.Get(fresh().with("TF_HOSTS_ON="+on).want(want.code, "status", "--json").stdout, "steps.#.host").Array() {
			got = append(got, host.Str)
		}
		if strings.Join(got, " ") != want.hosts {
			t.Errorf("status --on %q checked %q, want %q", on, got, want.hosts)
		}
	}
	if got := gjson.Get(fresh().want(0, "history", "@db", "--json").stdout, "hosts.#.[host,entries.#]").Raw; got != `[["db1",1]]` {
		t.Errorf("history @db has the hosts and entries %s", got)
	}

	// A host that only the state has is not reached.
	r.circuit("main.circuit.hcl", strings.Replace(reachRoot, `{ for name in ["db1"] : name => ADDRESS }`, `{ db2 = terraform_data.address.output }`, 1))
	r.want(tfhosts.ExitUsage, "ssh", "db1", "true")
}
