package main

import (
	"regexp"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestSlowLaptopGetsItsSystemWhenItIsBack(t *testing.T) {
	t.Parallel()
	r := newRig(t, fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(2)}))
	server, laptop := r.fleet.Hosts[0], r.fleet.Hosts[1]
	first, second := r.system("server", fleettest.ClosureSpec{Version: "1"}), r.system("laptop", fleettest.ClosureSpec{Version: "1"})
	r.onHost("server", server)
	r.onHost("laptop", laptop)
	r.nodes["laptop"]["optional"] = true
	if err := laptop.Cut(t.Context()); err != nil {
		t.Fatal(err)
	}
	if out := r.want(0, "apply").stderr; !regexp.MustCompile(`skipping laptop: .*(within|route)`).MatchString(out) {
		t.Errorf("the notice has no reason:\n%s", out)
	}
	r.wantRuns(server, first, "1")
	if out := r.want(0, "status", "--json").stdout; !gjson.Get(out, `nodes.#(node=="laptop").off`).Bool() {
		t.Errorf("status: %s", out)
	}
	if err := laptop.Restore(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := laptop.Shell(t.Context(), "ln -s /bin/false /usr/local/bin/systemctl"); err != nil {
		t.Fatal(err)
	}
	r.want(tfhosts.ExitNodesFailed, "status") // the login works, so the host is not off
	if _, err := laptop.Shell(t.Context(), "rm /usr/local/bin/systemctl"); err != nil {
		t.Fatal(err)
	}
	r.nodes["laptop"]["host_key"] = server.HostKey()
	r.want(tfhosts.ExitNodesFailed, "apply")
	r.onHost("laptop", laptop)
	r.want(0, "apply")
	r.wantRuns(laptop, second, "1")
}
