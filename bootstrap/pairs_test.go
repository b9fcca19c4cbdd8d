package bootstrap

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// The tests of this file use two features together. Those that need real hosts are in cmd/tf-hosts/pairs_host_test.go.

func TestSlowSelectionOfTheOnlyNode(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.circuits(t, `resource "terraform_data" "database" {}`)
	hasDatabase := func() bool { return r.onBackend().Get(`resources.#(name=="database")`).Exists() }
	onNode := func(c *Config) { c.On = []string{"prod.app0"} }
	r.configure = onNode
	if r.want(0, "apply"); hasDatabase() {
		t.Error("apply --on has created another resource")
	}
	r.configure = nil
	r.want(0, "apply")
	r.configure = onNode
	if r.want(0, "destroy", "-auto-approve"); !hasDatabase() {
		t.Error("destroy --on has destroyed another resource")
	}
}

func TestSlowPlanOfASelectionShowsNoOtherReboot(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.want(0, "apply")
	r.changeNode("prod.app1", func(n *tfhosts.SetupNode) { n.Runner.RebootIfNeeded = new(true) })
	r.configure = func(c *Config) {
		c.On = []string{"prod.app0"}
		c.Driver.(*modelHosts).observe = func(runner.Request) tfhosts.Observed { return tfhosts.Observed{Status: tfhosts.Unreachable} }
	}
	r.want(0, "plan", "-detailed-exitcode")
}

func TestSavedPlanStopsAtTheCanary(t *testing.T) {
	t.Parallel()
	r := newWaveRig(t)
	r.deploy = func(_ context.Context, req runner.Request) tfhosts.Verdict {
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.RolledBack}
	}
	if out := r.want(0, "plan", "-out=saved"); !out.says("wave 1") {
		t.Error("the plan does not show the waves")
	}
	if out := r.want(tfhosts.ExitNodesFailed, "apply", "saved"); len(out.deployed) != 1 {
		t.Errorf("deployed %q, want only the canary", out.deployed)
	}
}

func TestSlowUsageErrorsComeBeforeMachines(t *testing.T) {
	r := newRoundsRig(t, cloudText)
	r.configure = func(c *Config) { c.HealthCheck = "true" }
	r.expect(tfhosts.ExitUsage, "", "apply")
	r.configure = nil
	r.write("infra/main.tf", strings.Replace(cloudText, "id = m.id, host = m.output", `id = m.id, host = "same.test"`, 1))
	r.expect(tfhosts.ExitUsage, "", "apply")
	r.wantCreated(0)
}

// OpenTofu does not store the output of an apply that fails, so only the node shows which resource is its machine.
func TestSlowOldCheckoutKeepsTheMachineOfAFailedApply(t *testing.T) {
	r := newRoundsRig(t, cloudText)
	r.write("infra/fails.b", "")
	r.expect(tfhosts.ExitNodesFailed, "a!", "apply")
	r.write("infra/main.tf", strings.Replace(cloudText, `["a", "b"]`, `[]`, 1))
	r.write("machines.json", "{}")
	old, err := sjson.SetRaw(r.read("tf-hosts.json"), "nodes", "{}")
	if err != nil {
		t.Fatal(err)
	}
	r.write("tf-hosts.json", old)
	r.work = "runner"
	r.allowLost = true // it has none of the nodes
	if o := r.expect(tfhosts.ExitFailed, "", "apply", "-auto-approve"); !errors.Is(o.err, approval.ErrDeclined) {
		t.Fatal(o.err)
	}
}

func TestSlowOneRefusalListsEverything(t *testing.T) {
	r := newRoundsRig(t, cloudText+`resource "terraform_data" "record" { triggers_replace = var.image }`)
	r.expect(0, "a! b!", "apply")
	changes := []string{"-var=image=2", "-var=note=new"}
	_, flag, _ := strings.Cut(hintOf(r.expect(tfhosts.ExitFailed, "", "apply", changes...).err), "--allow ")
	allowed, err := consent.ParseAllowed(flag)
	if err != nil || !slices.Contains(allowed, "destroy-machine:a") || !slices.Contains(allowed, "destroy") {
		t.Fatalf("the hint allows %q: %v", flag, err)
	}
	r.configure = func(c *Config) { c.Allow = allowed }
	r.expect(0, "a!", "apply", changes...)
}

func TestSlowStaleSavedPlanKeepsANewerOutput(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.inProject("main.tf", "variable \"v\" { default = \"first\" }\noutput \"v\" { value = var.v }")
	r.want(0, "apply")
	r.want(0, "plan", "-out=saved", "-var=v=old")
	r.want(0, "apply", "-var=v=new")
	if out := r.want(tfhosts.ExitFailed, "apply", "saved"); !strings.Contains(out.err.Error(), "output.v") {
		t.Errorf("%v; want the output named", out.err)
	}
}
