package provider

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// factsConfig has facts for each host, as a ready-made circuit reads them, and files that depend on them.
func factsConfig(d *deployer) string {
	var hosts strings.Builder
	for _, h := range d.fleet.Hosts {
		fmt.Fprintf(&hosts, "%s = { address = %q, host_key = %q, os = \"debian\", port = null }\n", h.Name, h.Addr(), h.HostKey())
	}
	return fmt.Sprintf(`locals {
  hosts = {
    %s
  }
}
data "conn3x_host" "this" {
  for_each = local.hosts
  ssh {
    host             = each.value.address
    host_key         = each.value.host_key
    port             = each.value.port
    jump_hosts       = null
    known_hosts_file = null
    user             = "deploy"
    private_key_file = %q
  }
  lifecycle {
    postcondition {
      condition     = self.os_id == each.value.os
      error_message = "${each.key} runs ${self.os_id}"
    }
  }
}
resource "conn3x_file" "os" {
  for_each = local.hosts
  path     = "/srv/os"
  content  = "${data.conn3x_host.this[each.key].os_family} on ${each.key}\n"
  ssh {
    host             = each.value.address
    host_key         = each.value.host_key
    user             = "deploy"
    become           = true
    private_key_file = %[2]q
  }
}
resource "conn3x_file" "plain" {
  for_each = local.hosts
  path     = "/srv/plain"
  content  = "plain\n"
  ssh {
    host             = each.value.address
    host_key         = each.value.host_key
    user             = "deploy"
    become           = true
    private_key_file = %[2]q
  }
}
output "facts" {
  value = data.conn3x_host.this
}
`, hosts.String(), d.fleet.KeyFile())
}

// The facts of a host take no round trip of their own, except in the first apply, and no login of their own.
func TestSlowFactsOfHosts(t *testing.T) {
	t.Parallel()
	fleet := twoHosts.borrow(t)
	d := newDeployer(t, fleet, RuntimeConfig{})
	config := factsConfig(d) + d.logins()
	d.write(config)
	d.costs(1+1+2, "apply", "-auto-approve") // the facts, the guard, the steps
	d.costs(1, "plan", "-detailed-exitcode")
	d.costs(1, "apply", "-auto-approve")
	h := fleet.Hosts[0]
	if got := on(t, h, "cat /srv/os"); strings.TrimSpace(got) != "debian on web1" {
		t.Errorf("the file is %q", got)
	}
	out := d.must(0, "output", "-json", "facts")
	want := strings.Fields(on(t, h, `. /etc/os-release; echo $VERSION_ID $(uname -m) $(nproc)`))
	for _, text := range []string{`"os_id":"debian"`, `"os_version":"` + want[0] + `"`, `"arch":"` + want[1] + `"`, `"cpus":` + want[2] + `,`, `"memory_mb":`, `"ipv4":""`} {
		if !strings.Contains(strings.ReplaceAll(out, " ", ""), text) {
			t.Errorf("the facts lack %s:\n%s", text, out)
		}
	}

	d.write(strings.Replace(config, `os = "debian"`, `os = "fedora"`, 1))
	if out := d.must(1, "plan"); !strings.Contains(out, "web1 runs debian") {
		t.Errorf("the postcondition is not checked:\n%s", out)
	}

	// If a host does not answer, the plan goes on with the last facts.
	d.write(config)
	cut(t, fleet.Hosts[1])
	d.renew()
	d.expectState()
	if out := d.plan(false); strings.Count(out, "Warning:") != 1 || !strings.Contains(out, fleet.Hosts[1].Addr()) {
		t.Errorf("want one warning about web2:\n%s", out)
	}
	if err := os.RemoveAll(filepath.Join(d.dir, "home")); err != nil {
		t.Fatal(err)
	}
	if out := d.must(1, "plan"); !strings.Contains(out, fleet.Hosts[1].Addr()+" does not answer") {
		t.Errorf("facts of web2 without an earlier run:\n%s", out)
	}
}

// Outputs and contents are not shown. If the host does not answer, the plan goes on with those in the state.
func TestCommandsAndFilesAsDataSources(t *testing.T) {
	t.Parallel()
	const secret = "hunter2"
	fleet := oneHost.borrow(t)
	h := fleet.Hosts[0]
	d := newDeployer(t, fleet, RuntimeConfig{})
	d.write(`data "conn3x_command" "who" {
  command = "id -un; cat /srv/secret >&2; exit 3"
  {ssh:web1}
}
data "conn3x_file" "secret" {
  path = "/srv/secret"
  {ssh:web1}
}
data "conn3x_file" "none" {
  path = "/srv/none"
  {ssh:web1}
}
resource "conn3x_file" "copy" {
  path    = "/srv/copy"
  content = "${data.conn3x_command.who.exit_code} ${data.conn3x_command.who.stdout}${data.conn3x_file.secret.content}${data.conn3x_file.none.exists}"
  {ssh:web1}
}
output "mode" {
  value = data.conn3x_file.secret.mode
}
`)
	on(t, h, "printf '"+secret+"\n' >/srv/secret; chmod 600 /srv/secret")
	log := filepath.Join(d.dir, "log")
	d.env = append(d.env, "TF_LOG=trace", "TF_LOG_PATH="+log)
	if out := d.apply(); strings.Contains(out, secret) {
		t.Errorf("the secret is shown:\n%s", out)
	}
	if got := on(t, h, "cat /srv/copy"); strings.TrimSpace(got) != "3 root\n"+secret+"\nfalse" {
		t.Errorf("the copy is %q", got)
	}
	text, err := os.ReadFile(log)
	if err != nil || len(text) == 0 {
		t.Errorf("there is no log: %v", err)
	}
	for _, line := range strings.Split(string(text), "\n") {
		if strings.Contains(line, secret) {
			t.Errorf("the secret is in the log: %s", line)
		}
	}

	cut(t, h)
	d.renew()
	d.expectState()
	if out := d.plan(false); strings.Count(out, "Warning:") != 1 {
		t.Errorf("want one warning:\n%s", out)
	}
}
