package bootstrap

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// newWaveRig has five nodes: app3 is the canary, app1 and app2 are in the second wave, and app0 and
// app4 are in no wave.
func newWaveRig(tb testing.TB) *rig {
	tb.Helper()
	r := newRig(tb, 5)
	inWaves(r)
	return r
}

func inWaves(r *rig) {
	r.changeNode("prod.app3", func(n *tfhosts.SetupNode) { n.Tags = []string{"canary"} })
	r.setup.Runner.Waves = [][]string{{"@canary"}, {"prod.app[123]"}}
}

func (r *rig) changeAll(to string) {
	for name := range r.setup.Nodes {
		r.changeNode(name, func(n *tfhosts.SetupNode) { n.ConfigIdentity = "/nix/store/" + to + "-" + name + ".drv" })
	}
}

// failing makes the deploys of a node fail.
func (r *rig) failing(node string) (fix func()) {
	deploy := r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		v := deploy(ctx, req)
		if req.Name == node {
			v.Status = tfhosts.RolledBack
		}
		return v
	}
	return func() { r.deploy = deploy }
}

// waveEvents returns the phases of the waves, with their nodes.
func waveEvents(o outcome) []string {
	var all []string
	for _, e := range o.eventsOfTheRun {
		if e.Kind == tfhosts.EventPhase && strings.Contains(e.Op, "wave") {
			all = append(all, e.Op+": "+e.Message)
		}
	}
	return all
}

func plans(o outcome) int {
	n := 0
	for _, e := range o.eventsOfTheRun {
		if e.Kind == tfhosts.EventStep && e.Op == "plan" {
			n++
		}
	}
	return n
}

// TestWavesRunInOrder: there is one build before the first wave, and one question. The
// results and the record come at the end.
func TestWavesRunInOrder(t *testing.T) {
	t.Parallel()
	r := newWaveRig(t)
	build, builds := r.build, 0
	r.build = func(ids []string) (map[string]nix.BuildResult, error) { builds++; return build(ids) }
	asked := 0
	r.configure = func(c *Config) {
		c.Ask = func(string) (bool, error) { asked++; return true, nil }
	}
	out := r.want(0, "apply")
	want := []string{"wave 1: prod.app3", "wave 2: prod.app1, prod.app2", "last wave: prod.app0, prod.app4"}
	if d := cmp.Diff(want, waveEvents(out)); d != "" {
		t.Errorf("waves (-want +got):\n%s", d)
	}
	if len(out.deployed) != 5 || out.deployed[0] != "prod.app3" ||
		!cmp.Equal(sorted(out.deployed[1:3]), []string{"prod.app1", "prod.app2"}) {
		t.Errorf("deployed in the order %q", out.deployed)
	}
	if builds != 1 || asked != 1 || plans(out) != 4 {
		t.Errorf("%d builds, %d questions, %d plans; want 1, 1 and 4", builds, asked, plans(out))
	}
	if !json.Valid([]byte(out.stdout)) || strings.Contains(out.stderr, "targeting is in effect") {
		t.Errorf("stdout:\n%s\nstderr:\n%s", out.stdout, out.stderr)
	}
	record := r.record()
	for name, n := range record.Nodes {
		if n.Run != record.Run || n.Status != tfhosts.Deployed {
			t.Errorf("%s: %+v", name, n)
		}
	}
	if len(record.Nodes) != 5 || !strings.Contains(out.stderr, "prod.app3   deployed") {
		t.Errorf("%d verdicts\n%s", len(record.Nodes), out.stderr)
	}
	if out := r.want(0, "apply"); plans(out) != 1 || len(waveEvents(out)) != 0 {
		t.Errorf("without changes: %d plans, %q", plans(out), waveEvents(out))
	}
	// If only nodes of one wave change, tf-hosts applies the plan of the whole graph.
	for _, name := range []string{"prod.app1", "prod.app2"} {
		r.changeNode(name, func(n *tfhosts.SetupNode) { n.ConfigIdentity = "/nix/store/new-" + name + ".drv" })
	}
	if out := r.want(0, "apply"); plans(out) != 1 || len(out.deployed) != 2 {
		t.Errorf("one wave: %d plans, deployed %q", plans(out), out.deployed)
	}
}

// TestSlowOnlyApplyUsesWaves: destroy and --no-waves ignore the waves.
func TestSlowOnlyApplyUsesWaves(t *testing.T) {
	t.Parallel()
	r := newWaveRig(t)
	r.configure = func(c *Config) { c.NoWaves = true }
	if out := r.want(0, "apply"); len(waveEvents(out)) != 0 {
		t.Errorf("--no-waves: %q, %d plans", waveEvents(out), plans(out))
	}
	r.configure = nil
	if out := r.want(0, "destroy"); len(waveEvents(out)) != 0 {
		t.Errorf("destroy: %q", waveEvents(out))
	}
}

