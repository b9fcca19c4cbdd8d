package bootstrap

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// cloudRig is a rig whose nodes prod.state and prod.app0 run on machines of the graph.
type cloudRig struct {
	*rig
	t *testing.T
}

// newCloudRig returns a rig in which the resources write what happens to them to a log. A machine fails if there is a file
// with its name. "slow" depends on the nodes, so OpenTofu alone would destroy the machines before it.
func newCloudRig(t *testing.T) cloudRig {
	t.Helper()
	r := cloudRig{newSelfRig(t, 1), t}
	r.setup.MachinesFile = filepath.Join(r.dir, "machines.json")
	r.inProject("main.tf", fmt.Sprintf(`
		variable "region" {}
		resource "terraform_data" "vm" {
			for_each = toset(["prod.state", "prod.app0"])
			provisioner "local-exec" { command = "test ! -e %[1]s/${each.key} && echo create ${each.key} >>%[1]s/log" }
			provisioner "local-exec" {
				when    = destroy
				command = "echo destroy ${each.key} $(test -e %[2]s/terraform.tfstate && echo local) >>%[1]s/log"
			}
		}
		resource "terraform_data" "user" {
			depends_on = [terraform_data.nixos]
			provisioner "local-exec" {
				when    = destroy
				command = "echo destroy user >>%[1]s/log"
			}
		}
		resource "terraform_data" "slow" {
			depends_on = [terraform_data.user]
			provisioner "local-exec" {
				when    = destroy
				command = "true"
			}
		}
		output "machines" { value = { for name, vm in terraform_data.vm : name => { id = vm.id, host = "${name}.${var.region}.test" } } }
	`, r.dir, r.workDir()))
	r.environ = []string{"TF_VAR_region=north"}
	r.load()
	return r
}

// load does what package setup does with the file of the machines.
func (r cloudRig) load() {
	r.t.Helper()
	r.setup.Machines = map[string]tfhosts.Machine{}
	text, err := os.ReadFile(r.setup.MachinesFile)
	if err == nil {
		err = json.Unmarshal(text, &r.setup.Machines)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		r.t.Fatal(err)
	}
	for name := range r.setup.Nodes {
		m, exists := r.setup.Machines[name]
		r.changeNode(name, func(n *tfhosts.SetupNode) {
			n.AwaitsMachine, n.Host, n.HostKey, n.SSHOpts = !exists, m.Host, m.HostKey, tfhosts.EncodeOptions([]string{"HostKeyAlias=" + m.ID})
		})
	}
}

// do runs a verb with all its rounds; "bootstrap" is BOOTSTRAP=1 apply. It returns the new lines of the log, too.
func (r cloudRig) do(code int, verb string, args ...string) (outcome, []string) {
	r.t.Helper()
	if r.boot = verb == "bootstrap"; r.boot {
		verb = "apply"
	}
	v, _ := tfhosts.LookupVerb(verb)
	out := r.runBy(v, args, func(ctx context.Context, cfg Config) error {
		defer r.load()
		cfg.Reload = func(context.Context, bool) (Loaded, error) {
			r.load()
			return Loaded{Setup: r.setup, Driver: cfg.Driver, Steps: cfg.Steps}, nil
		}
		return Run(ctx, cfg)
	})
	if out.code != code {
		r.t.Fatalf("%s %q: code %d (%v), want %d\n%s\n%s", verb, args, out.code, out.err, code, tail(out.stdout), tail(out.stderr))
	}
	path := filepath.Join(r.dir, "log")
	text, _ := os.ReadFile(path) // there is none if nothing has happened
	if err := os.RemoveAll(path); err != nil {
		r.t.Fatal(err)
	}
	return out, strings.FieldsFunc(string(text), func(c rune) bool { return c == '\n' })
}

// logs is do, and requires these lines in any order.
func (r cloudRig) logs(want []string, code int, verb string, args ...string) outcome {
	r.t.Helper()
	out, log := r.do(code, verb, args...)
	if !slices.Equal(slices.Sorted(slices.Values(log)), want) {
		r.t.Fatalf("%s %q: the log is %q, want %q (%v)\n%s", verb, args, log, want, out.err, tail(out.stderr))
	}
	return out
}

func (r cloudRig) wantMachines(want ...string) {
	r.t.Helper()
	if got := tfhosts.SortedNames(r.setup.Machines); !slices.Equal(got, want) {
		r.t.Fatalf("the file has %q, want %q", got, want)
	}
}

