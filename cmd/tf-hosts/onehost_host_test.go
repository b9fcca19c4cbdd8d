package main

import (
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A node and its circuit have one lock and one history, even if they belong to different setups.
func TestSlowNodeAndCircuitShareTheLockAndTheHistory(t *testing.T) {
	t.Parallel()
	steps := newCircuitRig(t, "h")
	withCommand := func(command string) {
		steps.circuit("c.circuit.hcl", `circuit "c" {
  hosts = { h = { address = "{h}", user = "root", private_key_file = "{key}" } }
  step "s" {
    command { command = "`+command+`" }
  }
}
`)
	}
	node := newRig(t, steps.fleet)
	node.onHost("h", steps.hosts["h"])
	node.runner["limits"] = map[string]any{"steady": 1, "command": 10, "guard": 5}
	node.system("h", fleettest.ClosureSpec{Files: map[string]string{"activation/slow": "touch /run/switching; until [ -e /run/switched ]; do sleep 0.1; done"}})
	start := func(r *rig) (said *watched, wait func()) {
		cmd, _, _ := r.command("apply")
		said = &watched{}
		cmd.Stderr = said
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cmd.Process.Kill() }) // after a failure, it would wait forever
		return said, func() {
			t.Helper()
			if err := cmd.Wait(); err != nil {
				t.Fatalf("%v:\n%s", err, said)
			}
		}
	}
	until := func(file string) { steps.on("h", "timeout 120 sh -c 'until [ -e "+file+" ]; do sleep 0.1; done'") }

	withCommand("touch /run/running; until [ -e /run/ran ]; do sleep 0.1; done")
	_, wait := start(steps.rig)
	until("/run/running")
	steps.on("h", "touch /run/switched")
	node.want(tfhosts.ExitNodesFailed, "apply")
	node.wantVerdicts(map[string]tfhosts.Status{"h": tfhosts.Locked})
	steps.on("h", "rm /run/switched; touch /run/ran")
	wait()

	node.runner["limits"] = map[string]any{"steady": 1}
	_, waitForNode := start(node)
	until("/run/switching")
	withCommand("test -e /run/switched")
	said, wait := start(steps.rig)
	eventually(t, 2*time.Minute, "the step to wait", func() bool { return strings.Contains(said.String(), "another run") })
	steps.on("h", "touch /run/switched")
	waitForNode()
	wait()

	steps.on("h", "test ! -e /var/lib/tf-hosts/history")
	for r, want := range map[*rig]int{node: 1, steps.rig: 2} {
		if got := r.want(0, "history").stdout; strings.Count(got, "deployed") != want {
			t.Errorf("want %d entries in the history:\n%s", want, got)
		}
	}
}
