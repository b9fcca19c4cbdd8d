package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// circuitRig is a deployer whose setup has circuits.
type circuitRig struct {
	*rig
	hosts map[string]*fleettest.Host
}

// newCircuitRig boots hosts with the login deploy and a replacement for nginx that counts its
// starts and reloads.
func newCircuitRig(t *testing.T, names ...string) *circuitRig {
	t.Helper()
	return newCircuitRigWith(t, fleettest.Plain, names...)
}

// newCircuitRigWith boots another image.
func newCircuitRigWith(t *testing.T, image fleettest.Image, names ...string) *circuitRig {
	t.Helper()
	var hosts []fleettest.HostConfig
	for _, name := range names {
		hosts = append(hosts, fleettest.HostConfig{
			Name: name, SSHDConfig: "Port 22\nPort 2222", NoPenalties: true, Image: image,
			Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoNoPassword}},
		})
	}
	fleet := fleettest.New(t, fleettest.Config{Hosts: hosts})
	r := &circuitRig{rig: newRig(t, fleet), hosts: map[string]*fleettest.Host{}}
	r.knowHosts()
	r.more = map[string]any{"circuits": []string{"circuits"}}
	for _, h := range fleet.Hosts {
		r.hosts[h.Name] = h
		r.on(h.Name, `mkdir -p /etc/nginx /var/log/nginx
cat >/etc/systemd/system/nginx.service <<'E'
[Unit]
StartLimitIntervalSec=0
[Service]
ExecStartPre=/bin/sh -c 'echo x >>/var/log/nginx/started'
ExecStart=sleep infinity
ExecReload=/bin/sh -c 'date +%%s%%N >>/var/log/nginx/reloaded'
[Install]
WantedBy=multi-user.target
E
# "systemctl enable" would reload all units, which is slow.
ln -s /etc/systemd/system/nginx.service /etc/systemd/system/multi-user.target.wants/
systemctl start nginx`)
	}
	return r
}

// circuit writes a circuit. {web1} becomes the address of a host, and {key} the path of the key.
func (r *circuitRig) circuit(name, text string) {
	r.t.Helper()
	words := []string{"{key}", r.fleet.KeyFile()}
	for name, h := range r.hosts {
		words = append(words, "{"+name+"}", h.Addr())
	}
	dir := filepath.Join(r.dir, "circuits")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		r.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, name), []byte(strings.NewReplacer(words...).Replace(text)), 0o600); err != nil {
		r.t.Fatal(err)
	}
}

func (r *circuitRig) on(host, script string) string {
	r.t.Helper()
	out, err := r.hosts[host].Shell(r.t.Context(), script)
	if err != nil {
		r.t.Fatal(err)
	}
	return out
}

// ran returns how often nginx was reloaded and started on a host.
func (r *circuitRig) ran(host string) string {
	r.t.Helper()
	return strings.Join(strings.Fields(r.on(host, "cd /var/log/nginx; for f in reloaded started; do wc -l <$f 2>/dev/null || echo 0; done")), "/")
}

func (r *circuitRig) wantRan(what string, want map[string]string) {
	r.t.Helper()
	for host, n := range want {
		if got := r.ran(host); got != n {
			r.t.Errorf("%s: nginx on %s was reloaded/started %s times, want %s", what, host, got, n)
		}
	}
}

// attribute returns an attribute of an instance in the state, as JSON.
func (r *circuitRig) attribute(resource, key, name string) string {
	r.t.Helper()
	kind, of, _ := strings.Cut(resource, ".")
	for _, res := range r.backendState().Get("resources").Array() {
		if res.Get("type").Str != kind || res.Get("name").Str != of {
			continue
		}
		for _, i := range res.Get("instances").Array() {
			if i.Get("index_key").Str == key {
				return i.Get("attributes." + name).Raw
			}
		}
	}
	r.t.Fatalf("the state has no %s[%q]", resource, key)
	return ""
}

// converged requires that there is nothing to do.
func (r *circuitRig) converged() {
	r.t.Helper()
	r.want(0, "plan", "--", "-detailed-exitcode")
}

const webCircuit = `circuit "web" {
  hosts = {
    web1 = "{web1}"
    web2 = "{web2}"
  }

  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
    timeout          = "3s"
  }

  step "config" {
    notify = ["reload"]
    file {
      path    = "/etc/nginx/nginx.conf"
      content = "one\n"
    }
  }

  handler "reload" {
    service {
      name   = "nginx"
      action = "reload"
    }
  }
}
`

