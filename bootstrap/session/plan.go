package session

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/tofudir"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// Planning describes one plan.
type Planning struct {
	Scope fleet.Scope
	Stage provider.Stage
	// Text receives the text of the plan. If it is nil, that is shown only after a failure.
	Text io.Writer
	// Out is the file of -out. Otherwise the plan is saved in the directory of the run, unless Unsaved is set.
	Out     string
	Unsaved bool
	// NeedsDetails reports whether to read the plan, which takes seconds for 3000 steps. Nil always reads it.
	NeedsDetails func(hasChanges bool) bool
	// GoneMachines returns the machines of the file that no longer exist, and whose steps the run is going to forget. It can be nil.
	GoneMachines func(*tofu.Planned) []string
}

// NoDetails is a Planning.NeedsDetails that never reads the plan.
func NoDetails(bool) bool { return false }

// Plan makes a plan. If it is not read, the result has only the nodes.
func (s *Session) Plan(ctx context.Context, how Planning) (*tofu.Planned, error) {
	o := tofudir.PlanOptions{
		Scope: how.Scope, Out: how.Out, Flags: s.cfg.Flags, Parallelism: s.cfg.PlanParallelism, JSONInto: s.cfg.JSONInto,
		Shown: how.Out == "" && (!s.cfg.Verb.Writes || how.Stage.ListsOnly),
		// A plan must not block an apply, so it takes no lock. It reads the state in a single request.
		Lock: s.cfg.Verb.Writes || s.cfg.Lock,
	}
	if how.Out == "" && !how.Unsaved {
		o.Out = s.tofu.NewPlan()
	}
	if how.Stage.ListsOnly {
		o.Flags = nil
		o.JSONInto = nil
	}
	s.SetStage(how.Scope, how.Stage)
	checksRemovals := s.tofu.ServesSteps() && !how.Scope.RefreshOnly
	if checksRemovals {
		s.steps.Removals.BeginPlan()
	}
	var planned *tofu.Planned
	summary, err := s.tofu.Plan(ctx, o, how.Text)
	switch {
	case err != nil:
	case tofudir.IsFile(o.Out) && (how.NeedsDetails == nil || how.NeedsDetails(summary.Changes)):
		planned, err = s.tofu.ReadPlan(ctx, o.Out)
	default:
		planned, err = s.fromSummary(ctx, summary, how.Scope)
	}
	if checksRemovals {
		var lostHosts map[string]bool
		if err == nil {
			var gone []string
			if how.GoneMachines != nil {
				gone = how.GoneMachines(planned)
			}
			lostHosts = machines.LostHosts(s.setup, planned, gone...)
		}
		failed := err
		if err = s.steps.Removals.EndPlan(ctx, failed, lostHosts); err != nil && failed == nil && tofudir.IsFile(o.Out) {
			err = errors.Join(err, os.Remove(o.Out))
		}
	}
	if err != nil {
		return nil, s.Explain(ctx, err)
	}
	planned.File = o.Out
	planned.HasChanges = summary.Changes
	return planned, nil
}

// fromSummary returns the result of a plan that was not read.
func (s *Session) fromSummary(ctx context.Context, summary tofu.Summary, scope fleet.Scope) (*tofu.Planned, error) {
	planned := &tofu.Planned{Nodes: summary.Nodes}
	if scope.Updates() {
		planned.Covers, _ = scope.Nodes(tfhosts.SortedNames(s.nodes))
	}
	if len(summary.Nodes) == 0 {
		return planned, nil
	}
	for _, c := range summary.Nodes {
		resource := tofu.Change{Address: tfhosts.NodeAddress(c.Name), Resource: proposal.NodesComponent, Key: c.Name, Action: "replace"}
		if c.Leaves {
			resource.Action = "delete"
		}
		planned.NodeResources = append(planned.NodeResources, resource)
	}
	body, err := s.ReadableState(ctx)
	if err != nil {
		return nil, err
	}
	return planned, s.nodes.Complete(planned.Nodes, body)
}

// SetStage passes to the provider of the steps what it must know about the next command.
func (s *Session) SetStage(scope fleet.Scope, stage provider.Stage) {
	if s.steps == nil {
		return
	}
	stage.SkipsUnreachable = s.cfg.SkipUnreachable
	if scope.Only != nil {
		stage.LeftOut = scope.Only.LeftOut
	}
	s.steps.SetStage(stage)
}

// ProposalOf returns the changes of a plan. The steps of a destroy have no hosts, because nothing is checked or reported for them.
func (s *Session) ProposalOf(scope fleet.Scope, planned *tofu.Planned) *proposal.Proposal {
	hosts := fleet.Of(s.setup, nil, nil)
	if s.tofu.ServesSteps() && !scope.Destroy {
		hosts = fleet.Of(s.setup, planned.Others, s.steps.NodeOf)
	}
	return proposal.New(scope, planned, hosts, s.tofu.Circuit)
}

// List returns the hosts and the steps of a scope. Only OpenTofu can evaluate them, so it makes a plan that reads no step.
func (s *Session) List(ctx context.Context, scope fleet.Scope) (*proposal.Proposal, error) {
	scope.Destroy = false
	scope.RefreshOnly = false
	scope.SkipRefresh = true
	planned, err := s.Plan(ctx, Planning{Scope: scope, Stage: provider.Stage{ListsOnly: true}})
	s.SetStage(scope, provider.Stage{})
	if err != nil {
		return nil, err
	}
	return s.ProposalOf(scope, planned), nil
}

