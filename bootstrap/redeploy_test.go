package bootstrap

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// looking makes the hosts report the systems that were deployed last, except for those that
// drifted. again is --redeploy.
func (r *rig) looking(again []string, drifted ...string) {
	r.configure = func(c *Config) {
		if c.Verb.Name == "apply" {
			c.Redeploy = again
		}
		c.Driver.(*modelHosts).observe = func(req runner.Request) tfhosts.Observed {
			o := r.observe(req)
			if o.Running != "" && slices.Contains(drifted, req.Name) {
				o.Running = "/nix/store/other"
			}
			return o
		}
	}
}

func wantDeployed(t *testing.T, o outcome, names ...string) {
	t.Helper()
	if d := cmp.Diff(names, sorted(o.deployed), cmpopts.EquateEmpty()); d != "" {
		t.Errorf("deployed (-want +got):\n%s\n%s", d, o.stderr)
	}
}

// The status of a fleet that "all" deploys compares each host with its group's state.
func TestStatusOfGroups(t *testing.T) {
	t.Parallel()
	r := newGroupRig(t)
	r.looking(nil, "prod.app4")
	r.wantAll(0, "apply")
	for _, r.work = range []string{"", "other-machine"} {
		seen, err := Status(t.Context(), r.config(tfhosts.Verb{Name: "status"}, nil, nil, nil), tfhosts.SortedNames(r.setup.Nodes))
		if err != nil {
			t.Fatal(err)
		}
		states := map[string]string{}
		for _, o := range seen.Nodes {
			states[o.Node] = string(o.Condition)
		}
		want := map[string]string{
			"prod.app0": "ok", "prod.app1": "ok", "prod.app2": "ok", "prod.app3": "ok", "prod.app4": "drifted", "prod.app5": "ok",
		}
		if d := cmp.Diff(want, states); d != "" {
			t.Errorf("on %q (-want +got):\n%s", r.work, d)
		}
		if code := seen.Code(); code != tfhosts.ExitChanges {
			t.Errorf("exit %d, want %d", code, tfhosts.ExitChanges)
		}
	}
}

