package deploy

import (
	"context"
	"testing"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// sameVerdict is a Runner that gives each node one verdict.
type sameVerdict struct {
	Runner
	verdict  tfhosts.Verdict
	requests []runner.Request
}

func (r *sameVerdict) Deploy(_ context.Context, req runner.Request) tfhosts.Verdict {
	r.requests = append(r.requests, req)
	r.verdict.Node = req.Name
	return r.verdict
}

func (r *sameVerdict) Reboot(ctx context.Context, req runner.Request) tfhosts.Verdict {
	return r.Deploy(ctx, req)
}

func (*sameVerdict) ReadKeys(_ context.Context, node nodes.Node) (files []tfhosts.KeyFile) {
	for name := range node.Keys {
		files = append(files, tfhosts.KeyFile{Name: name})
	}
	return files
}

func newConfig(r Runner) Config {
	node := tfhosts.SetupNode{Node: tfhosts.Node{Host: "host.test"}, Keys: map[string]tfhosts.Key{"old": {Path: "/old"}, "new": {Path: "/new"}}}
	return Config{
		Runner: r, Nodes: nodes.Of(&tfhosts.Setup{Nodes: map[string]tfhosts.SetupNode{"a": node, "b": node, "c": node}}),
		Copies: NewCopies(nil), Slots: make(chan struct{}, 1), RebootsAtOnce: 1, Failures: &schedule.Failures{}, Report: &schedule.Report{},
		Built:     func(string) nix.BuildResult { return nix.BuildResult{} },
		Authorize: func(context.Context, *runner.Request) *tfhosts.Verdict { return nil },
		Silence:   func(context.Context, nodes.Node) *tfhosts.Observed { return nil },
	}
}

func TestHowManyNodesBegin(t *testing.T) {
	names := []string{"a", "b", "c"}
	changes := map[string]func(*Deployer){
		"systems": func(d *Deployer) {
			tfhosts.All(len(names), func(i int) { d.System(t.Context(), d.cfg.Nodes[names[i]]) })
		},
		"keys":    func(d *Deployer) { d.Keys(t.Context(), names) },
		"reboots": func(d *Deployer) { d.Reboot(t.Context(), names) },
	}
	for _, row := range []struct {
		verdict         tfhosts.Verdict
		tolerated, want int
	}{
		{tfhosts.Verdict{Status: tfhosts.Deployed}, 0, 3},
		{tfhosts.Verdict{Status: tfhosts.Degraded}, 0, 1},
		{tfhosts.Verdict{Status: tfhosts.Degraded}, 1, 2},
		{tfhosts.Verdict{Status: tfhosts.Degraded, Tolerated: true}, 0, 3},
		{tfhosts.Verdict{Status: tfhosts.RolledBack}, 0, 1},
		{tfhosts.Verdict{Status: tfhosts.Unreachable, Unit: "activation"}, 0, 1},
		{tfhosts.Verdict{Status: tfhosts.Unreachable}, 0, 3},
		{tfhosts.Verdict{Status: tfhosts.BuildFailed}, 0, 3},
		{tfhosts.Verdict{Status: tfhosts.CheckRefused, Unit: "activation"}, 0, 3},
	} {
		for kind, change := range changes {
			r := &sameVerdict{verdict: row.verdict}
			cfg := newConfig(r)
			cfg.Tolerated = row.tolerated
			change(New(cfg))
			if len(r.requests) != row.want || len(cfg.Report.Nodes()) != row.want {
				t.Errorf("%s with %+v: %d have begun, and %d have a verdict", kind, row, len(r.requests), len(cfg.Report.Nodes()))
			}
		}
	}
}

func TestNodeWithoutConsentIsNotTouched(t *testing.T) {
	r := &sameVerdict{}
	cfg := newConfig(r)
	cfg.Authorize = func(context.Context, *runner.Request) *tfhosts.Verdict {
		return &tfhosts.Verdict{Status: tfhosts.CheckRefused}
	}
	if v := New(cfg).System(t.Context(), cfg.Nodes["a"]); v.Status != tfhosts.CheckRefused || len(r.requests) > 0 {
		t.Errorf("%s after %d deploys", v.Status, len(r.requests))
	}
}

func TestLostKeysBringNoNewOne(t *testing.T) {
	r := &sameVerdict{}
	cfg := newConfig(r)
	var d decide.Decision
	d.History = []tfhosts.HistoryEntry{{Kind: tfhosts.EntryDeploy, Keys: []string{"/old"}}}
	cfg.Decisions = map[string]decide.Decision{"a": d}
	New(cfg).LostKeys(t.Context(), []string{"a"})
	if req := r.requests[0]; !req.OnlyLost || len(req.Keys) != 1 || req.Keys[0].Name != "old" {
		t.Errorf("%+v", req)
	}
}