// destroysInOrder requires that a verb removes the fleet in the reverse order, with the state on this machine.
func (r cloudRig) destroysInOrder(verb string, args ...string) {
	r.t.Helper()
	removed := 0
	r.onEvent = func(e tfhosts.Event) {
		if e.Op == "plan" && e.Node != "" && strings.Contains(e.Message, "machine") {
			removed++
		}
	}
	_, log := r.do(0, verb, args...)
	if r.onEvent = nil; removed != 2 {
		r.t.Errorf("the plan names %d machines, want 2", removed)
	}
	if len(log) > 0 {
		slices.Sort(log[1:])
	}
	if diff := cmp.Diff([]string{"destroy user", "destroy prod.app0 local", "destroy prod.state local"}, log); diff != "" {
		r.t.Errorf("the log (-want +got):\n%s", diff)
	}
	r.wantMachines()
	r.host.Stop()
}

const serverVM = `terraform_data.vm["prod.state"]`

func bothCreated() []string { return []string{"create prod.app0", "create prod.state"} }

func TestSlowBootstrapCreatesTheMachineOfTheServer(t *testing.T) {
	t.Parallel()
	r := newCloudRig(t)
	r.logs(nil, tfhosts.ExitChanges, "plan", "-detailed-exitcode")
	r.logs(nil, tfhosts.ExitUnreachable, "apply")
	if out := r.logs(bothCreated(), 0, "bootstrap"); !slices.Equal(out.deployed, []string{"prod.state", "prod.app0"}) {
		t.Errorf("deployed %q, want the server first and each node once", out.deployed)
	}
	r.whole(t)
	r.logs(nil, tfhosts.ExitUsage, "apply", "-auto-approve", "-replace="+serverVM)

	questions := 0
	r.ask = func(string) (bool, error) { questions++; return true, nil }
	if r.destroysInOrder("destroy"); questions != 1 {
		t.Errorf("destroy asked %d times", questions)
	}
}

