package main

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A system that takes the network down is rolled back by the host itself, which is reachable again.
// Each apply tries again, until the setup has a system that works.
func TestSlowActivationTakesTheNetworkDownForGood(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{NetAdmin: true}}})
	h := fleet.Hosts[0]
	r := newRig(t, fleet)
	r.onHost("prod.app1", h)
	r.nodes["prod.app1"]["ssh_opts"] = []string{"ConnectTimeout=2", "ServerAliveInterval=1"}
	r.runner["limits"] = map[string]any{"guard": 8}
	// Activating the old system repairs the network, as on NixOS.
	good := map[string]fleettest.Behaviour{"activate": {Shell: "ip link set eth0 up"}}
	one := r.system("prod.app1", fleettest.ClosureSpec{Version: "1", Behaviour: good})
	r.want(0, "apply")
	r.wantRuns(h, one, "1")

	r.system("prod.app1", fleettest.ClosureSpec{Version: "2", Behaviour: map[string]fleettest.Behaviour{
		"activate": {Shell: "echo switched >>/var/lib/switches; ip link set eth0 down"},
	}})
	apply := func(t *testing.T, r *rig, activations int) {
		t.Helper()
		r.want(tfhosts.ExitNodesFailed, "apply")
		r.wantVerdicts(map[string]tfhosts.Status{"prod.app1": tfhosts.RolledBack})
		if n := r.activations(h); n != activations {
			t.Errorf("activations = %d, want %d", n, activations)
		}
		r.wantRuns(h, one, "1")
		r.wantNodes(r.backendState(), "prod.app1 (tainted)")
		// This uses the network, which the host has restored by itself.
		if got := r.want(0, "exec", "--on", "prod.app1", "--", "readlink", "/run/current-system").stdout; !strings.Contains(got, one.Out) {
			t.Errorf("the host says over SSH that it runs %q, want %s", got, one.Out)
		}
		r.want(2, "plan", "--", "-detailed-exitcode")
	}
	r.row(t, "rolled back, and exit 0", func(t *testing.T, r *rig) { apply(t, r, 1) })
	r.row(t, "a failed provisioner cannot be run again", func(t *testing.T, r *rig) {
		apply(t, r, 2)
		three := r.system("prod.app1", fleettest.ClosureSpec{Version: "3", Behaviour: good})
		r.want(0, "apply")
		r.wantVerdicts(deployed("prod.app1"))
		r.wantRuns(h, three, "3")
		r.wantNodes(r.backendState(), "prod.app1")
		r.want(0, "plan", "--", "-detailed-exitcode")
	})
}
