package bootstrap

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/internal/provider"
	"fediversity.eu/tf-hosts/internal/steps"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// propose returns everything that the run is going to do in a scope. It prints the text of the plan and the changes of circuits.
// earlier is nil unless the proposal continues or replaces an approved one.
func (r *run) propose(ctx context.Context, scope fleet.Scope, earlier *approval) (*proposal.Proposal, error) {
	if r.Verb.Name == "reboot" {
		return r.proposeReboots(ctx, scope)
	}
	p, err := r.proposeGraph(ctx, scope, earlier)
	if err != nil {
		return nil, err
	}
	if err := r.machines.addTo(ctx, p, r.systems); err != nil {
		return nil, err
	}
	if err := checkGraph(r.graph, p, r.machines.awaiting()); err != nil {
		return nil, err
	}
	if p.Plan.IsComplete {
		if err := showCircuits(ctx, r.graph, p, r.deployer.startsAfresh(p)); err != nil {
			return nil, err
		}
	}
	if r.nodesInPlan {
		if err := r.checkSavedNodes(ctx, p); err != nil {
			return nil, err
		}
	}
	if r.Verb.Name != "plan" {
		r.nodes.FollowPlan(p.Plan.Nodes)
	}
	if err := r.survey.addTo(ctx, p, r.report.Nodes()); err != nil { // before the build, because a key may need a passphrase
		return nil, err
	}
	if r.machines.isUpdated(scope) && !r.machines.isDone {
		silent := r.silentHosts()
		p.AddUpdates(r.Setup, func(name string) bool {
			return r.survey.answers[name].Status != "" || silent[provider.MachineAddress(r.Setup.Machines[name])]
		})
	}
	r.report.Strayed = tfhosts.SortedNames(r.survey.strayed)
	if r.args.savedPlan != "" && (earlier == nil || earlier.due.IsStale) {
		return p, checkSavedNote(r.graph, p)
	}
	return p, nil
}

// proposeGraph returns the changes that OpenTofu plans, or those of the saved plan.
func (r *run) proposeGraph(ctx context.Context, scope fleet.Scope, earlier *approval) (*proposal.Proposal, error) {
	if r.args.savedPlan != "" && earlier == nil {
		p, err := readSavedPlan(ctx, r.graph, scope)
		if err == nil && len(r.args.note.Digests(proposal.Machine)) > 0 { // it has placeholders, and is never applied as it is
			err = r.leaveSavedPlan(ctx, p)
		}
		return p, err
	}
	// Only a plan that was read has the changes of circuits and machines, and the nodes that a target depends on.
	_, knowsNodes := scope.Nodes(tfhosts.SortedNames(r.nodes))
	lacksNodes := !knowsNodes && (r.survey.asksAll() || r.survey.mayHaveJobs())
	hasFiles := len(r.Setup.Circuits) > 0
	how := planning{scope: scope, text: r.Stderr, out: r.args.out}
	how.needsDetails = func(hasChanges bool) bool {
		showsChanges := hasChanges && (hasFiles || r.Verb.Name != "plan")
		return showsChanges || lacksNodes || earlier != nil && len(earlier.due.Changes) > 0 || r.HealthCheck != "" || r.machines.mayDiffer(ctx, scope)
	}
	if r.machines.mayChange(scope) {
		how.goneMachines = r.machines.gone
	}
	if r.Verb.Name == "plan" {
		how.text, how.unsaved = r.Stdout, !hasFiles && !lacksNodes
	}
	planned, err := r.plan(ctx, how)
	if err != nil {
		return nil, err
	}
	p := r.proposalOf(scope, planned)
	p.State = version(r.state.Served())
	return p, nil
}

