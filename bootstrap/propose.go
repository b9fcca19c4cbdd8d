package bootstrap

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/machines"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// propose returns everything that the run is going to do in a scope. It prints the text of the plan and the changes of circuits.
// earlier is nil unless the proposal continues or replaces an approved one.
func (r *run) propose(ctx context.Context, scope fleet.Scope, earlier *approved) (*proposal.Proposal, error) {
	if r.req.Verb.Name == "reboot" {
		p, err := r.gatherer().ProposeReboots(ctx, scope)
		if err == nil { // they stop other groups too, even if this one has nothing to reboot
			r.env.Failures.AddNodes(schedule.Unrecovered(p)...)
		}
		return p, err
	}
	p, err := r.proposeGraph(ctx, scope, earlier)
	if err != nil {
		return nil, err
	}
	if err := r.proposeMachines(ctx, p); err != nil {
		return nil, err
	}
	if err := r.checkDespiteFlake(ctx, p); err != nil {
		return nil, err
	}
	if err := checkGraph(r, p, r.machines.Awaiting()); err != nil {
		return nil, err
	}
	if p.Plan.IsComplete && !earlier.hasShownGraph(p) {
		show := func(planned *tofu.Planned) error { return r.tofu.ShowCircuits(r.planOutput(), planned) }
		if err := r.view().ShowCircuits(ctx, p, show); err != nil {
			return nil, err
		}
	}
	if r.session.UsesSavedPlan() {
		if err := r.checkSavedNodes(ctx, p); err != nil {
			return nil, err
		}
	}
	if r.req.Verb.Name != "plan" {
		r.nodes.FollowPlan(p.Plan.Nodes)
	}
	if err := r.gatherer().AddDecisions(ctx, p, r.policy(p)); err != nil { // before the build, because a key may need a passphrase
		return nil, err
	}
	if r.machines.IsUpdated(scope) && !r.machines.IsDone {
		silent := r.session.SilentHosts()
		p.AddUpdates(r.loaded.Setup, func(name string) bool {
			return p.Decisions[name].Status != "" || silent[provider.MachineAddress(r.loaded.Setup.Machines[name])]
		})
	}
	if err := r.putResourcesFirst(ctx, p); err != nil {
		return nil, err
	}
	if r.machines.Failure != nil && earlier.followsResources() && len(earlier.proposal.Note().Check(p)) > 0 {
		return nil, errors.New("no host was changed, because a resource has failed, and a key now differs from the plan")
	}
	if r.args.savedPlan != "" && earlier.needsNoteCheck() {
		return p, checkSavedNote(r, p)
	}
	return p, nil
}

// proposeGraph returns the changes that OpenTofu plans, or those of the saved plan.
func (r *run) proposeGraph(ctx context.Context, scope fleet.Scope, earlier *approved) (*proposal.Proposal, error) {
	if r.args.savedPlan != "" && earlier == nil {
		p, err := readSavedPlan(ctx, r, scope)
		if err == nil && len(r.args.note.Digests(proposal.Machine)) > 0 { // it has placeholders, and is never applied as it is
			err = r.leaveSavedPlan(ctx, p)
		}
		return p, err
	}
	// Only a plan that was read has the changes of circuits and machines, and the nodes that a target depends on.
	_, knowsNodes := scope.Nodes(tfhosts.SortedNames(r.nodes))
	lacksNodes := !knowsNodes && (r.gatherRequest().AsksAll || r.gatherer().MayHaveJobs())
	hasFiles := len(r.loaded.Setup.Circuits) > 0
	how := session.Planning{Scope: scope, Text: r.env.Stderr, Out: r.args.out}
	how.NeedsDetails = func(hasChanges bool) bool {
		showsChanges := hasChanges && (hasFiles || r.req.Verb.Name != "plan")
		isCompared := earlier != nil && len(earlier.due.Changes) > 0
		needsHosts := lacksNodes || r.req.HealthCheck != ""
		if showsChanges || isCompared || needsHosts {
			return true
		}
		return r.machines.MayDiffer(ctx, scope)
	}
	if r.machines.MayChange(scope) {
		how.GoneMachines = r.machines.Gone
	}
	if r.req.Verb.Name == "plan" {
		how.Text = r.env.Stdout
		how.Unsaved = !hasFiles && !lacksNodes
	}
	if len(r.report.Begun) > 0 {
		return r.planRest(ctx, how, earlier)
	}
	return r.plan(ctx, how)
}