// The sections "Following one change through", "When a handler instance runs" and "Drift" of spec 000, in a
// setup without nodes.
func TestCircuitOnTwoHosts(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2", "web3")
	text := webCircuit
	change := func(old, now string) {
		t.Helper()
		if !strings.Contains(text, old) {
			t.Fatalf("the circuit contains no %q", old)
		}
		text = strings.ReplaceAll(text, old, now)
		r.circuit("web.circuit.hcl", text)
	}
	r.circuit("web.circuit.hcl", text)
	const step, handler = "conn3x_file.web__config", "conn3x_service_action.web__reload"
	revisions := func() map[string]string {
		t.Helper()
		all := map[string]string{}
		for _, host := range []string{"web1", "web2"} {
			all[host] = r.attribute(step, host, "revision") + r.attribute(handler, host, "triggers")
		}
		return all
	}

	planned := r.want(2, "plan", "--", "-detailed-exitcode")
	for _, want := range []string{"circuit web", "+ config: file /etc/nginx/nginx.conf", "! handler reload on web1: reload nginx, because of config"} {
		if !strings.Contains(planned.stdout, want) {
			t.Errorf("the plan does not tell %q:\n%s", want, planned.stdout)
		}
	}
	if strings.Contains(planned.stdout, "tofu apply") {
		t.Errorf("the plan names a file that is not the caller's:\n%s", planned.stdout)
	}
	r.want(0, "apply")
	r.wantRan("the first apply", map[string]string{"web1": "1/1", "web2": "1/1"})
	r.converged()
	r.want(0, "apply")
	r.wantRan("a second apply", map[string]string{"web1": "1/1", "web2": "1/1"})
	if got, want := strings.Fields(r.want(0, "state-list").stdout), []string{
		step + `["web1"]`, step + `["web2"]`, handler + `["web1"]`, handler + `["web2"]`,
	}; !slices.Equal(got, want) {
		t.Errorf("addresses in the state: %q, want %q", got, want)
	}
	for _, host := range []string{"web1", "web2"} {
		if rev := r.attribute(step, host, "revision"); !regexp.MustCompile(`^"[0-9a-f]{16}"$`).MatchString(rev) {
			t.Errorf("revision %s, want 16 hexadecimal characters", rev)
		} else if triggers := r.attribute(handler, host, "triggers.value"); triggers != "["+rev+"]" {
			t.Errorf("triggers %s, want the revision %s", triggers, rev)
		}
	}

	change(`"one\n"`, `"two\n"`)
	planned = r.want(0, "plan")
	wantInOrder(t, planned.stdout, "circuit web", "  web1", "~ config: file /etc/nginx/nginx.conf", "-one", "+two", "  web2", "! handler reload on web1: reload nginx, because of config", "! handler reload on web2")
	r.want(0, "apply")
	r.wantRan("content of both", map[string]string{"web1": "2/1", "web2": "2/1"})

	before := revisions()
	change(`"two\n"`, `host.key == "web1" ? "three\n" : "two\n"`)
	r.want(0, "apply")
	r.wantRan("content of web1", map[string]string{"web1": "3/1", "web2": "2/1"})
	after := revisions()
	if before["web2"] != after["web2"] || before["web1"] == after["web1"] {
		t.Errorf("revisions and triggers: %v, then %v, want those of web1 alone to change", before, after)
	}
	r.converged()

	// A hand edit.
	const edit = "echo edited >/etc/nginx/nginx.conf"
	r.on("web1", edit)
	r.want(0, "plan", "--", "-refresh=false", "-detailed-exitcode")
	planned = r.want(2, "plan", "--", "-detailed-exitcode")
	wantInOrder(t, planned.stdout, "-edited", "+three")
	r.want(0, "apply")
	r.wantRan("a hand edit", map[string]string{"web1": "4/1", "web2": "2/1"})
	if got := r.on("web1", "cat /etc/nginx/nginx.conf"); got != "three\n" {
		t.Errorf("the file contains %q", got)
	}

	// Change only the settings of the handler.
	change(`action = "reload"`, `action = "restart"`)
	if out := r.want(0, "apply", "--verbose"); !strings.Contains(out.stderr, "0 added, 2 changed, 0 destroyed") {
		t.Errorf("another action is not recorded in place:\n%s", out.stderr)
	}
	change(`"nginx"`, `"nginx.service"`)
	r.want(0, "apply")
	r.wantRan("another action and name", map[string]string{"web1": "4/1", "web2": "2/1"})
	change(`action = "restart"`, `action = "reload"`)
	r.want(0, "apply")
	r.converged()

	// A host newly added.
	web3 := fmt.Sprintf("web3 = %q\n    web2 =", r.hosts["web3"].Addr())
	change("web2 =", web3)
	r.want(0, "apply")
	r.wantRan("a new host", map[string]string{"web1": "4/1", "web2": "2/1", "web3": "1/1"})
	r.converged()

	// A host that does not answer keeps its state.
	r.on("web1", edit)
	r.on("web2", edit)
	before = revisions()
	if err := r.hosts["web2"].Cut(t.Context()); err != nil {
		t.Fatal(err)
	}
	planned = r.want(2, "plan", "--", "-detailed-exitcode")
	if !strings.Contains(planned.stdout, r.hosts["web2"].Addr()) {
		t.Errorf("no warning of web2:\n%s", planned.stdout)
	}
	wantInOrder(t, planned.stdout, "  web1", "-edited", "! handler reload on web1")
	if strings.Contains(planned.stdout, "  web2") || strings.Contains(planned.stdout, "on web2") {
		t.Errorf("something is planned on web2:\n%s", planned.stdout)
	}
	r.want(0, "apply")
	if now := revisions(); now["web2"] != before["web2"] {
		t.Errorf("the state of web2 is %v, was %v", now, before)
	}
	if err := r.hosts["web2"].Restore(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.want(0, "apply")
	r.wantRan("the edit on web2, later", map[string]string{"web1": "5/1", "web2": "3/1", "web3": "1/1"})
	r.converged()

	r.want(0, "destroy", "--", "-auto-approve")
	if got := r.on("web1", "cat /etc/nginx/nginx.conf"); got != "three\n" {
		t.Errorf("a destroy left %q, want what on_remove leaves alone", got)
	}
}

// The example of spec 001: addresses, and what is stored.
func TestSlowCircuitState(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2")
	text := `circuit "web" {
  hosts = {
    web1 = "{web1}"
    web2 = { address = "{web2}", port = 2222 }
  }


  ssh {
    user   = "deploy"
    become = true
    private_key_file = var.key
  }


  step "motd" {
    file {
      path    = "/etc/motd"
      content = "Managed by Conn3x\n"
    }
  }

  step "tools" {
    for_each = ["git", "curl"]
    notify   = ["reload"]
    file {
      path    = "/srv/${item.key}"
      content = "${item.value} on ${host.key} at ${host.address}, ${each.key}\n"
    }
  }

  handler "reload" {
    service {
      name   = "nginx"
      action = "reload"
    }
  }
}

variable "key" {}
`
	r.circuit("web.circuit.hcl", text)
	r.want(0, "apply", "--", "-var=key="+r.fleet.KeyFile())
	if got, want := strings.Fields(r.want(0, "state-list").stdout), []string{
		`conn3x_file.web__motd["web1"]`, `conn3x_file.web__motd["web2"]`,
		`conn3x_file.web__tools["web1/curl"]`, `conn3x_file.web__tools["web1/git"]`, `conn3x_file.web__tools["web2/curl"]`, `conn3x_file.web__tools["web2/git"]`,
		`conn3x_service_action.web__reload["web1"]`, `conn3x_service_action.web__reload["web2"]`,
	}; !slices.Equal(got, want) {
		t.Errorf("addresses: %q, want %q", got, want)
	}
	one, two := r.hosts["web1"].Addr(), r.hosts["web2"].Addr()
	for key, want := range map[string]map[string]string{
		"web1": {"id": `"` + one + `:/etc/motd"`, "ssh.host": `"` + one + `"`, "ssh.port": "null"},
		"web2": {"id": `"` + two + `:2222:/etc/motd"`, "ssh.host": `"` + two + `"`, "ssh.port": "2222"},
	} {
		maps.Copy(want, map[string]string{
			"mode": `"0644"`, "on_remove": `"forget"`, "ssh.user": `"deploy"`, "ssh.become": "true", "ssh.private_key_file": `"` + r.fleet.KeyFile() + `"`,
			"ssh.host_key": "null", "ssh.jump_hosts": "null", "ssh.ssh_config_file": "null", "content": `"Managed by Conn3x\n"`,
		})
		for name, value := range want {
			if got := r.attribute("conn3x_file.web__motd", key, name); got != value {
				t.Errorf("%s of %s is %s, want %s", name, key, got, value)
			}
		}
	}
	if got, want := r.on("web2", "cat /srv/git"), fmt.Sprintf("git on web2 at %s, web2\n", two); got != want {
		t.Errorf("/srv/git is %q, want %q", got, want)
	}
	r.want(0, "plan", "--", "-detailed-exitcode", "-var=key="+r.fleet.KeyFile())

	// A handler watches the items of its own host, and no others.
	r.wantRan("the first apply", map[string]string{"web1": "1/1", "web2": "1/1"})
	text = strings.Replace(text, `"${item.value} on`, `"${each.key == "web1" && item.key == "git" ? "new " : ""}${item.value} on`, 1)
	r.circuit("web.circuit.hcl", text)
	if out := r.want(0, "apply", "--", "-var=key="+r.fleet.KeyFile()).stderr; !strings.Contains(out, "! handler reload on web1: reload nginx, because of tools/git") {
		t.Errorf("the handler and its cause are missing:\n%s", out)
	}
	r.wantRan("one item on web1", map[string]string{"web1": "2/1", "web2": "1/1"})
	r.circuit("web.circuit.hcl", strings.Replace(text, `["git", "curl"]`, `["git", "curl", "jq"]`, 1))
	r.want(0, "apply", "--", "-var=key="+r.fleet.KeyFile())
	r.wantRan("another item", map[string]string{"web1": "3/1", "web2": "2/1"})
}

// This is the syntax that circuits of Conn3x use: fields of hosts, items from any list, steps that
// exclude each other, and dependencies between circuits by the addresses of resources, including
// those of handlers.
func TestSlowCircuitInTheWordsOfConn3x(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2")
	r.circuit("web.circuit.hcl", `locals {
  hosts = {
    web1 = { address = "{web1}", login = "deploy", big = true }
    web2 = { address = "{web2}", login = "root", big = false }
  }
  words = ["a", "b/c"]
  some  = false
}
circuit "site" {
  hosts = local.hosts
  ssh {
    user             = each.value.login
    become           = each.value.login != "root"
    private_key_file = "{key}"
  }
  step "words" {
    for_each = concat(local.words, ["d"])
    notify   = [handler.reload]
    file {
      path    = "/srv/word-${replace(item.value, "/", "-")}"
      content = "${item.key} ${each.key} ${each.value.big}\n"
    }
  }
  step "one" {
    for_each = local.some ? ["x"] : []
    file {
      path    = "/srv/either"
      content = "one\n"
    }
  }
  step "two" {
    for_each = local.some ? {} : { x = "two" }
    file {
      path    = "/srv/either"
      content = "${item.value}\n"
    }
  }
  step "command" {
    command {
      command  = "cat /srv/either >>/srv/ran"
      triggers = [for w in local.words : conn3x_file.site__words["${each.key}/${w}"].revision]
    }
  }
  handler "reload" {
    service {
      name   = "nginx"
      action = "reload"
    }
  }
  handler "unused" {
    service {
      name   = "nginx"
      action = "restart"
    }
  }
}
circuit "after" {
  hosts = { web1 = local.hosts.web1 }
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
  }
  step "reloaded" {
    depends_on = [conn3x_service_action.site__reload, conn3x_file.site__words]
    command {
      command = "wc -l </var/log/nginx/reloaded"
    }
  }
}
output "reloads" {
  value = nonsensitive(conn3x_command.after__reloaded["web1"].stdout)
}
`)
	res := r.want(0, "apply")
	if !strings.Contains(res.stderr, `handler "unused"`) {
		t.Errorf("there is no warning about the handler that nobody notifies:\n%s", res.stderr)
	}
	for host, want := range map[string]string{"web1": "b/c web1 true\ntwo\ntwo\n", "web2": "b/c web2 false\ntwo\ntwo\n"} {
		if got := r.on(host, "cat /srv/word-b-c /srv/either /srv/ran"); got != want {
			t.Errorf("%s has %q, want %q", host, got, want)
		}
	}
	if got := r.attribute("conn3x_command.after__reloaded", "web1", "stdout"); got != `"1\n"` {
		t.Errorf("the second circuit did not wait for the handler of the first: %s reloads", got)
	}
	r.converged()
}

// The second example of spec 000.
func TestSlowCircuitReboots(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "app1")
	const text = `circuit "app" {
  hosts = {
    app1 = "{app1}"
  }

  ssh {
    user   = "deploy"
    become = true
    private_key_file = "{key}"
  }

  step "kernel_args" {
    line {
      path   = "/etc/default/grub"
      regexp = "^GRUB_CMDLINE_LINUX="
      line   = "GRUB_CMDLINE_LINUX=\"quiet\""
    }
  }

  step "reboot" {
    reboot {
      triggers = { args = conn3x_line.app__kernel_args[each.key].revision }
    }
  }
}
`
	r.on("app1", "mkdir -p /etc/default; echo 'GRUB_CMDLINE_LINUX=' >/etc/default/grub")
	h := r.hosts["app1"]
	boots := h.Boots()
	r.circuit("app.circuit.hcl", text)
	want := func(what string, n int) {
		t.Helper()
		if got := h.Boots() - boots; got != n {
			t.Errorf("%s: %d reboots, want %d", what, got, n)
		}
	}
	r.want(0, "apply")
	want("the first apply", 1)
	r.converged()
	r.want(0, "apply")
	want("a second apply", 1)
	r.circuit("app.circuit.hcl", strings.ReplaceAll(text, "quiet", "quiet splash"))
	r.want(0, "apply")
	want("another line", 2)
	r.on("app1", "echo 'GRUB_CMDLINE_LINUX=edited' >/etc/default/grub")
	r.want(0, "apply")
	want("a hand edit", 3)
	r.converged()
	want("at the end", 3)
}

