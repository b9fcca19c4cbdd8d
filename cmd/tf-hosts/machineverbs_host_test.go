package main

import (
	"fmt"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A circuit and the other verbs follow the machine of a node: before it exists, and after it is replaced.
func TestCircuitOnAMachine(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "one", "two")
	r.more["machines"] = "machines.json"
	r.nodes["app"] = map[string]any{"key_file": r.fleet.KeyFile()}
	r.system("app", fleettest.ClosureSpec{Version: "1"})
	machineOn := func(host string, generation int) {
		r.circuit("main.tf", fmt.Sprintf(`resource "terraform_data" "machine" { triggers_replace = %d }
output "machines" {
  value = { app = { id = terraform_data.machine.id, host = "{%s}", port = 2222 } }
}
`, generation, host))
	}
	machineOn("one", 1)
	r.circuit("app.circuit.hcl", `circuit "app" {
  hosts = { app = { node = "app" } }
  probe "who" { command = "id -un" }
  step "file" {
    file {
      path      = "/srv/who"
      content   = data.conn3x_command.app__who[each.key].stdout
      on_remove = "delete"
    }
  }
  step "count" {
    command { command = "echo x >>/srv/ran" }
  }
}
`)
	wantRuns := func(host, times string) {
		t.Helper()
		if got := strings.Fields(r.on(host, "cat /srv/who; wc -l </srv/ran")); strings.Join(got, " ") != "root "+times {
			t.Errorf("%s has %q, want the file and %s runs of the command", host, got, times)
		}
	}
	r.want(0, "validate")
	r.want(0, "plan")
	r.want(0, "apply")
	wantRuns("one", "1")
	r.converged()
	r.want(0, "status")
	r.want(0, "ssh", "app", "true")

	machineOn("one", 2)
	r.want(0, "apply", "--accept-machines")
	wantRuns("one", "2")
	machineOn("two", 3)
	r.want(0, "apply", "--accept-machines")
	wantRuns("two", "1")
	wantRuns("one", "2") // a stranger may have that address now
	r.converged()

	r.nodes["later"] = map[string]any{"nixos_conf": r.nodes["app"]["nixos_conf"]}
	for verb, code := range map[string]int{
		"status": tfhosts.ExitNodesFailed, "history": tfhosts.ExitNodesFailed, "reboot --on *": tfhosts.ExitNodesFailed,
		"rollback later": tfhosts.ExitFailed, "doctor": 0,
	} {
		res := r.want(code, strings.Fields(verb)...)
		if text := res.stdout + res.stderr; !strings.Contains(text, tfhosts.ErrNoMachine.Error()) || strings.Contains(text, ".invalid") {
			t.Errorf("%s does not report the node that awaits its machine:\n%s", verb, text)
		}
	}
}