// planRest makes a plan after the run has changed something. Under OpenTofu, each resource changes once in an apply, so the plan leaves out
// those that would change again.
func (r *run) planRest(ctx context.Context, how session.Planning, earlier *approved) (p *proposal.Proposal, err error) {
	var text bytes.Buffer
	how.Text = &text
	defer func() {
		if err != nil || !earlier.hasShownGraph(p) {
			_, unprinted := text.WriteTo(r.env.Stderr)
			err = errors.Join(err, unprinted)
		}
	}()
	if p, err = r.plan(ctx, how); err != nil {
		return nil, err
	}
	repeated := p.Repeats(r.report.Begun)
	if len(repeated) == 0 || len(machines.Lost(r.loaded.Setup, p.Plan)) > 0 { // proposeMachines refuses that
		return p, nil
	}
	graph, err := r.session.Graph(ctx)
	if err != nil {
		return nil, err
	}
	text.Reset()
	how.Scope = p.ScopeWithout(repeated, graph)
	return r.plan(ctx, how)
}

func (r *run) plan(ctx context.Context, how session.Planning) (*proposal.Proposal, error) {
	planned, err := r.session.Plan(ctx, how)
	if err != nil {
		return nil, err
	}
	p := r.session.ProposalOf(how.Scope, planned)
	p.State = r.session.Version()
	return p, nil
}

// checkGraph refuses a plan that must not be applied, whatever the user allows. awaiting are the nodes that have no address yet.
func checkGraph(r *run, p *proposal.Proposal, awaiting []string) error {
	if strays := p.Strays(); len(strays) > 0 {
		return approval.ErrForeign(strays)
	}
	if p.Plan.IsComplete {
		if err := r.state.CheckPlan(p.Plan); err != nil {
			return err
		}
	}
	if r.req.Verb.Name == "plan" {
		return nil
	}
	if r.req.Verb.Name == "apply" && removesServer(r.loaded.Setup, p.Plan) {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("put the node back into the setup file; to remove the whole fleet, which first moves the state to this machine", tfhosts.Cmd("destroy")),
			fmt.Errorf("the plan removes %q, which runs the state server", r.loaded.Setup.Self.Node))
	}
	if len(p.Machines) > 0 { // the rest is planned again
		return nil
	}
	for _, c := range p.Pending() {
		if name := c.Placeholder(awaiting); name != "" {
			_, err := r.nodes[name].Entry()
			return fmt.Errorf("%s needs an address: %w", c.Address, err)
		}
	}
	for _, c := range p.Plan.Nodes {
		if !c.Deploys || c.Unknown {
			continue
		}
		if slices.Contains(awaiting, c.Name) {
			_, err := r.nodes[c.Name].Entry()
			return err
		}
		if c.After.NixosConf != "" && c.After.ConfigIdentity == "" { // see evaluate
			return tfhosts.WithExit(tfhosts.ExitFailed, "make a plan without --on", fmt.Errorf("the plan deploys %q, whose system was not evaluated", c.Name))
		}
	}
	return nil
}

// applyUnchanged ends a run without changes. It applies the plan if OpenTofu may still have something to store: a new encryption, or
// the dependencies and lifecycle settings of the user's own resources, which decide how they are destroyed later.
func (r *run) applyUnchanged(ctx context.Context, p *proposal.Proposal) (err error) {
	state := r.state.Served()
	mayEncrypt := r.tofu.MayEncrypt()
	if state == nil || p.Plan.File == "" {
		return nil
	}
	needsRecord := mayEncrypt || len(r.loaded.Setup.Circuits) > 0
	if r.req.Verb.Name == "apply" && needsRecord && !r.state.HasRecordedPlan(mayEncrypt) {
		planned := p.Plan
		if !planned.IsComplete {
			if planned, err = r.tofu.ReadPlan(ctx, planned.File); err != nil {
				return r.session.Explain(ctx, err)
			}
		}
		if err := r.session.RecordPlan(planned, true); err != nil {
			return err
		}
	}
	out := r.newRollout(p, nil)
	isOwn := func(r gjson.Result) bool {
		return r.Raw != `["terraform_data","nixos"]` && !strings.HasPrefix(r.Get("0").Str, steps.ResourcePrefix)
	}
	if mayEncrypt || slices.ContainsFunc(gjson.GetBytes(state, "resources.#.[type,name,module]").Array(), isOwn) {
		err = r.session.ApplyEmpty(ctx, p)
		out.ConfirmSteps(ctx, err == nil)
	}
	out.ConfirmSteps(ctx, false)
	return err
}

// removesServer reports whether a plan removes the node that runs the state server.
func removesServer(s *tfhosts.Setup, planned *tofu.Planned) bool {
	return s.Self != nil && slices.ContainsFunc(planned.Nodes, func(c tofu.NodeChange) bool { return c.Leaves && c.Name == s.Self.Node })
}