// A host of a circuit can be a node of the setup. It uses the login of the node, which is not in the graph.
func TestSlowCircuitOnANode(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "app1")
	h := r.hosts["app1"]
	r.onHost("prod.app1", h)
	r.nodes["prod.app1"]["username"] = "deploy"
	r.nodes["prod.app1"]["ssh_opts"] = []string{"Port=2222"}
	r.system("prod.app1", fleettest.ClosureSpec{Version: "1"})
	r.circuit("app.circuit.hcl", `circuit "app" {
  hosts = { app1 = { node = "prod.app1" } }
  ssh {
    user   = "nobody"
    become = true
  }
  step "motd" {
    depends_on = [terraform_data.nixos]
    file {
      path      = "/etc/motd"
      source    = "files/motd"
      on_remove = "delete"
    }
  }
}
`)
	if err := os.Mkdir(filepath.Join(r.dir, "circuits", "files"), 0o700); err != nil {
		t.Fatal(err)
	}
	r.writeFile("circuits/files/motd", "from a file\n")
	r.want(0, "apply")
	r.wantVerdicts(map[string]tfhosts.Status{"prod.app1": tfhosts.Deployed})
	if got := r.on("app1", "cat /etc/motd"); got != "from a file\n" {
		t.Errorf("motd is %q", got)
	}
	for name, want := range map[string]string{
		"ssh.host": `"` + h.Addr() + `"`, "ssh.port": "2222", "ssh.user": "null", "ssh.private_key_file": "null", "ssh.become": "true",
		"source": `"files/motd"`,
	} {
		if got := r.attribute("conn3x_file.app__motd", "app1", name); got != want {
			t.Errorf("%s is %s, want %s", name, got, want)
		}
	}
	if got := gjson.Parse(r.attribute("conn3x_file.app__motd", "app1", "ssh.host_key")).Str; got != h.HostKey() {
		t.Errorf("host_key is %q, want the node's", got)
	}
	r.converged()

	// The step depends on all nodes, so it goes with any of them. That takes the login of a node that is not selected.
	flake := t.TempDir()
	hive := `{ outputs = _: { colmenaHive.nodes."prod.app1".config.deployment = { }; }; }`
	if err := os.WriteFile(filepath.Join(flake, "flake.nix"), []byte(hive), 0o644); err != nil {
		t.Fatal(err)
	}
	r.more["nodes_from"], r.more["deploy_runner"] = "path:"+flake+"#colmenaHive", []string{"true"}
	r.nodes["other"] = map[string]any{"nixos_conf": r.nodes["prod.app1"]["nixos_conf"], "host": "127.0.0.1", "ssh_opts": []string{"Port=1"}}
	r.on("app1", "echo edited >/etc/motd")
	r.want(0, "apply", "--on", "other")
	r.on("app1", "grep edited /etc/motd")
	r.want(0, "apply", "--on", "app1") // the key of the host in the circuit
	r.on("app1", "! grep edited /etc/motd")
	r.want(0, "destroy", "--on", "other", "-auto-approve")
	r.on("app1", "test ! -e /etc/motd")

	r.circuit("app.circuit.hcl", "circuit \"app\" {\nhosts = { app1 = { node = \"prod.app1\" } }\nstep \"boot\" {\nreboot {}\n}\n}\n")
	if res := r.want(tfhosts.ExitFailed, "plan"); !strings.Contains(res.stdout+res.stderr, "reboot_if_needed") {
		t.Errorf("a step that reboots a node:\n%s%s", res.stdout, res.stderr)
	}

	r.circuit("app.circuit.hcl", `circuit "app" {
  hosts = { app1 = { node = "prod.app2" } }
}
`)
	if res := r.want(tfhosts.ExitUsage, "plan"); !strings.Contains(res.stderr, `"prod.app2"`) || !strings.Contains(res.stderr, "circuits/app.circuit.hcl:2:") {
		t.Errorf("an unknown node:\n%s", res.stderr)
	}
}

