package main

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Serial handlers run in the natural order of the hosts, even if OpenTofu may start only one at a time. So a crashing version
// always stops at the same host. The hosts of the circuit are two addresses of two machines.
func TestSlowSerialHandlersRunInOrder(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "a", "b")
	r.circuit("web.circuit.hcl", `circuit "web" {
  hosts = {
    web2   = { address = "{b}", port = 22 }
    web9   = { address = "{a}", port = 22 }
    web10  = { address = "{b}", port = 2222 }
    web100 = { address = "{a}", port = 2222 }
  }
  ssh {
    user             = "root"
    private_key_file = "{key}"
  }
  step "version" {
    file {
      path    = "/srv/${each.key}"
      content = "1"
    }
    notify = ["restart"]
  }
  handler "restart" {
    service {
      name   = "app"
      serial = true
    }
  }
}
`)
	for name := range r.hosts {
		r.on(name, `printf '[Unit]\nStartLimitIntervalSec=0\n[Service]\nType=oneshot\nExecStart=/bin/sh -c "echo x >>/srv/starts; exit 1"\n' >/etc/systemd/system/app.service
touch /srv/starts; systemctl daemon-reload`)
	}
	for _, parallelism := range []string{"1", "2", "10"} {
		res := r.tfHosts("apply", "-parallelism="+parallelism)
		if res.code == tfhosts.ExitOK || !strings.Contains(res.stderr, "failed on "+r.hosts["b"].Addr()+" ") {
			t.Errorf("-parallelism=%s: exit %d, want a stop at web2:\n%s", parallelism, res.code, res.stderr)
		}
	}
	if a, b := r.on("a", "cat /srv/starts"), r.on("b", "cat /srv/starts"); a != "" || b != "x\nx\nx\n" {
		t.Errorf("three applies started the unit %q on a and %q on b, want only three times on b", a, b)
	}
}
