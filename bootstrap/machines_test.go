package bootstrap

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/machinefile"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// newMachineRig returns a rig with the node prod.app0, and a machine for each of var.names. A change of var.size updates the machines in
// place, and "huge" fails. So does the creation of the machine "big".
func newMachineRig(t *testing.T) cloudRig {
	t.Helper()
	r := cloudRig{newRig(t, 1), t}
	r.setup.MachinesFile = filepath.Join(r.dir, "machines.json")
	r.inProject("main.tf", `
		variable "size" { default = "small" }
		variable "names" { default = "prod.app0" }
		resource "terraform_data" "size" {
			triggers_replace = var.size
			provisioner "local-exec" { command = "test ${var.size} != huge && echo ${var.size} >../size.nix" }
		}
		resource "terraform_data" "vm" {
			for_each = toset(split(",", var.names))
			input    = terraform_data.size.id
			provisioner "local-exec" { command = "test ${each.key} != big" }
		}
		output "machines" { value = { for name, vm in terraform_data.vm : name => { id = vm.id, host = "${name}.test" } } }
	`)
	r.load()
	return r
}

func TestSlowResizeEndsBeforeTheDeploy(t *testing.T) {
	t.Parallel()
	r := newMachineRig(t)
	r.do(0, "apply") // the graph writes a file of Nix
	var silence *tfhosts.Verdict
	var metWith string
	r.configure = func(c *Config) {
		c.Driver.(*modelHosts).awaitLogin = func(string) *tfhosts.Verdict {
			size, _ := os.ReadFile(filepath.Join(r.dir, "size.nix")) // it is compared below
			metWith = strings.TrimSpace(string(size))
			return silence
		}
	}
	resize := func(code int, size string, args ...string) outcome {
		t.Helper()
		r.change()
		out, _ := r.do(code, "apply", append(args, "-auto-approve", "-var=size="+size)...)
		return out
	}
	wantDeployed(t, resize(0, "medium"), app0)
	if metWith != "medium" {
		t.Errorf("the run waited for the machine at the size %q", metWith)
	}
	silence = new(machinefile.NotReady(app0, "no login", ""))
	wantDeployed(t, resize(tfhosts.ExitNodesFailed, "large", "-exclude=terraform_data.other"))
	silence = nil
	wantDeployed(t, resize(tfhosts.ExitNodesFailed, "huge"))
}

func TestSlowStateKnowsMachinesOfAFailedApply(t *testing.T) {
	t.Parallel()
	r := newMachineRig(t)
	r.do(tfhosts.ExitFailed, "apply", "-var=names=prod.app0,db,big")
	r.setup.MachinesFile = ""
	r.setup.Machines = nil
	if out := r.want(tfhosts.ExitFailed, "apply", "-auto-approve"); !strings.Contains(hintOf(out.err), "destroy-machine:db") {
		t.Errorf("%v, with the hint %q", out.err, hintOf(out.err))
	}
}

func TestSlowPlanChecksSystemsBeforeTheirMachines(t *testing.T) {
	t.Parallel()
	r := newMachineRig(t)
	r.buildPlan = true
	failWith := func(text string) {
		r.changeNode(app0, func(n *tfhosts.SetupNode) { n.ConfigIdentity = "error: " + text })
	}
	failWith("syntax error, unexpected end of file")
	r.do(tfhosts.ExitFailed, "plan")
	failWith("attribute 'ngnix' missing")
	r.do(tfhosts.ExitFailed, "plan")
	failWith("attribute 'host_key' missing")
	if out, _ := r.do(0, "plan"); !out.says("host_key") {
		t.Error("the plan hides why it has not built the system")
	}
	if err := os.WriteFile(r.setup.MachinesFile, []byte(`{"prod.app0": {"id": "1", "host": "prod.app0.test"}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	r.load()
	r.do(tfhosts.ExitFailed, "plan")
}
