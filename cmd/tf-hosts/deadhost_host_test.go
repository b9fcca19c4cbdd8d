package main

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Only the dead host has the first step. The second step depends on it, and must still reach the other host, with its handler.
func TestSlowOnlyTheDeadHostHasAStep(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "a", "b")
	r.on("b", "systemctl stop ssh.service")
	for _, row := range []struct {
		flags string
		code  int
	}{{"--skip-unreachable", tfhosts.ExitNodesFailed}, {"--on a", 0}, {"--strategy per_host", tfhosts.ExitNodesFailed}, {"--on a,b --skip-unreachable", tfhosts.ExitNodesFailed}} {
		r.circuit("web.circuit.hcl", `circuit "web" {
  hosts = { a = "{a}", b = "{b}" }
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
    timeout          = "10s"
  }
  step "first" {
    for_each = host.key == "b" ? ["x"] : []
    file {
      path    = "/srv/first"
      content = "x"
    }
  }
  step "second" {
    notify = ["reload"]
    file {
      path    = "/srv/second"
      content = "`+row.flags+`"
    }
  }
  handler "reload" {
    service {
      name   = "nginx"
      action = "reload"
      settle = "0s"
    }
  }
}`)
		before := r.ran("a")
		res := r.tfHosts(strings.Fields("apply " + row.flags)...)
		if got := r.on("a", "cat /srv/second || :"); res.code != row.code || got != row.flags || r.ran("a") == before {
			t.Errorf("%s: exit %d, want %d; the file on a has %q; reloads and starts: %s, then %s\n%s", row.flags, res.code, row.code, got, before, r.ran("a"), res.stderr)
		}
	}
}