// TestSlowStatusWithABrokenLedger: status still checks the hosts.
func TestSlowStatusWithABrokenLedger(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.looking(nil)
	r.want(0, "apply")
	cfg := r.config(tfhosts.Verb{Name: "status"}, nil, nil, nil)
	if err := os.WriteFile(filepath.Join(r.workDir(), "ledger.json"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	seen, err := Status(t.Context(), cfg, tfhosts.SortedNames(r.setup.Nodes))
	if err == nil || len(seen.Nodes) != 1 || string(seen.Nodes[0].Condition) != "unknown" {
		t.Errorf("status = %+v, %v", seen, err)
	}
}

// TestSlowAllDrift: the hosts of each group are compared with the state of the group.
func TestSlowAllDrift(t *testing.T) {
	t.Parallel()
	r := newGroupRig(t)
	r.looking(nil, "prod.app4")
	if out := r.wantAll(0, "drift"); strings.Contains(out.stdout, "drifted") || !strings.Contains(out.stdout, "[g1] prod.app4   pending") {
		t.Errorf("drift before the first apply:\n%s", out.stdout)
	}
	r.wantAll(0, "apply")
	out := r.wantAll(tfhosts.ExitChanges, "drift")
	for _, line := range []string{"[g0] prod.app0   ok ", "[g0] prod.app3   ok ", "[g1] prod.app4   drifted ", "[g1] prod.app1   ok ", "[g2] prod.app5   ok "} {
		if !strings.Contains(out.stdout, line) {
			t.Errorf("no line %q in:\n%s", line, out.stdout)
		}
	}
	if len(out.deployed) > 0 {
		t.Errorf("drift deployed %q", out.deployed)
	}
	r.wantGroup(0, "g2", "drift")
	r.wantGroup(tfhosts.ExitChanges, "g1", "drift")
	seen := map[string]string{}
	for line := range strings.Lines(r.wantAll(tfhosts.ExitChanges, "drift", "-json").stdout) {
		var doc struct {
			Group string
			Nodes []tfhosts.NodeStatus
		}
		if err := json.Unmarshal([]byte(line), &doc); err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		for _, o := range doc.Nodes {
			seen[o.Node] = doc.Group + " " + strings.Join(o.Drift, " ")
		}
	}
	want := map[string]string{"prod.app0": "g0 ", "prod.app1": "g1 ", "prod.app2": "g2 ", "prod.app3": "g0 ", "prod.app4": "g1 running", "prod.app5": "g2 "}
	if d := cmp.Diff(want, seen); d != "" {
		t.Errorf("drift -json (-want +got):\n%s", d)
	}
}

func TestSlowRedeployInGroups(t *testing.T) {
	t.Parallel()
	r := newGroupRig(t)
	r.wantAll(0, "apply")
	r.looking([]string{"prod.app1"})
	wantDeployed(t, r.wantAll(0, "apply"), "prod.app1")
	r.looking([]string{"drifted", "prod.app5"}, "prod.app0", "prod.app4")
	out := r.wantAll(0, "apply")
	wantDeployed(t, out, "prod.app0", "prod.app4", "prod.app5")
	if !strings.Contains(out.stderr, "prod.app4") {
		t.Errorf("stderr does not name what drifted:\n%s", out.stderr)
	}
	r.looking([]string{"prod.none"})
	r.wantAll(tfhosts.ExitUsage, "apply")
}

// TestSlowRedeployWhileBootstrapping: a bootstrap deploys each node only once. A later BOOTSTRAP=1 with
// --redeploy deploys the named nodes again.
func TestSlowRedeployWhileBootstrapping(t *testing.T) {
	t.Parallel()
	s := newSelfRig(t, 2)
	s.looking([]string{"drifted", "prod.app0", "prod.state"}, "prod.app1")
	out := s.bootstrap(0)
	wantDeployed(t, out, "prod.app0", "prod.app1", "prod.state")
	s.looking([]string{"drifted"}, "prod.app1")
	out = s.bootstrap(0)
	wantDeployed(t, out, "prod.app1")
	s.looking([]string{"prod.state"})
	out = s.bootstrap(0)
	wantDeployed(t, out, "prod.state")
	if slices.Contains(phases(out), "cycle 1/2") {
		t.Errorf("phases %q", phases(out))
	}
}

// TestSlowDriftOnADetachedState: after a destroy, the state is in the working directory, and no host can drift.
func TestSlowDriftOnADetachedState(t *testing.T) {
	t.Parallel()
	s := newSelfRig(t, 1)
	s.bootstrap(0)
	s.looking(nil, "prod.app0")
	if out := s.want(tfhosts.ExitChanges, "drift"); !strings.Contains(out.stdout, "prod.app0    drifted") {
		t.Errorf("drift on the backend's state:\n%s", out.stdout)
	}
	s.want(0, "destroy")
	if !s.has("terraform.tfstate") {
		t.Fatal("the state is not detached")
	}
	s.host.Stop()
	out := s.want(0, "drift")
	if strings.Contains(out.stdout, "drifted") || strings.Count(out.stdout, "pending") != 2 {
		t.Errorf("drift on the detached state:\n%s", out.stdout)
	}
	if !s.has("terraform.tfstate") {
		t.Error("drift took the detached state away")
	}
}

func TestSlowDriftWithoutNodes(t *testing.T) {
	t.Parallel()
	r := newRig(t, 0)
	r.circuits(t, `resource "terraform_data" "site" { input = 1 }`)
	r.want(0, "apply")
	if out := r.want(0, "drift"); strings.Contains(out.stdout, "NODE") || !strings.Contains(out.stdout, "No changes") {
		t.Errorf("want the text of OpenTofu without a table:\n%s", out.stdout)
	}
}
