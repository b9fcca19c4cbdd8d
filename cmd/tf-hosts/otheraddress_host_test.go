package main

import (
	"net/http"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// The project in the address has a typing error. No host is changed, and the server gets no
// second state.
func TestSlowMistypedProjectDeploysNothing(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r := newRig(t, fleet)
	h := fleet.Hosts[0]
	r.onHost("prod.app1", h)
	r.system("prod.app1", fleettest.ClosureSpec{Version: "1"})
	r.want(0, "apply")
	usual := r.address

	r.address = strings.Replace(usual, "/test/", "/tset/", 1)
	r.system("prod.app1", fleettest.ClosureSpec{Version: "2"})
	res := r.want(tfhosts.ExitLostState, "apply")
	r.want(tfhosts.ExitLostState, "plan", "--", "-detailed-exitcode")
	if !strings.Contains(res.stderr, "/test/") || !strings.Contains(res.stderr, "/tset/") {
		t.Errorf("the error does not name both addresses:\n%s", res.stderr)
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, r.address, nil)
	if err != nil {
		t.Fatal(err)
	}
	req.SetBasicAuth(testUser, testPassword)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusNotFound {
		t.Errorf("the server answers %s at the mistyped address, want no state", resp.Status)
	}
	r.address = usual
	r.want(tfhosts.ExitChanges, "plan", "--", "-detailed-exitcode")
}

func TestSlowCircuitsAtAnotherAddress(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2")
	write := func(host, word string) {
		r.circuit("main.circuit.hcl", `resource "terraform_data" "own" {}
circuit "main" {
  hosts = { web = "{`+host+`}" }
  ssh {
    user             = "root"
    private_key_file = "{key}"
  }
  step "once" {
    command { command = "echo `+word+` >>/srv/ran" }
  }
}`)
	}
	write("web1", "first")
	r.want(0, "apply")
	usual := r.address
	r.address += "t"
	r.want(tfhosts.ExitLostState, "apply")

	r.address = usual + "-staging"
	write("web2", "first")
	r.want(0, "apply")
	write("web1", "first")
	r.want(tfhosts.ExitLostState, "apply")

	r.writeFile("second.json", `{"version": 1, "circuits": ["circuits"]}`)
	r.want(tfhosts.ExitLostState, "apply", "--setup", "second.json")
	write("web1", "second")
	r.want(0, "apply", "--setup", "second.json")

	// Only the host shows that local state to another computer. On this one, it does not stop another project.
	r.elsewhere("colleague").want(tfhosts.ExitLostState, "apply", "--setup", "second.json", "-target=terraform_data.own")
	r.writeFile("third.json", `{"version": 1, "circuits": ["circuits"]}`)
	write("web1", "third")
	r.want(tfhosts.ExitChanges, "plan", "--setup", "third.json", "-detailed-exitcode")
	if got := strings.Join(strings.Fields(r.on("web1", "cat /srv/ran")), " "); got != "first second" {
		t.Errorf("web1 ran %q", got)
	}
}