// Errors of OpenTofu name the line of the circuit.
func TestCircuitErrorsOfOpenTofu(t *testing.T) {
	tofutest.Engine(t)
	r := newRig(t, nil)
	r.more = map[string]any{"circuits": []string{"bad.circuit.hcl"}}
	r.writeFile("bad.circuit.hcl", `circuit "bad" {
  hosts = { a = "192.0.2.1" }

  step "one" {
    file {
      path    = "/etc/x"
      content = "a ${local.nothing} b"
    }
  }
}
`)
	for _, verb := range []string{"plan", "apply", "validate"} {
		res := r.want(1, verb)
		wantInOrder(t, res.stdout+res.stderr, "Reference to undeclared local value", "on bad.circuit.hcl line 7", `7:       content = "a ${local.nothing} b"`)
		if strings.Contains(res.stderr, "bad.circuit.tf") {
			t.Errorf("%s names what was generated:\n%s", verb, res.stderr)
		}
	}
}

const fourSteps = `circuit "web" {
  hosts = { web1 = "{web1}" }
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
  }
  step "one" {
    notify = ["reload"]
    file {
      path    = "/srv/one"
      content = "CONTENT\n"
    }
  }
  step "two" {
    file {
      path    = "/srv/two"
      content = "two\n"
    }
  }
  step "three" {
    command {
      command  = "! test -e /srv/fail"
      triggers = { content = "CONTENT" }
    }
  }
  step "four" {
    file {
      path    = "/srv/four"
      content = "CONTENT\n"
    }
  }
  handler "reload" {
    service {
      name   = "nginx"
      action = "reload"
    }
  }
}
`

