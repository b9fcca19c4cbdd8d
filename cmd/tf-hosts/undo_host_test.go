package main

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// historyFile returns the history of a node as its host stores it. Every deploy adds to it.
func (r *rig) historyFile(h *fleettest.Host) string {
	r.t.Helper()
	text, err := h.ReadFile(r.t.Context(), "/nix/var/tf-hosts-history")
	if err != nil {
		r.t.Fatal(err)
	}
	return text
}

// An older commit changes neither a step nor a node, and a fresh machine starts no second state for them.
func TestSlowHistoriesStopAnApply(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web", "app")
	write := func(step, text string) {
		r.circuit("main.circuit.hcl", `circuit "main" {
  hosts = { web = "{web}" }
  ssh {
    user             = "root"
    private_key_file = "{key}"
  }
  step "`+step+`" {
    file {
      path    = "/srv/key"
      content = "`+text+`"
    }
  }
}`)
	}
	r.git("init", "-q")
	r.git("commit", "--allow-empty", "-m", "older")
	r.git("commit", "--allow-empty", "-m", "newer")
	write("key", "new")
	r.want(0, "apply")

	fresh := r.elsewhere("typo")
	fresh.address += "-typo"
	fresh.want(tfhosts.ExitLostState, "apply")

	lost := r.elsewhere("lost")
	lost.address = newRig(t, nil).address // an empty server; a history does not have the port of a tunnel
	for _, command := range []string{"status", "drift", "plan -detailed-exitcode", "apply"} {
		lost.want(tfhosts.ExitLostState, strings.Fields(command)...)
	}

	r.onHost("app", r.hosts["app"])
	system := r.system("app", fleettest.ClosureSpec{Version: "2"})
	r.want(0, "apply")

	r.git("reset", "-q", "HEAD~")
	write("key", "revoked")
	r.want(tfhosts.ExitFailed, "apply")
	write("renamed", "revoked")
	if res := r.want(0, "plan", "-out=saved"); !strings.Contains(res.stderr, "--allow stale-checkout:") {
		t.Errorf("the plan does not warn:\n%s", res.stderr)
	}
	r.elsewhere("runner").want(tfhosts.ExitFailed, "apply", "saved")
	if got := r.on("web", "cat /srv/key"); got != "new" {
		t.Errorf("the host has the key %q", got)
	}

	write("key", "new")
	older := r.system("app", fleettest.ClosureSpec{Version: "1"})
	r.want(tfhosts.ExitFailed, "apply")
	r.wantRuns(r.hosts["app"], system, "2")
	r.want(0, "apply", "--allow=stale-checkout")
	r.wantRuns(r.hosts["app"], older, "1")
}
