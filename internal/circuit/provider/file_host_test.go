package provider

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// web is the compiled circuit of spec 001, with hosts as strings and objects. The settings of a host override the ssh
// block.
const web = `
locals {
  hosts = {
    web1 = "{addr:web1}"
    web2 = { address = "{addr:web2}", port = 2222, host_key = "{key:web2}" }
  }
}

resource "conn3x_file" "web__motd" {
  for_each = local.hosts
  path     = "/etc/motd"
  content  = "Managed by Conn3x\n"
  ssh {
    host             = try(each.value.address, each.value)
    port             = try(each.value.port, null) != null ? each.value.port : null
    user             = "deploy"
    become           = true
    private_key_file = "{keyfile}"
    host_key         = try(each.value.host_key, null) != null ? each.value.host_key : null
    jump_hosts       = try(each.value.jump_hosts, null) != null ? each.value.jump_hosts : null
  }
}
`

// TestStateLayout compares the state with the example in spec 001.
func TestStateLayout(t *testing.T) {
	t.Parallel()
	fleet := twoHosts.borrow(t)
	d := newDeployer(t, fleet, RuntimeConfig{})
	web1, web2 := fleet.Hosts[0], fleet.Hosts[1]
	config := strings.NewReplacer("{key:web2}", web2.HostKey(), "{keyfile}", fleet.KeyFile()).Replace(web)
	d.write(config)
	logins := d.accepted()
	d.apply()
	got := d.attributes()
	revision := make(map[string]string)
	for address, a := range got {
		r := fmt.Sprint(a["revision"])
		if len(r) != 16 || strings.Trim(r, "0123456789abcdef") != "" {
			t.Errorf("%s: revision %q, want 16 hexadecimal digits", address, r)
		}
		revision[address] = r
		delete(a, "revision")
	}
	want := func(id string, ssh map[string]any) map[string]any {
		return map[string]any{
			"id": id, "path": "/etc/motd", "content": "Managed by Conn3x\n", "mode": "0644", "on_remove": "forget",
			"sha256": "3605d3958d8646b2bbb8cfb333d99aba658e1e0d0e62f198ab9ab3a89324e1a8", "size": 18.0,
			"allow_privileged": false, "follow": false, "replace_in_place": false, "backup": false, "backup_keep": nil, "unobservable": []any{},
			"content_base64": nil, "content_hmac": nil, "content_wo": nil, "source": nil, "source_path": nil, "source_sha256": nil, "owner": nil, "group": nil,
			"validate": nil, "reload": nil, "confirm_after": nil, "directory_mode": nil, "state": "present", "only_if": nil, "skipped": false, "ssh": ssh,
		}
	}
	ssh := func(host string, port, key any) map[string]any {
		return map[string]any{
			"host": host, "port": port, "user": "deploy", "become": true, "private_key_file": fleet.KeyFile(), "host_key": key,
			"jump_hosts": nil, "ssh_config_file": nil, "become_password_file": nil, "become_method": nil,
			"known_hosts_file": nil, "timeout": nil, "proxy_command": nil, "legacy_algorithms": nil, "agent": nil, "guard": nil, "confirm_after": nil,
		}
	}
	if diff := cmp.Diff(map[string]map[string]any{
		`conn3x_file.web__motd["web1"]`: want(web1.Addr()+":/etc/motd", ssh(web1.Addr(), nil, nil)),
		`conn3x_file.web__motd["web2"]`: want(web2.Addr()+":2222:/etc/motd", ssh(web2.Addr(), 2222.0, web2.HostKey())),
	}, got); diff != "" {
		t.Errorf("state (-want +got):\n%s", diff)
	}
	for _, h := range fleet.Hosts {
		if got := on(t, h, "stat -c '%a %U' /etc/motd; cat /etc/motd"); got != "644 root\nManaged by Conn3x\n" {
			t.Errorf("%s has %q", h.Name, got)
		}
	}
	d.plan(false)
	// One login on each host for an apply and a plan in one process.
	d.loggedInOnce(logins)
	// An id in an older form stays.
	d.editState(func(text string) string {
		return strings.ReplaceAll(text, `"id": "`+web2.Addr()+`:2222:/etc/motd"`, `"id": "`+web2.Addr()+`:/etc/motd"`)
	})
	d.plan(false)
	d.write(strings.ReplaceAll(config, "Managed", "Changed"))
	d.apply()
	if id := d.attribute(`conn3x_file.web__motd["web2"]`, "id"); id != web2.Addr()+":/etc/motd" {
		t.Errorf("the old id became %q", id)
	}
	for address, was := range revision {
		if now := d.attribute(address, "revision"); now == was {
			t.Errorf("%s kept its revision over a change", address)
		}
	}
}
