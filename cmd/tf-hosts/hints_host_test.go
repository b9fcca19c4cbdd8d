package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/mattn/go-shellwords"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestSlowHintRestoresTheLostStateOfAGroup(t *testing.T) {
	t.Parallel()
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	r := newRig(t, fleet).with("TF_HOSTS_SETUP=missing.json") // only --setup finds the file
	r.more = map[string]any{"http_backend": nil}
	r.onHost("app1", fleet.Hosts[0])
	r.system("app1", fleettest.ClosureSpec{})
	r.nodes["app1"]["group"] = "web"
	r.want(0, "--setup", "tf-hosts.json", "all", "apply")
	stores, err := filepath.Glob(state.LocalStore(filepath.Join(r.dir, "work", "*")))
	if err != nil || len(stores) != 1 {
		t.Fatalf("stores = %q, %v; want one", stores, err)
	}
	if err := os.RemoveAll(stores[0]); err != nil {
		t.Fatal(err)
	}
	refused := r.want(tfhosts.ExitLostState, "--setup", "tf-hosts.json", "all", "apply")
	command := regexp.MustCompile(`hint: .*?: tf-hosts ([^;\n]*)`).FindStringSubmatch(refused.stderr)
	if command == nil {
		t.Fatalf("no command in:\n%s", refused.stderr)
	}
	r.want(0, strings.Fields(command[1])...)
	r.want(0, "--setup", "tf-hosts.json", "all", "plan", "-detailed-exitcode")
}

// runHint runs the command of a hint in an output. word chooses among several. If the hint has only flags, they are for an apply.
func (r *rig) runHint(res result, word string) result {
	r.t.Helper()
	for _, m := range regexp.MustCompile(`: (tf-hosts [^;\n]*|--[^;\n]*)`).FindAllStringSubmatch(res.stdout+res.stderr, -1) {
		if args, err := shellwords.Parse(m[1]); err == nil && strings.Contains(m[1], word) {
			if args[0] == "tf-hosts" {
				return r.tfHosts(args[1:]...)
			}
			return r.tfHosts(append([]string{"apply"}, args...)...)
		}
	}
	r.t.Fatalf("no hint has a command with %q:\n%s%s", word, res.stdout, res.stderr)
	return result{}
}

// found returns the first group of a pattern in an output.
func (r *rig) found(res result, pattern string) string {
	r.t.Helper()
	m := regexp.MustCompile(pattern).FindStringSubmatch(strings.Join(strings.Fields(strings.ReplaceAll(res.stdout+res.stderr, "│", "")), " "))
	if m == nil {
		r.t.Fatalf("no %s in:\n%s%s", pattern, res.stdout, res.stderr)
	}
	return m[len(m)-1]
}

// One project meets the common failures in turn. After each, the test does only what the hint says.
func TestSlowHintsLeadFurther(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "app", "web")
	succeeded := func(res result) {
		t.Helper()
		if res.code != 0 {
			t.Fatalf("the command of the hint exits with %d:\n%s%s", res.code, res.stdout, res.stderr)
		}
	}
	graph := func(generation int, machines string) {
		r.circuit("main.tf", fmt.Sprintf(`resource "terraform_data" "app" { triggers_replace = %d }
resource "terraform_data" "web" { input = "{web}" }
output "machines" {
  value = { app = { id = terraform_data.app.id, host = "{app}", host_key = %q }, %s }
}
`, generation, r.hosts["app"].HostKey(), machines))
	}
	circuit := func(hosts string) {
		r.circuit("web.circuit.hcl", `circuit "web" {
  hosts = { `+hosts+` }
  ssh {
    user             = "root"
    private_key_file = "{key}"
    timeout          = "2s"
  }
  step "motd" {
    file {
      path      = "/srv/motd"
      content   = "hello"
      on_remove = "delete"
    }
  }
}
`)
	}
	r.writeFile(".ssh/known_hosts", "")

	t.Log("the graph creates a machine whose key nobody knows")
	r.circuit("main.tf", `resource "terraform_data" "web" { input = "{web}" }`)
	circuit("web = terraform_data.web.output")
	r.found(r.want(tfhosts.ExitFailed, "apply"), `add it to the output "machines"`)
	r.nodes["app"], r.more["machines"] = map[string]any{"key_file": r.fleet.KeyFile()}, "machines.json"
	system := r.system("app", fleettest.ClosureSpec{})
	const web = `web = { id = terraform_data.web.id, host = terraform_data.web.output }`
	graph(1, web)
	if res := r.tfHosts("apply"); res.code != 0 {
		succeeded(r.runHint(res, "--allow"))
	}
	r.converged()

	t.Log("a machine is replaced without consent")
	graph(2, web)
	succeeded(r.runHint(r.tfHosts("apply"), "--allow"))

	t.Log("somebody has switched the node by hand")
	r.on("app", "ln -sfn $(readlink -f /nix/var/nix/profiles/system-1-link) /run/current-system")
	succeeded(r.runHint(r.tfHosts("status"), "--redeploy"))
	r.wantRuns(r.hosts["app"], system, "1")

	t.Log("the machine of the circuit is rebuilt in the console of the cloud")
	old := r.hosts["web"].HostKey()
	r.on("web", "rm /etc/ssh/ssh_host_*; ssh-keygen -A; systemctl restart ssh")
	r.found(r.want(tfhosts.ExitFailed, "apply"), `host_key of "web" in the file of the machines`)
	r.replaceIn("machines.json", old, keyOf(r.on("web", "cat /etc/ssh/ssh_host_ed25519_key.pub")))
	r.want(0, "apply")

	t.Log("so is that of the node")
	old = r.hosts["app"].HostKey()
	r.on("app", "rm /etc/ssh/ssh_host_*; ssh-keygen -A; systemctl restart ssh")
	r.found(r.tfHosts("status"), `machines\.json`)
	refused := r.want(tfhosts.ExitNodesFailed, "apply", "--redeploy", "app")
	r.found(refused, `machines\.json, and to the output "machines"`)
	key := r.found(r.runHint(refused, "init"), `"host_key": "([^"]+)"`)
	r.replaceIn("machines.json", old, key)
	r.replaceIn("circuits/main.tf", old, key)
	r.want(0, "apply")

	t.Log("the host of the circuit is down, and has work to do")
	if err := r.hosts["web"].Cut(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.replaceIn("circuits/web.circuit.hcl", "hello", "goodbye")
	if res := r.runHint(r.tfHosts("apply"), "--skip-unreachable"); !strings.Contains(res.stdout+res.stderr, "web") || res.code == tfhosts.ExitFailed {
		t.Fatalf("with --skip-unreachable: exit %d\n%s%s", res.code, res.stdout, res.stderr)
	}

	t.Log("it is gone for good")
	circuit("")
	address := r.found(r.want(tfhosts.ExitFailed, "apply"), `tf-hosts forget ([0-9.]+)`)
	if code, shown := r.onTerminal("yes", "forget", address); code != 0 {
		t.Fatalf("exit %d:\n%s", code, shown)
	}
	r.want(0, "apply")
}

func keyOf(line string) string { return strings.Join(strings.Fields(line)[:2], " ") }

func (r *rig) replaceIn(file, old, with string) {
	r.t.Helper()
	text, err := os.ReadFile(filepath.Join(r.dir, file))
	if err != nil || !strings.Contains(string(text), old) {
		r.t.Fatalf("%s lacks %q: %v\n%s", file, old, err, text)
	}
	r.writeFile(file, strings.ReplaceAll(string(text), old, with))
}