// checkGraph refuses a plan that must not be applied, whatever the user allows. awaiting are the nodes that have no address yet.
func checkGraph(g *graph, p *proposal.Proposal, awaiting []string) error {
	if strays := p.Strays(); len(strays) > 0 {
		return errForeign(strays)
	}
	if p.Plan.IsComplete {
		if err := g.state.CheckPlan(p.Plan); err != nil {
			return err
		}
	}
	if g.Verb.Name == "plan" {
		return nil
	}
	if g.Verb.Name == "apply" && removesServer(g.Setup, p.Plan) {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("put the node back into the setup file; to remove the whole fleet, which first moves the state to this machine", tfhosts.Cmd("destroy")),
			fmt.Errorf("the plan removes %q, which runs the state server", g.Setup.Self.Node))
	}
	if len(p.Machines) > 0 { // the rest is planned again
		return nil
	}
	for _, c := range p.Pending() {
		if name := c.Placeholder(awaiting); name != "" {
			_, err := g.nodes[name].Entry()
			return fmt.Errorf("%s needs an address: %w", c.Address, err)
		}
	}
	for _, c := range p.Plan.Nodes {
		if !c.Deploys || c.Unknown {
			continue
		}
		if slices.Contains(awaiting, c.Name) {
			_, err := g.nodes[c.Name].Entry()
			return err
		}
		if c.After.NixosConf != "" && c.After.ConfigIdentity == "" { // see systems.evaluate
			return tfhosts.WithExit(tfhosts.ExitFailed, "make a plan without --on", fmt.Errorf("the plan deploys %q, whose system was not evaluated", c.Name))
		}
	}
	return nil
}

// errForeign returns the error for proposal.Differences.Foreign.
func errForeign(addresses []string) error {
	target, _, _ := strings.Cut(addresses[0], `["`)
	return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("apply that first, on all hosts", tfhosts.Cmd("apply", "-target="+target)),
		fmt.Errorf("OpenTofu cannot plan these hosts without changing others: %s", proposal.List(addresses)))
}

// applyUnchanged ends a run without changes. It applies the plan if OpenTofu may still have something to store: a new encryption, or
// the dependencies and lifecycle settings of the user's own resources, which decide how they are destroyed later.
func (r *run) applyUnchanged(ctx context.Context, p *proposal.Proposal) (err error) {
	state, mayEncrypt := r.state.Served(), r.tofu.MayEncrypt()
	if state == nil || p.Plan.File == "" {
		return nil
	}
	if r.Verb.Name == "apply" && (mayEncrypt || len(r.Setup.Circuits) > 0) && !r.state.HasRecordedPlan(mayEncrypt) {
		planned := p.Plan
		if !planned.IsComplete {
			if planned, err = r.tofu.ReadPlan(ctx, planned.File); err != nil {
				return r.explain(ctx, err)
			}
		}
		if err := r.recordPlan(planned, true); err != nil {
			return err
		}
	}
	isOwn := func(r gjson.Result) bool {
		return r.Raw != `["terraform_data","nixos"]` && !strings.HasPrefix(r.Get("0").Str, steps.ResourcePrefix)
	}
	if mayEncrypt || slices.ContainsFunc(gjson.GetBytes(state, "resources.#.[type,name,module]").Array(), isOwn) {
		err = r.applyEmpty(ctx, p)
		r.confirmSteps(ctx, err == nil)
	}
	r.confirmSteps(ctx, false)
	return err
}

// confirmSteps logs in again on the hosts that steps have changed, which confirms their trials. complete is set if the
// apply has succeeded.
func (r *run) confirmSteps(ctx context.Context, complete bool) {
	if !r.tofu.ServesSteps() {
		return
	}
	for _, v := range r.Steps.Conns.Confirm(ctx, func(string) bool { return complete }) {
		r.addHostVerdict(v.Node, v)
	}
}

// removesServer reports whether a plan removes the node that runs the state server.
func removesServer(s *tfhosts.Setup, planned *tofu.Planned) bool {
	return s.Self != nil && slices.ContainsFunc(planned.Nodes, func(c tofu.NodeChange) bool { return c.Leaves && c.Name == s.Self.Node })
}
