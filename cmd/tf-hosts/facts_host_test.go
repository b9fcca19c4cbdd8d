package main

import (
	"strings"
	"testing"
)

// A circuit in a module chooses its paths and checks by the facts of each host. The checks run in every plan.
func TestSlowChecksThatDependOnFacts(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2")
	r.write("site/main.circuit.hcl", `variable "hosts" {
  type = any
}
data "conn3x_host" "this" {
  for_each = var.hosts
  ssh {
    host             = each.value
    user             = "deploy"
    private_key_file = "{key}"
    timeout          = "3s"
  }
}
locals {
  dir = { for name, facts in data.conn3x_host.this : name => "/srv/${facts.os_family}" }
}
circuit "site" {
  hosts = var.hosts
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
    timeout          = "3s"
  }
  step "make" {
    command {
      command = "mkdir ${local.dir[each.key]}"
      unless  = "test -d ${local.dir[each.key]}"
    }
  }
  step "fill" {
    for_each = ["a", "b"]
    command {
      command = "touch ${local.dir[each.key]}/${item.key}"
      unless  = "test -e ${local.dir[each.key]}/${item.key}"
    }
  }
  step "late" {
    command {
      command = "touch /srv/${conn3x_command.site__make[each.key].revision}"
      unless  = "test -e /srv/${conn3x_command.site__make[each.key].revision}"
    }
  }
}
`)
	r.write("main.tf", `module "site" {
  source = "./site"
  hosts  = { web1 = "{web1}", web2 = "{web2}" }
}
`)
	r.want(0, "apply")
	if got := r.on("web1", "ls /srv/debian"); strings.Join(strings.Fields(got), " ") != "a b" {
		t.Errorf("the directory has %q", got)
	}
	res := r.want(0, "plan", "--", "-detailed-exitcode")
	if strings.Contains(res.stdout+res.stderr, "Warning") {
		t.Errorf("the second plan:\n%s%s", res.stdout, res.stderr)
	}
	r.on("web2", "rm /srv/debian/b")
	res = r.want(2, "plan", "--verbose", "--", "-detailed-exitcode")
	if !strings.Contains(res.stdout, `module.site.conn3x_command.site__fill["web2/b"]`) || !strings.Contains(res.stdout, "1 to change") {
		t.Errorf("the check does not run:\n%s%s", res.stdout, res.stderr)
	}
	r.want(0, "apply")
	r.converged()
}

// when and run_once decide which hosts and items have a step, here in a module and by the facts of the hosts.
func TestSlowWhenAndRunOnce(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2")
	r.write("site/main.circuit.hcl", `variable "hosts" {
  type = any
}
variable "leader" {
  type = string
}
data "conn3x_host" "this" {
  for_each = var.hosts
  ssh {
    host             = each.value.address
    user             = "deploy"
    private_key_file = "{key}"
  }
}
circuit "site" {
  hosts = var.hosts
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
  }
  step "slow" {
    run_once = true
    command {
      command = "sleep 1; mkdir -p /srv/site; touch /srv/site/slow"
    }
  }
  step "nowhere" {
    when = data.conn3x_host.this[each.key].os_family == "redhat"
    command {
      command = "exit 1"
    }
  }
  step "items" {
    for_each = ["a", "b"]
    when     = item.key == "a" || each.key == "web2" && data.conn3x_host.this[each.key].os_family == "debian"
    command {
      command = "${each.key == "web1" ? "test -e /srv/site/slow" : "mkdir -p /srv/site"} && touch /srv/site/${item.key}"
      unless  = "test -e /srv/site/${item.key}"
    }
  }
  step "config" {
    when   = each.value.config
    notify = [handler.reload, handler.restart]
    file {
      path      = "/srv/site/config"
      content   = try(each.value.text, "one")
      on_remove = "delete"
    }
  }
  step "once" {
    run_once = true
    on       = var.leader
    command {
      command = "touch /srv/site/once"
      unless  = "touch /srv/checked; test -e /srv/site/once"
    }
  }
  handler "reload" {
    service {
      name   = "nginx"
      action = "reload"
    }
  }
  handler "restart" {
    when = each.value.config
    service {
      name = "nginx"
    }
  }
}
circuit "nobody" {
  hosts = {}
  step "once" {
    run_once = true
    command {
      command = "exit 1"
    }
  }
}
`)
	call := func(web1, leader string) {
		r.write("main.tf", `resource "terraform_data" "later" {}
module "site" {
  source = "./site"
  hosts  = { web1 = { address = "{web1}", `+web1+` }, web2 = { address = "{web2}", config = false } }
  leader = "`+leader+`"
}
`)
	}
	want := func(what string, files map[string]string) {
		t.Helper()
		for host, want := range files {
			if got := strings.Join(strings.Fields(r.on(host, "ls /srv/site")), " "); got != want {
				t.Errorf("%s: %s has the files %q, want %q", what, host, got, want)
			}
		}
	}
	for _, c := range []struct{ web1, leader, names string }{
		{`config = terraform_data.later.id != ""`, "web2", `when of step "config"`},
		{`config = "perhaps"`, "web2", `"web1"`},
		{`config = true`, "web9", `on of step "once"`},
	} {
		call(c.web1, c.leader)
		res := r.want(1, "plan")
		if !strings.Contains(res.stderr, c.names) || strings.Contains(res.stderr, "conn3x_site__") {
			t.Errorf("%s, leader %s: the error must name %s, and no generated name:\n%s", c.web1, c.leader, c.names, res.stderr)
		}
	}

	call("config = true", "web2")
	r.want(0, "apply")
	want("first apply", map[string]string{"web1": "a config slow", "web2": "a b once"})
	r.wantRan("a new handler runs on each of its hosts", map[string]string{"web1": "1/2", "web2": "1/1"})
	if res := r.want(0, "plan", "--", "-detailed-exitcode"); strings.Contains(res.stdout+res.stderr, "Warning") {
		t.Errorf("the second plan:\n%s%s", res.stdout, res.stderr)
	}

	r.on("web2", "rm /srv/site/b /srv/site/once")
	call(`config = true, text = "two"`, "web2")
	r.want(0, "apply")
	want("the checks run", map[string]string{"web2": "a b once"})
	r.wantRan("a host without the step is not notified", map[string]string{"web1": "2/3", "web2": "1/1"})

	r.on("web2", "rm /srv/checked")
	call("config = false", "web1")
	r.want(0, "apply")
	if got := r.on("web2", "find /srv -name checked"); got != "" {
		t.Error("the check of a step has run on a host that no longer has the step")
	}
	want("when turns false, and on changes", map[string]string{"web1": "a once slow", "web2": "a b once"})
	r.wantRan("the removal notifies", map[string]string{"web1": "3/3", "web2": "1/1"})
	r.converged()
	r.want(0, "destroy", "--", "-auto-approve")
}

