package bootstrap

import (
	"context"
	"io"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Display prints the results of a run. It alone knows the output device, so a run does the same for a
// terminal as for a log.
type Display interface {
	Plan(w io.Writer, plan tfhosts.Plan) error
	Status(w io.Writer, seen tfhosts.StatusResult) error
	// Verdicts also prints the group of each node, unless group is nil.
	Verdicts(w io.Writer, all map[string]tfhosts.Verdict, group func(node string) string) error
	// Outputs prints a document in the form of "tofu output -json".
	Outputs(w io.Writer, doc []byte) error
}

// planOutput returns the writer for the description of a plan. It is the result of the verb plan, unless -json
// asks for OpenTofu's objects. For other verbs it is a message.
func (r *run) planOutput() io.Writer {
	if r.req.Verb.Name == "plan" && !IsFlagOn(r.req.Args, "json", false) {
		return r.env.Stdout
	}
	return r.env.Stderr
}

// buildsSystems reports whether the run builds the systems that it would deploy.
func (req *Request) buildsSystems() bool {
	return req.Verb.Name != "plan" || req.BuildPlan || req.WhatRestarts
}

// buildAndShow builds the systems of a proposal, and prints its table and the order of its stages. The verb plan builds only if it is
// asked to. It returns the final stages.
func (r *run) buildAndShow(ctx context.Context, p *proposal.Proposal, stages []schedule.Stage, earlier *approved) ([]schedule.Stage, error) {
	if r.req.buildsSystems() {
		if err := r.systems.Build(ctx, r.nodes.Only(firstSystems(p, stages)), r.loaded.Setup.Runner.Limits.Build); err != nil {
			return nil, err
		}
	}
	p.Needs = append(p.Needs, r.gatherer().NeedsOfSystems(p)...)
	table := r.view().Table(ctx, p)
	p.Rows = table.Nodes
	if r.req.ShowEdits {
		table.Edits = r.systems.Edits(ctx, r.nodes, table.Nodes, r.loaded.Driver)
	}
	stages, err := schedule.Of(p, r.policy(p))
	if err != nil || earlier.hasShown(p) {
		return stages, err
	}
	if earlier.followsResources() {
		r.env.Events.Notice("your resources have changed; this is the new plan for the hosts")
	}
	if err := r.env.Display.Plan(r.planOutput(), table); err != nil {
		return nil, err
	}
	r.view().WarnOfInhibitors(p)
	if r.req.WhatRestarts {
		if err := r.env.Fault.At("plan.restarts"); err != nil {
			return nil, err
		}
		r.copyAhead(ctx, p, p.Deployed())
		r.newDeployer(p).ShowRestarts(ctx, p.Deployed())
	}
	r.view().ShowOrder(p, stages)
	return stages, nil
}

// firstSystems returns the nodes whose systems are built before the question. The first cycle of a bootstrap does not wait for the builds of
// the second.
func firstSystems(p *proposal.Proposal, stages []schedule.Stage) []string {
	if len(stages) < 2 || stages[1].Kind != schedule.Move {
		return p.Deployed()
	}
	return slices.DeleteFunc(p.Deployed(), func(name string) bool { return !slices.Contains(proposal.HostsOf(stages[0].Changes), name) })
}

// checkBuilds returns how many systems do not build. It ends the run if nothing else is left, or if a machine would be lost for them.
func (r *run) checkBuilds(ctx context.Context, p *proposal.Proposal, stages []schedule.Stage) (unbuilt int, _ error) {
	if err := r.checkReplacements(p); err != nil {
		return 0, err
	}
	var failed []string
	for _, name := range firstSystems(p, stages) {
		if r.systems.Built(r.nodes[name].ConfigIdentity).Err != nil {
			failed = append(failed, name)
		}
	}
	canSucceed := func(c proposal.Change) bool {
		isOfSystem := c.Deploys() || c.WithSystem
		return !isOfSystem || !slices.Contains(failed, c.Host)
	}
	for _, st := range stages {
		if st.Kind == schedule.Move {
			break
		}
		if slices.ContainsFunc(st.Changes, canSucceed) {
			return len(failed), nil
		}
	}
	for _, name := range failed { // they get their verdicts; applying the plan would only taint them
		r.newDeployer(p).System(ctx, r.nodes[name])
	}
	if len(failed) == 0 {
		return 0, nil
	}
	return len(failed), tfhosts.WithExit(tfhosts.ExitNodesFailed, "fix the errors above, then run the same command again", schedule.ErrNothingBuilds)
}
