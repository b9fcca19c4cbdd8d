package bootstrap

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
	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// planning describes one plan.
type planning struct {
	scope fleet.Scope
	stage provider.Stage
	// text receives the text of the plan. If it is nil, that is shown only after a failure.
	text io.Writer
	// out is the file of -out. Otherwise the plan is saved in the directory of the run, unless unsaved is set.
	out     string
	unsaved bool
	// needsDetails reports whether to read the plan, which takes seconds for 3000 steps. Nil always reads it.
	needsDetails func(hasChanges bool) bool
	// goneMachines returns the machines of the file that no longer exist, and whose steps the run is going to forget. It can be nil.
	goneMachines func(*tofu.Planned) []string
}

func noDetails(bool) bool { return false }

// plan makes a plan. If it is not read, the result has only the nodes.
func (g *graph) plan(ctx context.Context, how planning) (*tofu.Planned, error) {
	o := workspace.PlanOptions{
		Scope: how.scope, Out: how.out, Flags: g.args.flags, Parallelism: g.args.planParallelism, JSONInto: g.jsonInto,
		Shown: how.out == "" && (!g.Verb.Writes || how.stage.ListsOnly),
		// A plan must not block an apply, so it takes no lock. It reads the state in a single request.
		Lock: g.Verb.Writes || g.args.lock,
	}
	if how.out == "" && !how.unsaved {
		o.Out = g.tofu.NewPlan()
	}
	if how.stage.ListsOnly {
		o.Flags, o.JSONInto = nil, nil
	}
	g.setStage(how.scope, how.stage)
	checksRemovals := g.tofu.ServesSteps() && !how.scope.RefreshOnly
	if checksRemovals {
		g.Steps.Removals.BeginPlan()
	}
	var planned *tofu.Planned
	summary, err := g.tofu.Plan(ctx, o, how.text)
	switch {
	case err != nil:
	case workspace.IsFile(o.Out) && (how.needsDetails == nil || how.needsDetails(summary.Changes)):
		planned, err = g.tofu.ReadPlan(ctx, o.Out)
	default:
		planned, err = g.fromSummary(ctx, summary, how.scope)
	}
	if checksRemovals {
		var doomed map[string]bool
		if err == nil {
			var gone []string
			if how.goneMachines != nil {
				gone = how.goneMachines(planned)
			}
			doomed = machines.Doomed(g.Setup, planned, gone...)
		}
		failed := err
		if err = g.Steps.Removals.EndPlan(ctx, failed, doomed); err != nil && failed == nil && workspace.IsFile(o.Out) {
			err = errors.Join(err, os.Remove(o.Out))
		}
	}
	if err != nil {
		return nil, g.explain(ctx, err)
	}
	planned.File, planned.HasChanges = o.Out, summary.Changes
	return planned, nil
}

// fromSummary returns the result of a plan that was not read.
func (g *graph) fromSummary(ctx context.Context, summary tofu.Summary, scope fleet.Scope) (*tofu.Planned, error) {
	planned := &tofu.Planned{Nodes: summary.Nodes}
	if scope.Updates() {
		planned.Covers, _ = scope.Nodes(tfhosts.SortedNames(g.nodes))
	}
	if len(summary.Nodes) == 0 {
		return planned, nil
	}
	for _, c := range summary.Nodes {
		resource := tofu.Change{Address: tfhosts.NodeAddress(c.Name), Resource: proposal.NodesUnit, Key: c.Name, Action: "replace"}
		if c.Leaves {
			resource.Action = "delete"
		}
		planned.NodeResources = append(planned.NodeResources, resource)
	}
	body, err := g.readableState(ctx)
	if err != nil {
		return nil, err
	}
	return planned, g.nodes.Complete(planned.Nodes, body)
}

// setStage passes to the provider of the steps what it must know about the next command.
func (g *graph) setStage(scope fleet.Scope, stage provider.Stage) {
	if g.Steps == nil {
		return
	}
	if stage.SkipsUnreachable = g.SkipUnreachable; scope.Only != nil {
		stage.LeftOut = scope.Only.LeftOut
	}
	g.Steps.SetStage(stage)
}

// proposalOf returns the changes of a plan. The steps of a destroy have no hosts, because nothing is checked or reported for them.
func (g *graph) proposalOf(scope fleet.Scope, planned *tofu.Planned) *proposal.Proposal {
	hosts := fleet.Of(g.Setup, nil, nil)
	if g.tofu.ServesSteps() && !scope.Destroy {
		hosts = fleet.Of(g.Setup, planned.Others, g.Steps.NodeOf)
	}
	return proposal.New(scope, planned, hosts, g.tofu.Circuit)
}

// list returns the hosts and the steps of a scope. Only OpenTofu can evaluate them, so it makes a plan that reads no step.
func (g *graph) list(ctx context.Context, scope fleet.Scope) (*proposal.Proposal, error) {
	scope.Destroy, scope.RefreshOnly, scope.SkipRefresh = false, false, true
	planned, err := g.plan(ctx, planning{scope: scope, stage: provider.Stage{ListsOnly: true}})
	g.setStage(scope, provider.Stage{})
	if err != nil {
		return nil, err
	}
	return g.proposalOf(scope, planned), nil
}

