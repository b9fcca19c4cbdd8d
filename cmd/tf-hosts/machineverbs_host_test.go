package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A circuit and the other verbs follow the machine of a node: before it exists, and after it is replaced.
func TestSlowCircuitOnAMachine(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "one", "two")
	r.more["machines"] = "machines.json"
	r.nodes["app"] = map[string]any{"key_file": r.fleet.KeyFile()}
	r.system("app", fleettest.ClosureSpec{Version: "1"})
	machineOn := func(host string, generation int) {
		r.circuit("main.tf", fmt.Sprintf(`resource "terraform_data" "machine" { triggers_replace = %d }
output "machines" {
  value = { app = { id = terraform_data.machine.id, host = "{%s}", port = 2222, host_key = %q } }
}
`, generation, host, r.hosts[host].HostKey()))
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
	r.want(0, "apply", allowMachines)
	wantRuns("one", "2")
	machineOn("two", 3)
	r.want(0, "apply", allowMachines)
	wantRuns("two", "1")
	wantRuns("one", "2") // a stranger may have that address now
	r.converged()

	r.nodes["later"] = map[string]any{"nixos_conf": r.nodes["app"]["nixos_conf"]}
	for verb, code := range map[string]int{
		"status": tfhosts.ExitNodesFailed, "history": tfhosts.ExitNodesFailed, "reboot --on *": tfhosts.ExitNodesFailed,
		"rollback later": tfhosts.ExitNodesFailed, "doctor": 0,
	} {
		res := r.want(code, strings.Fields(verb)...)
		if text := res.stdout + res.stderr; !strings.Contains(text, tfhosts.ErrNoMachine.Error()) || strings.Contains(text, ".invalid") {
			t.Errorf("%s does not report the node that awaits its machine:\n%s", verb, text)
		}
	}
}

// The second round sees the new file in a flake in Git, and in a setup whose sources are in the Nix store.
func TestSlowMachinesReachNix(t *testing.T) {
	t.Parallel()
	lib, err := filepath.Abs("../../nix/lib")
	if err != nil {
		t.Fatal(err)
	}
	for _, kind := range []string{"hive", "setupOf"} {
		t.Run(kind, func(t *testing.T) {
			r := newCircuitRig(t, "app", "fixed")
			app, fixed := r.system("app", fleettest.ClosureSpec{Version: "1"}), r.system("fixed", fleettest.ClosureSpec{Version: "2"})
			r.circuit("main.tf", `resource "terraform_data" "machine" { input = "app" }
output "machines" {
  value = { app = { id = terraform_data.machine.id, host = "{app}", host_key = "`+r.hosts["app"].HostKey()+`", values = { system = terraform_data.machine.output, port = 2222 } } }
}
`)
			run := func(argv ...string) string {
				cmd := exec.Command(argv[0], argv[1:]...)
				cmd.Dir, cmd.Env, cmd.Stderr = r.dir, append(os.Environ(), fleettest.NixEnv()...), t.Output()
				out, err := cmd.Output()
				if err != nil {
					t.Fatalf("%v: %v", argv, err)
				}
				return strings.Trim(string(out), "\"\n")
			}
			words := strings.NewReplacer("{fixed}", r.hosts["fixed"].Addr(), "{key}", r.fleet.KeyFile(), "{file}", filepath.Base(app.File), "{dir}", r.dir, "{state}", r.address)
			r.writeFile("flake.nix", words.Replace(`{ outputs = _: let
  machines = builtins.fromJSON (builtins.readFile ./machines.json);
  node = name: deployment: { config = (import (./systems + "/${name}/{file}")).config // { inherit deployment; }; };
in {
  colmenaHive.nodes.app = node machines.app.values.system { targetHost = "app"; };
  colmenaHive.nodes.fixed = node "fixed" { targetHost = "{fixed}"; targetPort = machines.app.values.port; };
}; }`))
			r.writeFile("systems/fleet.nix", words.Replace(`{ machines ? { } }: {
  machines = "machines.json";
  circuits = [ "${{dir}/circuits}" ];
  bootstrap = false;
  http_backend = { address = "{state}"; username = "`+testUser+`"; password_file = "{dir}/password"; };
  ssh.key_file = "{key}";
  nodes.app.system = import (./. + "/${machines.app.values.system}/{file}");
  nodes.fixed = { host = "{fixed}"; system = import ./fixed/{file}; };
}`))
			r.more["machines"], r.more["nodes_from"], r.more["nodes"], r.more["ssh"] = "machines.json", ".#colmenaHive", nil, map[string]string{"key_file": r.fleet.KeyFile()}
			run("git", "init", "--quiet")
			run("git", "add", "flake.nix", "systems")
			if kind == "setupOf" {
				r.environ = append(r.environ, "TF_HOSTS_SETUP="+run("nix-instantiate", "--eval", "--read-write-mode", "-E",
					`builtins.toFile "tf-hosts.json" (builtins.toJSON ((import `+lib+` { packageFor = null; }).setupOf { root = ./systems; caller = "fleet.nix"; }))`))
			}
			r.want(0, "apply")
			r.wantRuns(r.hosts["app"], app, "1")
			r.wantRuns(r.hosts["fixed"], fixed, "2")
			r.want(0, "plan", "-detailed-exitcode")
		})
	}
}