// A probe decides whether a step runs. A step that is skipped changes nothing and runs no handler, also if only the
// apply reads the probe.
func TestSlowProbeAndOnlyIf(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1")
	write := func(first, gated string) {
		r.circuit("web.circuit.hcl", strings.NewReplacer("FIRST", first, "GATED", gated).Replace(`circuit "web" {
  hosts = { web1 = "{web1}" }
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
  }
  step "first" {
    file {
      path    = "/srv/first"
      content = "FIRST"
    }
  }
  probe "flag" {
    command = "test -e /srv/flag-${each.key}"
  }
  step "gated" {
    only_if = data.conn3x_command.web__flag[each.key].exit_code == 0
    notify  = [handler.reload]
    file {
      path    = "/srv/gated"
      content = "GATED"
    }
  }
  step "command" {
    only_if = data.conn3x_command.web__flag[each.key].exit_code == 0
    command {
      command  = "echo GATED >>/srv/ran"
      triggers = { v = "GATED" }
    }
  }
  step "restart" {
    only_if = data.conn3x_command.web__flag[each.key].exit_code == 0
    service_action {
      name     = "nginx"
      triggers = ["GATED"]
    }
  }
  handler "reload" {
    service {
      name   = "nginx"
      action = "reload"
    }
  }
}
`))
	}
	want := func(what, files, ran string) {
		t.Helper()
		r.converged()
		if got := strings.Join(strings.Fields(r.on("web1", "cat /srv/gated /srv/ran 2>/dev/null || :")), " "); got != files {
			t.Errorf("%s: the files have %q, want %q", what, got, files)
		}
		r.wantRan(what, map[string]string{"web1": ran})
	}
	write("1", "1")
	r.want(0, "apply")
	want("without the flag", "", "1/1")

	r.on("web1", "touch /srv/flag-web1")
	write("1", "2")
	r.want(0, "apply")
	want("with the flag", "22", "2/2")

	r.on("web1", "rm /srv/flag-web1")
	write("1", "3")
	r.want(0, "apply")
	want("skipped in the plan", "22", "2/2")
	write("2", "4")
	r.want(0, "apply")
	want("skipped in the apply", "22", "2/2")

	r.on("web1", "touch /srv/flag-web1")
	r.want(0, "apply")
	want("after it was skipped", "42 4", "3/3")
	write("3", "5")
	r.want(0, "apply")
	want("decided in the apply", "52 4 5", "4/4")
}
