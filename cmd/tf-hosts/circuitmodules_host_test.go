package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// write writes a file below the directory of the circuits. {web1} becomes the address of a host,
// and {key} the path of the key.
func (r *circuitRig) write(name, text string) {
	r.t.Helper()
	if err := os.MkdirAll(filepath.Join(r.dir, "circuits", filepath.Dir(name)), 0o700); err != nil {
		r.t.Fatal(err)
	}
	r.circuit(name, text)
}

// circuitFiles returns the names of all files below the directory of the circuits.
func (r *circuitRig) circuitFiles() (names []string) {
	r.t.Helper()
	err := filepath.WalkDir(filepath.Join(r.dir, "circuits"), func(path string, _ os.DirEntry, err error) error {
		names = append(names, path)
		return err
	})
	if err != nil {
		r.t.Fatal(err)
	}
	return names
}

// TestSlowCircuitInAModule uses a ready-made circuit: a module with variables and outputs, called in a .tf file.
func TestSlowCircuitInAModule(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1")
	r.write("motd/variables.tf", `variable "hosts" {
  type = any
}
variable "text" {
  type = string
}
variable "key" {
  type    = string
  default = null
}
`)
	r.write("motd/main.circuit.hcl", `circuit "motd" {
  hosts = var.hosts
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = var.key
  }
  step "text" {
    file {
      path      = "/etc/motd"
      content   = "${var.text} ${file("${path.module}/files/end")}"
      on_remove = "delete"
    }
  }
}
`)
	r.write("motd/outputs.tf", `output "revisions" {
  value = { for k, v in conn3x_file.motd__text : k => v.revision }
}
`)
	r.write("motd/files/end", "end\n")
	key, err := os.ReadFile(r.fleet.KeyFile())
	if err != nil {
		t.Fatal(err)
	}
	r.write("key", string(key))
	const call = `module "motd" {
  source = "./motd"
  hosts  = { web1 = "{web1}" }
  key    = "./key"
  text   = "one"
}
output "revisions" {
  value = module.motd.revisions
}
`
	r.write("main.tf", call)
	planned := r.want(2, "plan", "--", "-detailed-exitcode")
	wantInOrder(t, planned.stdout, "circuit motd of module.motd", "  web1", "+ text: file /etc/motd")
	r.want(0, "apply")
	if got := r.on("web1", "cat /etc/motd"); got != "one end\n" {
		t.Errorf("the file has %q", got)
	}
	if got := strings.Fields(r.want(0, "state-list").stdout); !slices.Equal(got, []string{`module.motd.conn3x_file.motd__text["web1"]`}) {
		t.Errorf("addresses in the state: %q", got)
	}
	r.converged()

	r.on("web1", "echo edited >/etc/motd")
	planned = r.want(2, "plan", "--", "-detailed-exitcode")
	wantInOrder(t, planned.stdout, "~ text: file /etc/motd (changed on the host since the last apply)", "-edited", "+one end")
	r.write("main.tf", strings.Replace(call, `"one"`, `"two"`, 1))
	saved := filepath.Join(r.dir, "saved")
	r.want(0, "plan", "--", "-out="+saved)
	r.write("motd/files/end", "changed\n")
	if res := r.want(1, "apply", "--", saved); !strings.Contains(res.stderr, "circuits/motd/files/end") {
		t.Errorf("the changed file is not named:\n%s", res.stderr)
	}
	r.write("motd/files/end", "end\n")
	r.want(0, "apply", "--", saved)
	if got := r.on("web1", "cat /etc/motd"); got != "two end\n" {
		t.Errorf("the file has %q", got)
	}
	r.converged()

	r.write("main.tf", "")
	r.addSSHFile(r.dir, "id_ed25519", readFile(t, r.fleet.KeyFile()))
	planned = r.want(2, "plan", "--", "-detailed-exitcode")
	wantInOrder(t, planned.stdout, "no longer in a circuit", `module.motd.conn3x_file.motd__text["web1"], which is removed from the host`)
	r.want(0, "apply")
	if got := r.on("web1", "ls /etc/motd 2>/dev/null || true"); got != "" {
		t.Errorf("the file still exists: %q", got)
	}
	r.converged()

	// The same module in a repository, with its circuit in a .tf file.
	dir := filepath.Join(r.dir, "circuits", "motd")
	if err := os.Rename(filepath.Join(dir, "main.circuit.hcl"), filepath.Join(dir, "main.tf")); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"init", "-q", "-b", "main"}, {"add", "."}, {"-c", "user.name=a", "-c", "user.email=a@example.com", "commit", "-qm", "one"}} {
		if out, err := exec.Command("git", append([]string{"-C", dir}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	r.write("main.tf", strings.Replace(call, `"./motd"`, `"git::file://`+dir+`"`, 1))
	r.want(0, "apply")
	if got := r.on("web1", "cat /etc/motd"); got != "one end\n" {
		t.Errorf("the file has %q", got)
	}
	r.converged()

	// The same call in JSON.
	r.write("main.tf.json", `{
  "module": {"motd": {"source": "./motd", "hosts": {"web1": "{web1}"}, "key": "./key", "text": "one"}},
  "output": {"revisions": {"value": "${module.motd.revisions}"}}
}`)
	if err := os.Remove(filepath.Join(r.dir, "circuits", "main.tf")); err != nil {
		t.Fatal(err)
	}
	r.converged()
	r.on("web1", "echo edited >/etc/motd")
	planned = r.want(2, "plan", "--", "-detailed-exitcode")
	wantInOrder(t, planned.stdout, "~ text: file /etc/motd (changed on the host since the last apply)")
}

// TestSlowCircuitsInNestedModules has modules that are difficult for the logins of the provider: a
// module with instances, a module that waits for steps, and modules that pass their hosts on.
// Nothing is written beside the modules.
func TestSlowCircuitsInNestedModules(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1", "web2")
	const variables = "variable \"hosts\" {\n  type = any\n}\nvariable \"name\" {\n  type = string\n}\nvariable \"content\" {\n  type    = string\n  default = \"one\"\n}\n"
	const ssh = "  ssh {\n    user             = \"deploy\"\n    become           = true\n    private_key_file = \"{key}\"\n  }\n"
	r.write("file/main.tf", variables+`circuit "file" {
  hosts = local.hosts
`+ssh+`
  step "one" {
    for_each = toset(["a", "b"])
    notify   = [handler.reload]
    file {
      path      = "/srv/${var.name}-${item.key}"
      content   = var.content
      on_remove = "delete"
    }
  }
  step "check" {
    command {
      command = "touch /srv/${var.name}-checked"
      unless  = "test -e /srv/${var.name}-checked"
    }
  }
  handler "reload" {
    service {
      name   = "nginx"
      action = "reload"
    }
  }
}
locals {
  hosts = { for k, v in var.hosts : k => v }
}
output "all" {
  value = conn3x_file.file__one
}
`)
	r.write("group/main.tf", variables+`module "file" {
  source  = "../file"
  hosts   = var.hosts
  name    = "${var.name}-inner"
  content = var.content
}
`)
	// The provider is configured before anybody knows these hosts.
	r.write("server/main.tf", `resource "terraform_data" "server" {
  input = "{web1}"
}
circuit "server" {
  hosts = { new = terraform_data.server.output }
`+ssh+`
  step "check" {
    command {
      command = "touch /srv/server-checked"
      unless  = "test -e /srv/server-checked"
    }
  }
}
output "hosts" {
  value = { new = terraform_data.server.output }
}
`)
	const root = `module "server" {
  source = "./server"
}
module "late" {
  source = "./file"
  hosts  = module.server.hosts
  name   = "late"
}
circuit "first" {
  hosts = { web1 = "{web1}" }
` + ssh + `
  step "one" {
    file {
      path    = "/srv/first"
      content = "one"
    }
  }
}
module "each" {
  source     = "./file"
  for_each   = { x = { web1 = "{web1}" }, "y.z" = { web2 = "{web2}" } }
  hosts      = each.value
  name       = each.key
  content    = conn3x_file.first__one["web1"].sha256
  depends_on = [conn3x_file.first__one]
}
module "group" {
  source     = "./group"
  hosts      = { web2 = "{web2}" }
  name       = "group"
  depends_on = [module.each]
}
`
	r.write("main.tf", root)
	written := r.circuitFiles()
	applied := r.want(0, "apply")
	wantInOrder(t, applied.stderr, "circuit first", `circuit file of module.each["x"]`, "+ one/a: file /srv/x-a", `circuit file of module.each["y.z"]`, "circuit file of module.group.module.file")
	r.converged()
	if got := r.on("web2", "cd /srv; echo *"); got != "group-inner-a group-inner-b group-inner-checked y.z-a y.z-b y.z-checked\n" {
		t.Errorf("web2 has %q", got)
	}

	// Drift is found everywhere, so the provider has the logins and checks of all modules.
	r.on("web1", "cd /srv; rm server-checked late-checked")
	r.on("web2", "cd /srv; rm y.z-checked group-inner-checked; echo edited >y.z-a; echo edited >group-inner-a")
	planned := r.want(2, "plan", "--", "-detailed-exitcode")
	wantInOrder(t, planned.stdout, `of module.each["y.z"]`, "~ one/a: file", "~ check: command", "of module.group.module.file", "~ one/a: file", "~ check: command")
	for _, circuit := range []string{"circuit server of module.server", "circuit file of module.late"} {
		wantInOrder(t, planned.stdout, circuit, "~ check: command")
	}
	if strings.Contains(planned.stdout, "Warning") {
		t.Errorf("the plan has warnings:\n%s", planned.stdout)
	}
	wantInOrder(t, r.want(2, "status").stdout, `web2: module.each["y.z"].conn3x_command.file__check["web2"]: `, "web2: /srv/group-inner-a: content has changed")
	wantInOrder(t, r.want(2, "status", "--json").stdout, `module.each[\"y.z\"].conn3x_command.file__check[\"web2\"]`, `module.group.module.file.conn3x_file.file__one[\"web2/a\"]`)
	r.want(0, "apply")
	r.converged()

	// An instance of a module is removed, and with it what it manages.
	r.write("main.tf", strings.Replace(root, `x = { web1 = "{web1}" }, `, "", 1))
	r.want(0, "apply")
	if got := r.on("web1", "cd /srv; echo *"); got != "first late-a late-b late-checked server-checked x-checked\n" {
		t.Errorf("web1 has %q", got)
	}
	r.converged()
	if got := r.circuitFiles(); !slices.Equal(got, written) {
		t.Errorf("the circuits have the files %q, had %q", got, written)
	}
	r.want(0, "destroy", "--", "-auto-approve")
	if got := r.on("web2", "cd /srv; echo *"); got != "group-inner-checked y.z-checked\n" {
		t.Errorf("web2 has %q", got)
	}
}

// TestSlowSavedPlanOnLateHosts removes steps from a host whose address OpenTofu reads only in a plan.
func TestSlowSavedPlanOnLateHosts(t *testing.T) {
	t.Parallel()
	r := newCircuitRig(t, "web1")
	r.write("vms/main.tf", "resource \"terraform_data\" \"vm\" {\n  input = \"{web1}\"\n}\noutput \"addresses\" {\n  value = { web1 = terraform_data.vm.output }\n}\n")
	const kept = `  step "kept" {
    file {
      path    = "/srv/kept"
      content = "kept"
    }
  }
`
	const circuit = `module "vms" {
  source = "./vms"
}
circuit "web" {
  hosts = module.vms.addresses
  ssh {
    user             = "deploy"
    become           = true
    private_key_file = "{key}"
  }
` + kept + `  step "removed" {
    file {
      path      = "/srv/removed"
      content   = "removed"
      on_remove = "delete"
    }
  }
}
`
	r.write("main.circuit.hcl", circuit)
	r.want(0, "apply")
	saved := filepath.Join(r.dir, "saved")
	r.write("main.circuit.hcl", circuit[:strings.Index(circuit, "  step \"removed\"")]+"}\n")
	r.want(0, "plan", "--", "-out="+saved)
	r.want(0, "apply", "--", saved)
	if got := r.on("web1", "cd /srv; echo *"); got != "kept\n" {
		t.Errorf("web1 has %q", got)
	}
	r.converged()
	r.want(0, "status")
}
