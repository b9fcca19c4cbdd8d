package main

import (
	"strings"
	"testing"
)

// TestSlowCircuitImports imports a file that only root can read, with the login of the circuit. The
// host must not change.
func TestSlowCircuitImports(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1")
	r.on("web1", "printf 'one\n' >/etc/nginx/nginx.conf; chmod 600 /etc/nginx/nginx.conf")
	before := r.on("web1", "stat -c '%i %Y' /etc/nginx/nginx.conf")
	text := strings.Replace(webCircuit, "    web2 = \"{web2}\"\n", "", 1)
	text = strings.Replace(text, `content = "one\n"`, "content = \"one\\n\"\n      mode    = \"600\"", 1)
	r.circuit("web.circuit.hcl", text+`
import {
  to = conn3x_file.web__config["web1"]
  id = "{web1}:/etc/nginx/nginx.conf"
}
`)
	if out := r.want(0, "plan"); !strings.Contains(out.stdout, "→ config: file /etc/nginx/nginx.conf (imported)") {
		t.Errorf("the plan does not report the import:\n%s", out.stdout)
	}
	if out := r.want(0, "apply", "--verbose"); !strings.Contains(out.stderr, "1 imported") {
		t.Errorf("the apply does not report the import:\n%s", out.stderr)
	}
	if after := r.on("web1", "stat -c '%i %Y' /etc/nginx/nginx.conf"); after != before {
		t.Errorf("the file was written: %q, before %q", after, before)
	}
	r.circuit("web.circuit.hcl", text)
	r.converged()
	r.want(0, "drift")
	// By hand.
	const address = `conn3x_file.web__config["web1"]`
	r.want(0, "state-rm", address)
	r.want(0, "import", address, r.hosts["web1"].Addr()+":/etc/nginx/nginx.conf")
	r.converged() // the first apply has written a receipt, which has the revision
	r.want(0, "drift")
}