// errStale is the error of a plan that OpenTofu has refused, because the state has changed. Nothing was done then.
var errStale = errors.New("the state has changed since the plan was made")

// staleHint is for a state that keeps changing.
const staleHint = "stop other runs that change this state, then run the same command again"

// deployFunc deploys the node of a provisioner.
type deployFunc func(ctx context.Context, name string, node tfhosts.Node) tfhosts.Verdict

// applyPlan applies a plan whose systems are built. The nodes are deployed in this process, see deploySocket. The progress is
// known only after a failure. Confirm the steps afterwards.
func (g *graph) applyPlan(ctx context.Context, p *proposal.Proposal, stage provider.Stage, deploy deployFunc) (progress tofu.Progress, err error) {
	if err := g.tofu.CheckReads(p.Plan.File); err != nil {
		return progress, err
	}
	deploys, err := listenForDeploys(ctx, deploy)
	if err != nil {
		return progress, err
	}
	if err := g.Fault.At("apply"); err != nil {
		return progress, errors.Join(err, deploys.Close())
	}
	g.Events.Step("apply", "applying")
	stage.ConfirmsLater, stage.Serial, stage.AtOnce = true, g.serialSteps(p), g.args.parallelism
	g.setStage(p.Scope, stage)
	writes := g.state.StoredCount()
	var stream bytes.Buffer
	failure := g.tofu.Apply(ctx, workspace.ApplyOptions{
		Plan: p.Plan.File, Lineage: gjson.GetBytes(g.state.Served(), "lineage").Str, Socket: deploys.path,
		Flags: g.args.flags, Parallelism: max(g.args.parallelism, len(slices.Concat(stage.Serial...)), g.provisioners(p)),
		JSONInto: io.MultiWriter(&stream, cmp.Or[io.Writer](g.jsonInto, io.Discard)),
	})
	err = errors.Join(deploys.Close(), g.Fault.At("apply.done")) // waits for deploys that OpenTofu left running
	serr := g.state.SaveRejected()
	if failure != nil || err != nil || serr != nil {
		progress = tofu.ReadProgress(stream.Bytes())
	}
	if serr != nil || failure == nil {
		return progress, errors.Join(err, serr)
	}
	nothingDone := err == nil && ctx.Err() == nil && g.state.StoredCount() == writes
	if nothingDone && p.State != "" && p.State != version(g.state.Served()) {
		return progress, tfhosts.WithExit(tfhosts.ExitFailed, staleHint, errStale)
	}
	return progress, errors.Join(err, g.explain(ctx, failure))
}

// maxProvisioners limits the hosts that are changed or watched at once. Each has a process and a connection.
const maxProvisioners = 128

// provisioners returns how many provisioners OpenTofu has to run at once, so that the next deploy can begin while a host watches its
// services. The slots limit the deploys, and the provider its steps. Nothing could limit other resources, so many of those rule it out.
func (g *graph) provisioners(p *proposal.Proposal) int {
	others := proposal.Where(p.Of(proposal.Resource), func(c proposal.Change) bool { return c.Action != "" })
	if !g.watchesWithoutSlot() || len(others) > g.args.parallelism {
		return 0
	}
	return min(len(proposal.Where(p.Changes, proposal.Change.Deploys)), maxProvisioners)
}

// serialSteps returns provider.Stage.Serial: the hosts of steps with serial = true take their turns in the natural order of their keys.
func (g *graph) serialSteps(p *proposal.Proposal) [][]map[string]any {
	serial := proposal.Where(p.Of(proposal.Step), func(c proposal.Change) bool { return c.Action != "" && c.After["serial"] == true })
	// A host that waits for its turn counts against the parallelism of OpenTofu. The provider can limit its own steps, but not the
	// nodes and the other resources.
	hasOthers := len(p.Of(proposal.System))+len(p.Of(proposal.Resource)) > 0
	if hasOthers && len(serial) > g.args.parallelism {
		g.Events.Warn("serial", fmt.Sprintf("steps with serial = true run on one host at a time, but in no fixed order, because the plan also changes "+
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

// applyEmpty applies a plan that changes no resource.
func (g *graph) applyEmpty(ctx context.Context, p *proposal.Proposal) error {
	_, err := g.applyPlan(ctx, p, provider.Stage{}, func(_ context.Context, name string, _ tfhosts.Node) tfhosts.Verdict { return droppedVerdict(name) })
	return err
}

// storeRefresh stores outputs and moved blocks, and changes nothing else. It keeps to the hosts of a scope, because outputs must not see
// nodes that were not evaluated.
func (g *graph) storeRefresh(ctx context.Context, within fleet.Scope) error {
	scope := fleet.Scope{RefreshOnly: true, Only: within.Only, Except: within.Except}
	planned, err := g.plan(ctx, planning{scope: scope, needsDetails: noDetails})
	if err != nil {
		return err
	}
	return g.applyEmpty(ctx, g.proposalOf(scope, planned))
}

// recordPlan is state.RecordPlan for a plan that was read.
func (g *graph) recordPlan(planned *tofu.Planned, done bool) error {
	if !planned.IsComplete {
		return nil
	}
	return g.state.RecordPlan(planned, g.tofu.MayEncrypt(), done)
}