// ErrStale is the error of a plan that OpenTofu has refused, because the state has changed. Nothing was done then.
var ErrStale = errors.New("the state has changed since the plan was made")

// StaleHint is for a state that keeps changing.
const StaleHint = "stop other runs that change this state, then run the same command again"

// DeployFunc deploys the node of a provisioner.
type DeployFunc func(ctx context.Context, name string, node tfhosts.Node) tfhosts.Verdict

// Apply applies a plan whose systems are built. The nodes are deployed in this process, see deploySocket. The progress is
// known only after a failure. Confirm the steps afterwards.
func (s *Session) Apply(ctx context.Context, p *proposal.Proposal, stage provider.Stage, deploy DeployFunc) (progress tofu.Progress, err error) {
	if err := s.tofu.CheckReads(p.Plan.File); err != nil {
		return progress, err
	}
	deploys, err := listenForDeploys(ctx, deploy)
	if err != nil {
		return progress, err
	}
	if err := s.cfg.Fault.At("apply"); err != nil {
		return progress, errors.Join(err, deploys.Close())
	}
	s.cfg.Events.Step("apply", "applying")
	stage.ConfirmsLater = true
	stage.Serial = s.serialSteps(p)
	stage.AtOnce = s.cfg.Parallelism
	s.SetStage(p.Scope, stage)
	writes := s.state.StoredCount()
	var stream bytes.Buffer
	failure := s.tofu.Apply(ctx, tofudir.ApplyOptions{
		Plan: p.Plan.File, Lineage: gjson.GetBytes(s.state.Served(), "lineage").Str, Socket: deploys.path,
		Flags: s.cfg.Flags, Parallelism: max(s.cfg.Parallelism, len(slices.Concat(stage.Serial...))),
		JSONInto: io.MultiWriter(&stream, cmp.Or[io.Writer](s.cfg.JSONInto, io.Discard)),
	})
	err = errors.Join(deploys.Close(), s.cfg.Fault.At("apply.done")) // waits for deploys that OpenTofu left running
	serr := s.state.SaveRejected()
	if failure != nil || err != nil || serr != nil {
		progress = tofu.ReadProgress(stream.Bytes())
	}
	if serr != nil || failure == nil {
		return progress, errors.Join(err, serr)
	}
	nothingDone := err == nil && ctx.Err() == nil && s.state.StoredCount() == writes
	if nothingDone && p.State != "" && p.State != s.Version() {
		return progress, tfhosts.WithExit(tfhosts.ExitFailed, StaleHint, ErrStale)
	}
	return progress, errors.Join(err, s.Explain(ctx, failure))
}

// serialSteps returns provider.Stage.Serial: the hosts of steps with serial = true take their turns in the natural order of their keys.
func (s *Session) serialSteps(p *proposal.Proposal) [][]map[string]any {
	serial := proposal.Where(p.Of(proposal.Step), func(c proposal.Change) bool { return c.Action != "" && c.After["serial"] == true })
	// A host that waits for its turn counts against the parallelism of OpenTofu. The provider can limit its own steps, but not the
	// nodes and the other resources.
	hasOthers := len(p.Of(proposal.System))+len(p.Of(proposal.Resource)) > 0
	if hasOthers && len(serial) > s.cfg.Parallelism {
		s.cfg.Events.Warn("serial", fmt.Sprintf("steps with serial = true run on one host at a time, but in no fixed order, because the plan also changes "+
			"other resources; for a fixed order, use -parallelism=%d or --batch-size", len(serial)))
		return nil
	}
	slices.SortFunc(serial, func(a, b proposal.Change) int {
		return cmp.Or(tfhosts.CompareNatural(a.Module, b.Module), tfhosts.CompareNatural(a.Key, b.Key))
	})
	queues := map[string][]map[string]any{}
	for _, c := range serial {
		step := tofu.WithoutKeys(c.ResourceAddress())
		queues[step] = append(queues[step], c.After)
	}
	return slices.Collect(maps.Values(queues))
}

// ApplyEmpty applies a plan that changes no resource.
func (s *Session) ApplyEmpty(ctx context.Context, p *proposal.Proposal) error {
	_, err := s.Apply(ctx, p, provider.Stage{}, func(_ context.Context, name string, _ tfhosts.Node) tfhosts.Verdict { return tfhosts.Dropped(name) })
	return err
}

// StoreRefresh stores outputs and moved blocks, and changes nothing else. It keeps to the hosts of a scope, because outputs must not see
// nodes that were not evaluated.
func (s *Session) StoreRefresh(ctx context.Context, within fleet.Scope) error {
	scope := fleet.Scope{RefreshOnly: true, Only: within.Only, Except: within.Except}
	planned, err := s.Plan(ctx, Planning{Scope: scope, NeedsDetails: NoDetails})
	if err != nil {
		return err
	}
	return s.ApplyEmpty(ctx, s.ProposalOf(scope, planned))
}

// RecordPlan notes a plan in the ledger, before and after its apply, if its file was read.
func (s *Session) RecordPlan(planned *tofu.Planned, done bool) error {
	if !planned.IsComplete {
		return nil
	}
	return s.state.RecordPlan(planned, s.tofu.MayEncrypt(), done)
}
