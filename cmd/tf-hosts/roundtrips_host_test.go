package main

import (
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// An apply logs in and asks the host while it evaluates, which is all that it does for an unchanged node. The rest comes after the
// evaluation. "nix copy" and ssh need 23 round trips without any check.
func TestSlowSmallEditNeedsFewRoundTrips(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{Delay: 20 * time.Millisecond}}})
	h, r := fleet.Hosts[0], newRig(t, fleet)
	r.onHost("app", h)
	r.nodes["app"]["ssh_opts"] = []string{"ServerAliveInterval=600"} // a busy machine would add keepalives
	trips := func(version string) int {
		r.system("app", fleettest.ClosureSpec{Version: version})
		before := h.RoundTrips()
		r.want(0, "apply")
		return h.RoundTrips() - before
	}
	trips("1")
	during := trips("1")
	before, _ := fleet.Sent()
	after := trips("2") - during
	sent, err := fleet.Sent()
	t.Logf("%d bytes", sent-before)
	if err != nil || sent-before > 120_000 { // it includes the new system, and what TCP sends twice on a busy machine
		t.Errorf("a small edit sends %d bytes: %v", sent-before, err)
	}
	t.Logf("%d round trips during the evaluation, and %d after it", during, after)
	if after > 22 || after < 10 { // it needs 19; on a busy machine, a long request can count twice
		t.Errorf("a small edit needs %d round trips after the evaluation, want at most 22", after)
	}
}