func TestSlowBootstrapWhoseServerHasNoMachine(t *testing.T) {
	t.Parallel()
	r := newCloudRig(t)
	broken := filepath.Join(r.dir, "prod.state")
	if err := os.WriteFile(broken, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	fail := func() {
		t.Helper()
		if out := r.logs([]string{"create prod.app0"}, tfhosts.ExitNodesFailed, "bootstrap"); len(out.deployed) > 0 || !strings.Contains(hintOf(out.err), "BOOTSTRAP=1") {
			t.Errorf("deployed %q, with the hint %q", out.deployed, hintOf(out.err))
		}
	}
	fail()
	r.logs(nil, tfhosts.ExitUnreachable, "apply")
	r.logs(nil, 0, "plan")
	r.work = "colleague"
	r.logs(nil, tfhosts.ExitLostState, "bootstrap", "-auto-approve")
	r.work = ""
	r.wantMachines("prod.app0")
	identity := r.setup.Nodes["prod.app0"].ConfigIdentity
	r.changeNode("prod.app0", func(n *tfhosts.SetupNode) { n.ConfigIdentity = "error: needs the address of prod.state" })
	r.logs([]string{"destroy prod.app0 local"}, 0, "destroy", "-auto-approve")
	r.changeNode("prod.app0", func(n *tfhosts.SetupNode) { n.ConfigIdentity = identity })
	r.wantMachines()

	fail()
	if err := os.Remove(broken); err != nil {
		t.Fatal(err)
	}
	r.logs([]string{"create prod.state"}, 0, "bootstrap", "-auto-approve")
	r.whole(t)
}

// The server answers, but the state has not arrived there.
func TestSlowNoSecondFleetBesideAnUnfinishedBootstrap(t *testing.T) {
	t.Parallel()
	r := newCloudRig(t)
	r.fault = func(op string) error {
		if op == "migrate.sent" {
			return errors.New("the test fails this operation")
		}
		return nil
	}
	r.logs(bothCreated(), tfhosts.ExitFailed, "bootstrap")
	r.fault, r.work = nil, "colleague"
	for _, verb := range []string{"bootstrap", "apply", "destroy"} {
		r.logs(nil, tfhosts.ExitLostState, verb, "-auto-approve")
	}
	r.host.Stop()
	r.logs(nil, tfhosts.ExitLostState, "bootstrap", "-auto-approve")
	r.configure = func(c *Config) {
		c.Driver.(*modelHosts).forward = func(string) (state.Forward, error) { return dials("", errors.New("no answer"))() }
	}
	r.logs(nil, tfhosts.ExitUnreachable, "bootstrap", "-auto-approve")

	r.host.Start()
	r.configure, r.work = nil, ""
	r.logs(nil, 0, "plan", "-replace="+serverVM) // it does not have the state yet
	r.logs(nil, tfhosts.ExitLostState, "apply")
	r.logs([]string{"destroy prod.app0 local", "destroy prod.state local"}, 0, "destroy", "-auto-approve")
	r.wantMachines()
}

func TestSlowEveryDestroyOfTheServerMovesTheState(t *testing.T) {
	t.Parallel()
	r := newCloudRig(t)
	r.logs(bothCreated(), 0, "bootstrap")
	lineage, before := r.onBackend().Get("lineage").Str, maps.Clone(r.setup.Machines)

	// The server still answers, as it can for a while in a cloud.
	r.logs([]string{"destroy prod.state local"}, 0, "destroy", "-auto-approve", "-target="+serverVM)
	r.wantMachines("prod.app0")
	local, err := os.ReadFile(filepath.Join(r.workDir(), "terraform.tfstate"))
	if stored, nerr := state.Nodes(local); err != nil || !stored["prod.state"].Tainted || stored["prod.app0"].Tainted {
		t.Fatalf("the local state has the nodes %+v (%v, %v), want only the server tainted", stored, err, nerr)
	}
	r.host.Stop()
	if out := r.logs([]string{"create prod.state"}, 0, "bootstrap"); !slices.Equal(out.deployed, []string{"prod.state"}) || before["prod.app0"].ID != r.setup.Machines["prod.app0"].ID {
		t.Errorf("deployed %q, with the machines %v", out.deployed, r.setup.Machines)
	}

	environ := r.environ
	r.environ = nil // the plan has the variable
	r.logs(nil, 0, "plan", "-destroy", "-var=region=north", "-out=saved")
	r.destroysInOrder("apply", "saved")

	r.environ = environ
	r.logs(bothCreated(), 0, "bootstrap")
	if got := r.onBackend().Get("lineage").Str; got != lineage {
		t.Errorf("lineage = %q, want %q", got, lineage)
	}
}

func TestSlowNoApplyTakesTheServerAway(t *testing.T) {
	t.Parallel()
	r := newCloudRig(t)
	if out := r.logs(bothCreated(), 0, "bootstrap", "-replace=prod.state"); len(out.deployed) != 2 {
		t.Errorf("deployed %q, want each node once", out.deployed)
	}
	r.configure = func(c *Config) { c.Allow = allowMachines() }

	// A plan from a checkout without the setting "machines" says nothing about them.
	r.runBy(tfhosts.Verb{}, nil, func(ctx context.Context, cfg Config) error {
		other := *r.setup
		other.MachinesFile, other.Machines = "", nil
		cfg.Setup, cfg.Args = &other, []string{"-replace=" + serverVM, "-out=saved"}
		cfg.Verb, _ = tfhosts.LookupVerb("plan")
		if err := Run(ctx, cfg); err != nil {
			t.Fatal(err)
		}
		return nil
	})
	r.logs(nil, tfhosts.ExitUsage, "apply", "saved")

	r.inProject("a_override.tf", `output "machines" { value = { "prod.app0" = { id = terraform_data.vm["prod.app0"].id, host = "prod.app0.north.test" } } }`)
	r.logs(nil, tfhosts.ExitUsage, "apply", "-auto-approve")
	r.wantMachines("prod.app0", "prod.state")
}

// OpenTofu refuses -target while a moved block waits.
func TestSlowDestroyContinuesBetweenItsRounds(t *testing.T) {
	t.Parallel()
	r := newCloudRig(t)
	r.inProject("more.tf", `resource "terraform_data" "old" {}`)
	r.logs(bothCreated(), 0, "bootstrap")
	r.inProject("more.tf", `
		resource "terraform_data" "new" {}
		moved {
			from = terraform_data.old
			to   = terraform_data.new
		}`)
	rounds := 0
	r.fault = func(op string) error {
		if op == "destroy.round" {
			if rounds++; rounds == 2 {
				return errors.New("the test fails this operation")
			}
		}
		return nil
	}
	r.logs([]string{"destroy user"}, tfhosts.ExitFailed, "destroy", "-auto-approve")
	r.wantMachines("prod.app0", "prod.state")
	r.logs([]string{"destroy prod.app0 local", "destroy prod.state local"}, 0, "destroy", "-auto-approve")
	r.wantMachines()
}
