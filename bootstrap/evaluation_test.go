package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// evaluator gives the nodes of a rig systems that have to be evaluated.
type evaluator struct {
	*rig
	// versions has the version of each system. A system without one does not evaluate.
	versions map[string]string
	// evaluated are the nodes of the last run. afterEach is called after each of them, and more changes the hosts.
	evaluated []string
	afterEach func(node string)
	more      func(*modelHosts)
	selected  []string
}

func newEvaluator(r *rig) *evaluator {
	e := &evaluator{rig: r, versions: map[string]string{}, afterEach: func(string) {}, more: func(*modelHosts) {}}
	for name := range r.setup.Nodes {
		e.versions[name] = "1"
		r.changeNode(name, func(n *tfhosts.SetupNode) { n.ConfigIdentity = "" })
	}
	r.configure = func(c *Config) {
		hosts := c.Driver.(*modelHosts)
		c.On, e.evaluated, hosts.identities = e.selected, nil, e.identities
		e.more(hosts)
	}
	return e
}

func (e *evaluator) identity(node string) string {
	return fmt.Sprintf("/nix/store/%032d-%s-%s.drv", 0, node, e.versions[node])
}

func (e *evaluator) identities(set nodes.Set, found func(node, identity string)) (map[string]string, map[string]error) {
	identities, failures := map[string]string{}, map[string]error{}
	for _, name := range tfhosts.SortedNames(set) {
		if identities[name] = set[name].ConfigIdentity; identities[name] != "" {
			continue
		}
		e.evaluated = append(e.evaluated, name)
		if e.versions[name] == "" {
			failures[name] = errors.New("does not evaluate")
		} else if identities[name] = e.identity(name); found != nil {
			found(name, identities[name])
		}
		e.afterEach(name)
	}
	return identities, failures
}

// expect runs a verb, and requires the nodes that it evaluates. No empty identity may reach the state.
func (e *evaluator) expect(evaluated string, verb string, args ...string) outcome {
	e.tb.Helper()
	out := e.want(0, verb, args...)
	if got := strings.Join(e.evaluated, " "); got != evaluated {
		e.tb.Errorf("%s %q evaluates %q, want %q", verb, args, got, evaluated)
	}
	if state := e.onBackend().Get("@ugly").Raw; strings.Contains(state, `"config_identity":""`) {
		e.tb.Errorf("after %s %q, the state has an empty identity: %s", verb, args, state)
	}
	return out
}

func TestSlowOnlySelectedNodesAreEvaluated(t *testing.T) {
	t.Parallel()
	e := newEvaluator(newRig(t, 3))
	e.inProject("main.tf", `output "all" { value = var.nodes }`)
	e.setup.Runner.Waves = [][]string{{"prod.app0"}}
	e.selected, e.versions["prod.app2"] = []string{"prod.app0,prod.app1"}, ""
	e.expect("prod.app0 prod.app1", "apply")
	e.selected = []string{"prod.app1"}
	e.expect("", "destroy")

	plan := filepath.Join(e.dir, "plan")
	e.expect("prod.app1", "plan", "-out="+plan)
	e.selected = nil
	e.versions["prod.app1"] = "2"
	e.want(tfhosts.ExitFailed, "apply", plan)
	e.versions = map[string]string{"prod.app1": "1"}
	if out := e.expect("prod.app1", "apply", plan); !slices.Equal(out.deployed, []string{"prod.app1"}) {
		t.Errorf("the saved plan deploys %q", out.deployed)
	}
	e.versions = map[string]string{"prod.app0": "1", "prod.app1": "1", "prod.app2": "1"}
	if out := e.expect("prod.app0 prod.app1 prod.app2", "apply"); !slices.Equal(out.deployed, []string{"prod.app2"}) {
		t.Errorf("the next apply deploys %q", out.deployed)
	}

	// OpenTofu updates this output with every node.
	e.inProject("main.tf", `output "all" { value = [var.nodes, length(terraform_data.nixos)] }`)
	e.selected, e.versions["prod.app0"] = []string{"prod.app0"}, "2"
	e.expect("prod.app0 prod.app1 prod.app2", "apply")
}

func TestSlowBootstrapEvaluatesTheStateServer(t *testing.T) {
	t.Parallel()
	e := newEvaluator(newSelfRig(t, 2))
	e.boot, e.selected, e.versions["prod.app1"] = true, []string{"prod.app0"}, ""
	e.expect("prod.app0 prod.state", "apply")
}

func TestSlowChangedSystemsBuildDuringTheEvaluation(t *testing.T) {
	t.Parallel()
	e := newEvaluator(newRig(t, 4))
	e.changeNode("prod.app2", func(n *tfhosts.SetupNode) { n.Runner.BuildOn = "target" })
	e.want(0, "apply")

	// The evaluation of the first node ends when its build has begun.
	var built []string
	begun, hangs := make(chan struct{}, 4), false
	e.more = func(m *modelHosts) {
		m.build = func(ctx context.Context, ids []string) (map[string]nix.BuildResult, error) {
			built = append(built, ids...)
			if begun <- struct{}{}; hangs {
				<-ctx.Done()
				return nil, context.Cause(ctx)
			}
			return e.build(ids)
		}
	}
	then := func() {}
	e.afterEach = func(node string) {
		if node == "prod.app0" {
			<-begun
			then()
		}
	}
	maps.Copy(e.versions, map[string]string{"prod.app0": "2", "prod.app2": "2", "prod.app3": "2"})
	out := e.want(0, "apply")
	if diff := cmp.Diff([]string{e.identity("prod.app0"), e.identity("prod.app3")}, built); diff != "" || len(out.deployed) != 3 {
		t.Errorf("deployed %q; built (-want +got):\n%s", out.deployed, diff)
	}
	<-begun

	// The run returns only if it ends the build.
	hangs, e.versions["prod.app0"], e.versions["prod.app1"] = true, "3", ""
	e.want(tfhosts.ExitFailed, "apply")
	e.versions["prod.app1"], then = "1", func() { e.interrupt() }
	e.want(tfhosts.ExitInterrupted, "apply")
	e.setup.Runner.Limits.Build, then = 1, func() {}
	if out := e.want(tfhosts.ExitFailed, "apply"); len(out.deployed) > 0 {
		t.Errorf("deployed %q after the limit of the build", out.deployed)
	}
}
