package model

import (
	"context"
	"fmt"
	"io"
	"maps"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// engine stands in for OpenTofu and its state, with only the resources of the nodes. As under OpenTofu, a resource is replaced if its trigger has
// changed, it is tainted, or -replace names it, and a provisioner that fails taints it. TestBadReleaseStopsTheRollout has the real one.
type engine struct {
	*Fleet
	// before is the state at the beginning of the last apply.
	before map[string]Instance
}

// Instance is the resource of a node in the state.
type Instance struct{ System, Status, ID string }

func (e *engine) Plan(_ context.Context, how session.Planning) (*tofu.Planned, error) {
	plan := &tofu.Planned{File: "plan", IsComplete: true}
	plan.Covers, _ = how.Scope.Nodes(tfhosts.SortedNames(e.Hosts))
	for _, name := range plan.Covers {
		stored := e.State[name]
		if stored.System != e.Wanted(name) || stored.Status == "tainted" || how.Scope.Replaces(name) {
			plan.HasChanges = true
			plan.Nodes = append(plan.Nodes, tofu.NodeChange{Name: name, Deploys: true})
			plan.NodeResources = append(plan.NodeResources, tofu.Change{Address: tfhosts.NodeAddress(name), Key: name, Action: "replace"})
		}
	}
	return plan, nil
}

func (e *engine) ProposalOf(scope fleet.Scope, plan *tofu.Planned) *proposal.Proposal {
	return proposal.New(scope, plan, fleet.Of(e.Setup, nil, nil), nil)
}

func (e *engine) List(ctx context.Context, scope fleet.Scope) (*proposal.Proposal, error) {
	plan, err := e.Plan(ctx, session.Planning{Scope: scope})
	return e.ProposalOf(scope, plan), err
}

func (e *engine) Apply(ctx context.Context, p *proposal.Proposal, _ provider.Stage, deploy session.DeployFunc) (_ tofu.Progress, err error) {
	e.before = maps.Clone(e.State)
	names := p.Deployed()
	failed := make([]bool, len(names))
	tfhosts.Each(len(names), parallelism, func(i int) { failed[i] = deploy(ctx, names[i], e.Setup.Nodes[names[i]].Node).IsError() })
	progress := tofu.Progress{Done: map[string]string{}, Failed: map[string]bool{}}
	for i, name := range names {
		stored := Instance{System: e.Wanted(name)}
		progress.Done[tfhosts.NodeAddress(name)] = "create"
		if failed[i] {
			stored.Status = "tainted"
			progress.Failed[tfhosts.NodeAddress(name)] = true
			err = &tofu.ExitError{Command: "apply", Code: 1}
		}
		e.State[name] = stored
	}
	return progress, err
}

func (e *engine) RecordFailure(_ context.Context, _ []byte, failed, stopped []string) error {
	for _, name := range failed {
		e.State[name] = Instance{System: e.State[name].System, Status: "tainted", ID: "failed"}
	}
	for _, name := range stopped {
		e.State[name] = e.before[name]
	}
	return nil
}

func (e *engine) ReadableState(context.Context) ([]byte, error) {
	const format = `{"index_key":%q,"status":%q,"attributes":{"id":%q,"triggers_replace":{"value":["","",%q]}}}`
	var instances []string
	for name, i := range e.State {
		instances = append(instances, fmt.Sprintf(format, name, i.Status, i.ID, i.System))
	}
	return []byte(`{"resources":[{"type":"terraform_data","name":"nixos","instances":[` + strings.Join(instances, ",") + `]}]}`), nil
}

// The rest has no effect on nodes.

func (*engine) CheckLock(context.Context) error                 { return nil }
func (*engine) Graph(context.Context) (g tofu.Graph, _ error)   { return g, nil }
func (*engine) IsServed() bool                                  { return true }
func (*engine) LocalRuns() (map[string]bool, error)             { return map[string]bool{}, nil }
func (*engine) IsUnused() bool                                  { return false }
func (*engine) Known() ([]byte, error)                          { return nil, nil }
func (*engine) Read(context.Context) ([]byte, error)            { return nil, nil }
func (*engine) RecordPlan(*tofu.Planned, bool) error            { return nil }
func (*engine) Served() []byte                                  { return nil }
func (*engine) SetStage(fleet.Scope, provider.Stage)            {}
func (*engine) ShowCircuits(io.Writer, *tofu.Planned) error     { return nil }
func (*engine) SilentHosts() map[string]bool                    { return nil }
func (*engine) StoreRefresh(context.Context, fleet.Scope) error { return nil }
func (*engine) StoredCount() int                                { return 1 }
func (*engine) UsesSavedPlan() bool                             { return false }
func (*engine) Version() string                                 { return "" }
