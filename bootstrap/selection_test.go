package bootstrap

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// on limits the runs of a rig to some nodes.
func (r *rig) on(patterns ...string) { r.configure = func(c *Config) { c.On = patterns } }

func sorted(names []string) []string {
	names = slices.Clone(names)
	slices.Sort(names)
	return names
}

// TestOnLimitsAVerbToNodes: other nodes are neither deployed nor destroyed, and their drift
// remains.
func TestOnLimitsAVerbToNodes(t *testing.T) {
	t.Parallel()
	r := newRig(t, 4)
	r.changeNode("prod.app1", func(n *tfhosts.SetupNode) { n.Tags = []string{"canary"} })
	r.on("@canary", "prod.app0")
	if d := cmp.Diff([]string{"prod.app0", "prod.app1"}, sorted(r.want(0, "apply").deployed)); d != "" {
		t.Errorf("apply --on (-want +got):\n%s", d)
	}
	r.want(0, "plan", "-detailed-exitcode")
	r.want(0, "refresh")
	r.on("!@canary")
	if out := r.want(2, "plan", "-detailed-exitcode"); strings.Contains(out.stdout, "app1") || !strings.Contains(out.stdout, "app2") {
		t.Errorf("plan --on:\n%s", out.stdout)
	}
	r.on("*")
	if out := r.want(0, "apply"); strings.Contains(out.stderr, "targeting") || len(out.deployed) != 2 {
		t.Errorf("with all nodes: deployed %q\n%s", out.deployed, out.stderr)
	}
	r.on("prod.app3")
	r.want(0, "destroy")
	r.configure = nil
	if got := r.want(0, "state-list").stdout; strings.Contains(got, "app3") || !strings.Contains(got, "app2") {
		t.Errorf("after destroy --on:\n%s", got)
	}
}

// TestSlowOnTakesANodeThatIsTurnedOff: the selected node leaves the graph, and another one that is
// turned off stays in the state.
func TestSlowOnTakesANodeThatIsTurnedOff(t *testing.T) {
	t.Parallel()
	r := newRig(t, 3)
	r.want(0, "apply")
	r.setup.PublishedNamesExpr = "x"
	r.configure = func(c *Config) {
		c.On, c.Deployment = []string{"prod.app0", "prod.app2"}, "{}"
		c.Driver.(*modelHosts).names = func(context.Context, string, string) ([]string, error) { return []string{"prod.app2"}, nil }
	}
	if out := r.want(0, "apply"); len(out.deployed) != 0 {
		t.Errorf("deployed %q", out.deployed)
	}
	r.configure = nil
	if got := r.want(0, "state-list").stdout; strings.Contains(got, "app0") || !strings.Contains(got, "app1") {
		t.Errorf("state:\n%s", got)
	}
}

func TestOnIsRefused(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	if err := os.WriteFile(filepath.Join(r.dir, "plan.bin"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	tests := []struct {
		name, verb string
		on         []string
		onFailed   bool
		args       []string
		text       string
	}{
		{"no such node", "apply", []string{"prod.app7"}, false, nil, `"prod.app7"`},
		{"with -target", "apply", []string{"prod.app0"}, false, []string{"-target", "prod.app1"}, "-target="},
		{"with -exclude", "plan", []string{"prod.app0"}, false, []string{"-exclude=prod.app1"}, "-exclude"},
		{"with -target-file", "destroy", []string{"prod.app0"}, false, []string{"-target-file=x"}, "-target-file"},
		{"a saved plan", "apply", []string{"prod.app0"}, false, []string{"plan.bin"}, "--on"},
		{"a verb on all", "output", []string{"prod.app0"}, false, nil, "output"},
		{"failed, with -target", "apply", nil, true, []string{"-target=prod.app1"}, "-target"},
		{"failed, a saved plan", "apply", nil, true, []string{"plan.bin"}, "--on-failed"},
		{"failed, destroy", "destroy", nil, true, nil, "destroy"},
	}
	for _, tt := range tests {
		r.configure = func(c *Config) { c.On, c.OnFailed = tt.on, tt.onFailed }
		out := r.run(tt.verb, tt.args...)
		if out.code != tfhosts.ExitUsage || out.err == nil || !strings.Contains(out.err.Error(), tt.text) {
			t.Errorf("%s: code %d, %v; want 64, %q", tt.name, out.code, out.err, tt.text)
		}
		var exit *tfhosts.ExitError
		if errors.As(out.err, &exit) && exit.Hint.String() == "" {
			t.Errorf("%s: no hint", tt.name)
		}
	}
	r.on("prod.app0")
	if code, err := r.restore(false); code != tfhosts.ExitUsage {
		t.Errorf("state-restore: code %d, %v; want 64", code, err)
	}
}

// TestSlowOnAppliesToTheSecondCycle: cycle 1 of a bootstrap always deploys the node of the backend. Cycle 2
// deploys the nodes of --on.
func TestSlowOnAppliesToTheSecondCycle(t *testing.T) {
	t.Parallel()
	s := newSelfRig(t, 3)
	s.on("prod.app1")
	out := s.bootstrap(0)
	if d := cmp.Diff([]string{"prod.state", "prod.app1"}, out.deployed); d != "" {
		t.Errorf("deployed (-want +got):\n%s", d)
	}
	s.on("prod.app*")
	if out := s.want(0, "destroy"); slices.Contains(phases(out), "detach") {
		t.Errorf("a destroy of other nodes detached the state")
	}
	if n := len(s.onBackend().Get("resources.#.instances|@flatten").Array()); n != 1 {
		t.Errorf("the state contains %d nodes, want the backend's alone", n)
	}
}

// TestAllOnSelectsWithinGroups: a group without a selected node is left out.
func TestAllOnSelectsWithinGroups(t *testing.T) {
	t.Parallel()
	r := newGroupRig(t) // g0: app0 and app3, g1: app1 and app4
	r.on("prod.app[034]")
	out := r.wantAll(0, "apply")
	if d := cmp.Diff([]string{"prod.app0", "prod.app3", "prod.app4"}, sorted(out.deployed)); d != "" {
		t.Errorf("all apply --on (-want +got):\n%s", d)
	}
	if d := cmp.Diff([]string{"g0", "g1"}, slices.Sorted(maps.Keys(gjson.Parse(out.stdout).Map()))); d != "" {
		t.Errorf("groups that answered (-want +got):\n%s", d)
	}
	if out := r.all("apply", []string{"g2"}); out.code != 64 {
		t.Errorf("a group without a match: %d, %v", out.code, out.err)
	}
	r.setup.Self = &tfhosts.SelfBackend{Node: "prod.app2"}
	r.boot = true
	if out := r.all("apply", nil); out.code != 64 {
		t.Errorf("BOOTSTRAP=1 without the backend's group: %d, %v", out.code, out.err)
	}
}