// If an apply ends between a change and its handler, the next apply runs the handler once.
func TestSlowCircuitLosesNoNotification(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1")
	content := func(text string) { r.circuit("web.circuit.hcl", strings.ReplaceAll(fourSteps, "CONTENT", text)) }
	content("1")
	r.want(0, "apply")
	r.wantRan("the first apply", map[string]string{"web1": "1/1"})

	// A later step fails.
	content("2")
	r.on("web1", "touch /srv/fail")
	r.want(1, "apply")
	if got := r.on("web1", "cat /srv/one /srv/four"); got != "2\n1\n" {
		t.Fatalf("the apply came to %q, want it to stop at the third step", got)
	}
	r.wantRan("the failed apply", map[string]string{"web1": "1/1"})
	r.want(1, "apply") // it still fails
	r.wantRan("the second failed apply", map[string]string{"web1": "1/1"})
	r.on("web1", "rm /srv/fail")
	r.want(0, "apply")
	r.wantRan("fixed", map[string]string{"web1": "2/1"})
	r.converged()

	// After its change, the step is not as it should be.
	text := strings.ReplaceAll(fourSteps, `path    = "/srv/one"`, "path    = \"/srv/one\"\n      mode    = \"0640\"")
	r.circuit("web.circuit.hcl", strings.ReplaceAll(text, "CONTENT", "3"))
	r.on("web1", `mount --bind /usr/bin/true "$(command -v chmod)"`)
	r.want(1, "apply")
	if got := r.on("web1", "cat /srv/one"); got != "3\n" {
		t.Fatalf("the file contains %q, want it changed", got)
	}
	r.wantRan("unverified", map[string]string{"web1": "2/1"})
	r.on("web1", `umount "$(command -v chmod)"`)
	r.want(0, "apply")
	r.wantRan("verified", map[string]string{"web1": "3/1"})
	r.converged()

	// The deployer dies before the handler.
	r.circuit("web.circuit.hcl", strings.ReplaceAll(text, "CONTENT", "4"))
	var once sync.Once
	reached := make(chan struct{})
	hold := make(chan struct{})
	asking := &circuitRig{rig: r.asking(func(op string) {
		if op == "service_action.reload" {
			once.Do(func() { close(reached) })
			<-hold
		}
	}), hosts: r.hosts}
	cmd, stderr := asking.start("apply")
	select {
	case <-reached:
	case <-t.Context().Done():
		t.Fatalf("no handler ran:\n%s", stderr)
	}
	r.killAll(cmd.Process.Pid)
	wantExit(t, -1, cmd, stderr)
	close(hold)
	if got := r.on("web1", "cat /srv/one"); got != "4\n" {
		t.Fatalf("the file contains %q, want it changed", got)
	}
	r.wantRan("killed", map[string]string{"web1": "3/1"})
	r.with("TF_RECLAIM_OWN_LOCK=1").want(0, "apply")
	r.wantRan("after the kill", map[string]string{"web1": "4/1"})
	r.converged()
}