// TestSlowWavesKeepTheUsersFlags: a limit applies to all waves, a -replace is done once, and nodes that
// leave the graph come last.
func TestSlowWavesKeepTheUsersFlags(t *testing.T) {
	t.Parallel()
	r := newWaveRig(t)
	r.want(0, "apply")
	out := r.want(0, "apply", "-replace=prod.app3", "-replace=prod.app0", "-replace=prod.app1")
	if d := cmp.Diff([]string{"prod.app3", "prod.app1", "prod.app0"}, out.deployed); d != "" {
		t.Errorf("-replace (-want +got):\n%s", d)
	}
	r.changeAll("second")
	delete(r.setup.Nodes, "prod.app4")
	out = r.want(0, "apply", "-exclude=prod.app0", "-exclude=prod.app2")
	want := []string{"wave 1: prod.app3", "wave 2: prod.app1", "last wave: prod.app4"}
	if d := cmp.Diff(want, waveEvents(out)); d != "" {
		t.Errorf("-exclude (-want +got):\n%s", d)
	}
	if _, ok := r.record().Nodes["prod.app4"]; ok {
		t.Error("a node that left has a verdict")
	}
	r.changeAll("third")
	r.on("prod.app[03]")
	out = r.want(0, "apply")
	if d := cmp.Diff([]string{"prod.app3", "prod.app0"}, out.deployed); d != "" {
		t.Errorf("--on (-want +got):\n%s", d)
	}
	r.configure = nil
	if out := r.want(0, "apply", "-target=prod.app2", "-target=prod.app1"); len(out.deployed) != 2 {
		t.Errorf("-target: deployed %q", out.deployed)
	}
}

// TestSlowInterruptBetweenWaves: no further deploy begins, and the remaining nodes get a verdict.
func TestSlowInterruptBetweenWaves(t *testing.T) {
	t.Parallel()
	r := newWaveRig(t)
	waves := 0
	r.onEvent = func(e tfhosts.Event) {
		if e.Kind == tfhosts.EventStep && e.Op == "apply" {
			waves++
		}
	}
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed}
	}
	r.fault = func(op string) error {
		if op == "apply.done" && waves == 1 {
			r.interrupt()
		}
		return nil
	}
	out := r.run("apply")
	if out.code != tfhosts.ExitInterrupted {
		t.Errorf("code %d, %v", out.code, out.err)
	}
	if d := cmp.Diff([]string{"prod.app3"}, out.deployed); d != "" {
		t.Errorf("deployed (-want +got):\n%s", d)
	}
	record := r.record()
	if record.Nodes["prod.app3"].Status != tfhosts.Deployed || record.Nodes["prod.app0"].Status != tfhosts.NotStarted || len(record.Nodes) != 5 {
		t.Errorf("record: %+v", record.Nodes)
	}
	r.fault, r.onEvent = nil, nil
	if out := r.want(0, "apply"); len(out.deployed) != 4 {
		t.Errorf("the next apply deployed %q", out.deployed)
	}
}

func TestSlowWavesAreChecked(t *testing.T) {
	t.Parallel()
	r := newWaveRig(t)
	r.setup.Runner.Waves = append(r.setup.Runner.Waves, []string{"@cannary"})
	for _, run := range []func() outcome{
		func() outcome { return r.run("apply") },
		func() outcome { return r.all("apply", nil) },
	} {
		out := run()
		var exit *tfhosts.ExitError
		if out.code != tfhosts.ExitUsage || !errors.As(out.err, &exit) || !strings.Contains(exit.Hint.String(), "@canary") ||
			!strings.Contains(out.err.Error(), "@cannary") {
			t.Errorf("code %d, %v, hint %+v", out.code, out.err, exit)
		}
	}
	r.want(0, "validate")
	// A wave without nodes is skipped.
	inWaves(r)
	r.setup.PublishedNamesExpr = "x"
	out := r.submitted("apply", `{"keep": ["prod.app0", "prod.app2"]}`, nil)
	if d := cmp.Diff([]string{"wave 2: prod.app2", "last wave: prod.app0"}, waveEvents(out)); out.code != 0 || d != "" {
		t.Errorf("code %d, waves (-want +got):\n%s", out.code, d)
	}
}

// TestSlowSecondCycleUsesWaves: cycle 1 always deploys the node of the backend.
func TestSlowSecondCycleUsesWaves(t *testing.T) {
	t.Parallel()
	s := newSelfRig(t, 5)
	inWaves(s)
	fix := s.failing("prod.app3")
	s.bootstrap(6)
	fix()
	out := s.bootstrap(0)
	if slices.Contains(out.deployed, "prod.state") || len(out.deployed) != 5 || out.deployed[0] != "prod.app3" {
		t.Errorf("deployed %q", out.deployed)
	}
}
