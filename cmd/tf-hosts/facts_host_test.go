package main

import (
	"strings"
	"testing"
)

// A circuit in a module chooses its paths and checks by the facts of each host. The checks run in every plan.
func TestChecksThatDependOnFacts(t *testing.T) {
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

// A probe decides whether a step runs. A step that is skipped changes nothing and runs no handler, also if only the
// apply reads the probe.
func TestProbeAndOnlyIf(t *testing.T) {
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