// fileWithFacts writes a file that depends on the facts of its host.
const fileWithFacts = `data "conn3x_host" "all" {
  for_each = HOSTS
  ssh {
    host             = each.value
    user             = "deploy"
    private_key_file = "{key}"
    timeout          = "3s"
  }
}
locals {
  system = { for name, facts in data.conn3x_host.all : name => { debian = "a Debian" }[facts.os_family] }
}
circuit "facts" {
  hosts = HOSTS
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
    timeout          = "3s"
  }
  step "system" {
    file {
      path    = "/srv/system"
      content = local.system[each.key]
    }
  }
}
`

// One of three hosts does not answer, which stops the circuit. With --skip-unreachable, the others get all steps.
func TestSlowCircuitSkipsUnreachableHosts(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2", "web3")
	hosts := `{ web1 = "{web1}", web2 = "{web2}", web3 = "{web3}" }`
	text := strings.ReplaceAll(strings.ReplaceAll(fourSteps, `{ web1 = "{web1}" }`, hosts), "become           = true", "become           = true\n    timeout          = \"3s\"")
	r.circuit("facts.circuit.hcl", strings.ReplaceAll(fileWithFacts, "HOSTS", hosts))
	r.circuit("web.circuit.hcl", strings.ReplaceAll(text, "CONTENT", "1"))
	dead := r.hosts["web3"].Addr()
	if err := r.hosts["web3"].Cut(t.Context()); err != nil {
		t.Fatal(err)
	}
	if res := r.want(1, "apply"); !strings.Contains(res.stderr, "--skip-unreachable") || !strings.Contains(res.stderr, dead) {
		t.Errorf("the way around the dead host is not named:\n%s", res.stderr)
	}
	r.wantRan("without the option", map[string]string{"web1": "0/1", "web2": "0/1"})
	res := r.want(tfhosts.ExitNodesFailed, "apply", "--skip-unreachable")
	if !strings.Contains(res.stderr, dead) {
		t.Errorf("the verdict does not name %s:\n%s", dead, res.stderr)
	}
	for _, host := range []string{"web1", "web2"} {
		if got := r.on(host, "cat /srv/one /srv/two /srv/four /srv/system"); got != "1\ntwo\n1\na Debian" {
			t.Errorf("%s contains %q, want all steps", host, got)
		}
	}
	r.wantRan("with the option", map[string]string{"web1": "1/1", "web2": "1/1"})

	// Change the circuit while the host still does not answer, and plan the change.
	r.circuit("web.circuit.hcl", strings.ReplaceAll(text, "CONTENT", "2"))
	r.want(tfhosts.ExitNodesFailed, "apply", "--skip-unreachable")
	r.wantRan("a change", map[string]string{"web1": "2/1", "web2": "2/1"})

	if err := r.hosts["web3"].Restore(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.want(0, "apply", "--skip-unreachable")
	r.wantRan("it answers again", map[string]string{"web1": "2/1", "web2": "2/1", "web3": "1/1"})
	if got := r.on("web3", "cat /srv/one /srv/two /srv/four"); got != "2\ntwo\n2\n" {
		t.Errorf("web3 contains %q, want all steps", got)
	}
	r.converged()
	r.want(tfhosts.ExitUsage, "plan", "--skip-unreachable", "--", "-target=conn3x_file.web__one")

	// The host is gone for good and is removed from the circuit. Forgetting its steps needs no
	// connection.
	if err := r.hosts["web3"].Cut(t.Context()); err != nil {
		t.Fatal(err)
	}
	r.circuit("web.circuit.hcl", strings.ReplaceAll(strings.ReplaceAll(text, "CONTENT", "2"), `, web3 = "{web3}"`, ""))
	r.circuit("facts.circuit.hcl", strings.ReplaceAll(fileWithFacts, "HOSTS", `{ web1 = "{web1}", web2 = "{web2}" }`))
	r.want(0, "apply", "--skip-unreachable")
	if left := r.want(0, "state-list").stdout; strings.Contains(left, "web3") {
		t.Errorf("the state still has the host that is gone:\n%s", left)
	}
}

// A step begins after the previous step has ended on all hosts. Handlers run last.
func TestSlowCircuitOrder(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2", "web3")
	var b strings.Builder
	b.WriteString(`circuit "order" {
  hosts = { web1 = "{web1}", web2 = "{web2}", web3 = "{web3}" }
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
  }
`)
	for i := range 3 {
		// Each step is slow on a different host.
		fmt.Fprintf(&b, `  step "s%d" {
    notify = ["reload"]
    command {
      command = "date +%%s%%N >/srv/s%d.begin; ${host.key == "web%d" ? "sleep 0.5; " : ""}date +%%s%%N >/srv/s%d.end"
    }
  }
`, i, i, i+1, i)
	}
	b.WriteString(`  handler "reload" {
    service {
      name   = "nginx"
      action = "reload"
    }
  }
}
`)
	r.circuit("order.circuit.hcl", b.String())
	r.want(0, "apply")
	at := func(host, file string) string { return strings.TrimSpace(r.on(host, "cat "+file)) }
	last := ""
	for _, part := range [][2]string{{"/srv/s0.begin", "/srv/s0.end"}, {"/srv/s1.begin", "/srv/s1.end"}, {"/srv/s2.begin", "/srv/s2.end"}, {"/var/log/nginx/reloaded", "/var/log/nginx/reloaded"}} {
		end := last
		for host := range r.hosts { // nanoseconds of one clock, with equal digits
			if begin := at(host, part[0]); begin < last {
				t.Errorf("%s on %s began at %s, before what comes before it had ended, at %s", part[0], host, begin, last)
			}
			end = max(end, at(host, part[1]))
		}
		last = end
	}
	r.converged()
}

// Renamed hosts, steps and circuits keep their resources.
func TestSlowCircuitMoves(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2")
	r.circuit("web.circuit.hcl", webCircuit)
	r.want(0, "apply")
	ran := map[string]string{"web1": "1/1", "web2": "1/1"}
	text := strings.NewReplacer(`circuit "web"`, `circuit "www"`, `step "config"`, `step "settings"`, "web1 =", "one  =").Replace(webCircuit)
	r.circuit("web.circuit.hcl", text+`
moved {
  from = circuit.web
  to   = circuit.www
}
moved {
  from = circuit.www.step.config
  to   = circuit.www.step.settings
}
moved {
  from = circuit.www.host["web1"]
  to   = circuit.www.host["one"]
}
`)
	if res := r.want(0, "plan", "--verbose"); !strings.Contains(res.stdout, "0 to add, 0 to change, 0 to destroy") {
		t.Errorf("the plan of the moves:\n%s", res.stdout)
	}
	r.want(0, "apply")
	r.wantRan("moved", ran)
	if got, want := strings.Fields(r.want(0, "state-list").stdout), []string{
		`conn3x_file.www__settings["one"]`, `conn3x_file.www__settings["web2"]`, `conn3x_service_action.www__reload["one"]`, `conn3x_service_action.www__reload["web2"]`,
	}; !slices.Equal(got, want) {
		t.Errorf("addresses: %q, want %q", got, want)
	}
	r.circuit("web.circuit.hcl", text) // the moves were made
	r.converged()

	// Another address is another host: the steps are replaced, and the handler runs.
	moved := strings.Replace(text, "{web2}", "{web1}", 1)
	moved = strings.Replace(moved, `one  = "{web1}"`, `one  = "{web2}"`, 1)
	r.circuit("web.circuit.hcl", moved)
	res := r.want(0, "apply")
	if !strings.Contains(res.stderr, "-/+ settings: file /etc/nginx/nginx.conf") {
		t.Errorf("another address is planned as:\n%s", res.stderr)
	}
	r.wantRan("swapped", map[string]string{"web1": "2/1", "web2": "2/1"})
	r.converged()
}

// A step that was renamed without a moved block keeps what is on its host, even if a step before it fails. Afterwards,
// the new step still removes what the old one has made.
func TestSlowCircuitRenamesWithoutAMove(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1")
	text := func(name, command string, steps bool) string {
		circuit := `circuit "web" {
  hosts = { web1 = "{web1}" }
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
  }
  step "before" {
    command {
      command = "` + command + `"
    }
  }
`
		if steps {
			circuit += `  step "` + name + `_file" {
    file {
      path      = "/srv/file"
      content   = "new"
      on_remove = "delete"
    }
  }
  step "` + name + `_restored" {
    file {
      path      = "/srv/restored"
      content   = "new"
      on_remove = "restore"
    }
  }
  step "` + name + `_user" {
    user {
      name      = "ada"
      on_remove = "delete"
    }
  }
`
		}
		return circuit + "}\n"
	}
	look := func() string { return r.on("web1", "cat /srv/file /srv/restored; id -u ada || :") }
	r.on("web1", "printf old >/srv/restored")
	r.circuit("web.circuit.hcl", text("old", "true", true))
	r.want(0, "apply")
	made := look()
	r.circuit("web.circuit.hcl", text("new", "exit 3", true))
	r.want(1, "apply")
	if got := look(); got != made {
		t.Errorf("after a failed apply, the host has %q, want %q", got, made)
	}
	r.circuit("web.circuit.hcl", text("new", "echo", true))
	r.want(0, "apply")
	if got := look(); got != made {
		t.Errorf("after the apply, the host has %q, want %q", got, made)
	}
	r.converged()
	r.circuit("web.circuit.hcl", text("", "echo", false))
	r.want(0, "apply")
	if got := r.on("web1", "cat /srv/restored; ls -d /srv/file || :; id ada || :"); got != "old" {
		t.Errorf("after the removal, the host has %q, want only the old file", got)
	}
}

// After one apply of any circuit, the next one has nothing to do.
func TestSlowRandomCircuitsConverge(t *testing.T) {
	names := []string{"h1", "h2", "h3"}
	r := newCircuitRig(t, names...)
	at := place{login: fmt.Sprintf("    user = \"deploy\"\n    become = true\n    private_key_file = %q", r.fleet.KeyFile())}
	for _, name := range names {
		at.addresses = append(at.addresses, r.hosts[name].Addr())
		r.on(name, `for i in 0 1 2; do cp /etc/systemd/system/nginx.service /etc/systemd/system/u$i.service; done; systemctl daemon-reload; systemctl start u0 u1 u2`)
	}
	for _, seed := range []int{5, 9} { // 5 and 28 steps, 17 and 6 hosts
		name := fmt.Sprintf("c%d", seed)
		r.circuit(name+".circuit.hcl", randomCircuit(name, at).Example(seed))
	}
	r.writeFile("circuits/some.tmpl", "${a}\n")
	r.want(0, "apply")
	if n := strings.Count(r.want(0, "state-list").stdout, "\n"); n < 200 {
		t.Errorf("the state contains %d instances, want those of both circuits", n)
	}
	r.converged()
	if out := r.want(0, "apply", "--verbose").stderr; !strings.Contains(out, "No changes.") {
		t.Errorf("a second apply:\n%s", out)
	}
}
