package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// TestPassOverSSH runs a circuit on a real host, with a login that uses sudo.
func TestPassOverSSH(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{
		Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoNoPassword, Shell: "/bin/bash"}},
	}}})
	r, h := newRig(t, fleet), fleet.Hosts[0]
	r.knowHosts()
	// What the shell of a login prints is not part of an answer.
	if err := h.WriteFile(t.Context(), "/home/deploy/.bashrc", "echo noise; echo more >&2\n", 0o644); err != nil {
		t.Fatal(err)
	}
	write := func(name, text string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const web = `circuit "web" {
  hosts = { web1 = "192.0.2.1" }
  step "unit" {
    file {
      path    = "/etc/systemd/system/web.service"
      content = "[Service]\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
    }
  }
  step "load" {
    command {
      command = "systemctl daemon-reload"
    }
  }
  step "running" {
    service {
      name    = "web"
      state   = "started"
      enabled = true
      settle  = "0s"
    }
  }
  step "page" {
    notify = ["reload"]
    file {
      path       = "/srv/page"
      content_wo = file("secret")
      owner      = "0"
    }
  }
  handler "reload" {
    service {
      name   = "web"
      action = "restart"
      settle = "0s"
    }
  }
}
`
	const secret = "s3cret-page-text"
	write("secret", secret)
	write("web.circuit.hcl", web)
	where := []string{"--host", "ssh://deploy@" + h.Addr(), "--key-file", fleet.KeyFile(), "--host-key", h.HostKey()}
	pass := func(code int, args ...string) result {
		t.Helper()
		res := r.want(code, append(append([]string{"pass", filepath.Join(r.dir, "web.circuit.hcl")}, where...), args...)...)
		if strings.Contains(res.stdout+res.stderr, secret) {
			t.Errorf("the secret is shown: %s%s", res.stdout, res.stderr)
		}
		return res
	}
	unknown := r.want(tfhosts.ExitFailed, "pass", filepath.Join(r.dir, "web.circuit.hcl"), "--host", "ssh://deploy@"+h.Addr(), "--key-file", fleet.KeyFile())
	if !strings.Contains(unknown.stderr, "use --host-key '"+strings.TrimSpace(h.HostKey())) {
		t.Errorf("no advice for an unknown host key:\n%s", unknown.stderr)
	}
	pass(2, "--check")
	res := pass(0)
	for _, line := range []string{
		"web.unit     create\n", "web.running  update\n", "web.page     create\n    does not exist\n",
		"2 to create, 3 to update, 0 to remove, 0 to skip, 0 unchanged\n", "web.reload: changed\n" + h.Addr() + ": changed\n",
	} {
		if !strings.Contains(res.stdout, line) {
			t.Errorf("stdout lacks %q:\n%s", line, res.stdout)
		}
	}
	before := r.sshCount(h).Accepted
	res = pass(0)
	if !strings.HasSuffix(res.stdout, "0 to create, 0 to update, 0 to remove, 0 to skip, 5 unchanged\n"+h.Addr()+": unchanged\n") || res.stderr != "" {
		t.Errorf("the second pass is not empty:\n%s%s", res.stdout, res.stderr)
	}
	if n := r.sshCount(h).Accepted - before; n != 1 {
		t.Errorf("sshd accepted %d logins, want 1", n)
	}

	// After a failure, the later steps of the circuit are skipped, but not those of another one.
	write("web.circuit.hcl", strings.Replace(web, "  handler ", `  step "bad" {
    command {
      command = "echo no luck >&2; exit 3"
      unless  = "false"
    }
  }
  step "never" {
    file {
      path    = "/srv/never"
      content = ""
    }
  }
  handler `, 1)+`
circuit "other" {
  hosts = {}
  step "file" {
    file {
      path    = "/srv/other"
      content = ""
    }
  }
}
`)
	res = pass(1)
	for _, line := range []string{"web.bad: failed: ", "no luck", "web.never: skipped: web.bad failed\n", "other.file: changed\n", h.Addr() + ": failed\n"} {
		if !strings.Contains(res.stdout, line) {
			t.Errorf("stdout lacks %q:\n%s", line, res.stdout)
		}
	}
	if out, err := h.Shell(t.Context(), "ls /srv; systemctl is-active web; stat -c %a /srv/page"); err != nil || out != "other\npage\nactive\n600\n" {
		t.Errorf("the host has %q, %v", out, err)
	}

	// A host that does not answer.
	where[1] = "ssh://deploy@" + h.Addr() + ":9"
	if res = pass(1); !strings.Contains(res.stderr, "connection refused") || res.stdout != "" {
		t.Errorf("of a dead host: %s%s", res.stdout, res.stderr)
	}
}
