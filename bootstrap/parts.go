package bootstrap

import (
	"context"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/deploy"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/preview"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/rollout"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/selection"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// The parts in this file are made when they are needed, because a run may read its setup again.

func (r *run) gatherRequest() gather.Request {
	plans := r.req.Verb.Name == "apply" || r.req.Verb.Name == "plan"
	return gather.Request{
		Verb:            r.req.Verb.Name,
		Origin:          r.req.Origin,
		On:              r.req.On,
		Redeploy:        r.req.Redeploy,
		Install:         r.req.Install,
		OnFailed:        r.req.OnFailed,
		SkipUnreachable: r.req.SkipUnreachable,
		AsksAll:         plans && !r.args.scope.SkipRefresh && r.args.scope.Updates(),
		FromSavedPlan:   r.args.savedPlan != "",
	}
}

func (r *run) stateCheck() gather.StateCheck {
	return gather.StateCheck{
		State:     r.state,
		Place:     r.state.Place,
		Coverage:  r.state.Coverage,
		Address:   r.req.Origin.State,
		Group:     r.loaded.Setup.Group,
		Self:      r.loaded.Setup.Self,
		AllowLost: r.req.AllowLost,
		OnlyWarns: r.req.Verb.Name == "plan" && !r.args.detailedExitcode,
		Nodes:     r.nodes,
		Survey:    r.survey,
		Events:    r.env.Events,

		MoreThanNodes: r.tofu.HasMoreThanNodes(),
	}
}

func (r *run) gatherer() gather.Gatherer {
	g := gather.Gatherer{
		Request:    r.gatherRequest(),
		Setup:      r.loaded.Setup,
		Nodes:      r.nodes,
		Systems:    r.systems,
		State:      r.state,
		Session:    r.session,
		StateCheck: r.stateCheck(),
		Survey:     r.survey,
		Hosts:      r.loaded.Driver,
		Histories:  r.histories,
		Approver:   r.approver,
		Report:     r.report,
		Events:     r.env.Events,
	}
	if r.tofu.ServesSteps() {
		g.Steps = r.loaded.Steps.History
	}
	return g
}

func (r *run) selector() selection.Selector {
	return selection.Selector{
		Request:     r.gatherRequest(),
		Waves:       r.args.waves,
		Setup:       r.loaded.Setup,
		Nodes:       r.nodes,
		HasAllNodes: r.hasAllNodes,
		HasCircuits: r.tofu.HasCircuits(),
		Gatherer:    r.gatherer(),
		Survey:      r.survey,
		Session:     r.session,
		Machines:    r.machines,
		Steps:       r.loaded.Steps,
		Report:      r.report,
		Events:      r.env.Events,
	}
}

func (r *run) view() preview.View {
	v := preview.View{
		Verb:           r.req.Verb.Name,
		HasHealthCheck: r.req.HealthCheck != "",
		Setup:          r.loaded.Setup,
		Nodes:          r.nodes,
		Skipped:        r.report.Skipped,
		Systems:        r.systems,
		Machines:       r.machines,
		Closures:       r.survey.Closures,
		Events:         r.env.Events,
	}
	if r.tofu.ServesSteps() {
		v.Steps = r.loaded.Steps.Previews
	}
	return v
}

func (r *run) newDeployer(p *proposal.Proposal) *deploy.Deployer {
	g := r.gatherer()
	origin := r.req.Origin
	origin.Run = r.report.Run
	origin.Also = proposal.BesidesSystems(slices.Concat(r.report.Begun, p.Changes))
	return deploy.New(deploy.Config{
		Runner: r.loaded.Driver, Nodes: r.nodes, Decisions: p.Decisions, Origin: origin, Built: r.systems.Built, Copies: r.copies,
		Slots: r.env.DeploySlots, Failures: r.env.Failures, Tolerated: r.policy(p).Tolerated(p), Silence: r.survey.Silence,
		RebootsAtOnce: r.args.rebootsAtOnce, Report: r.report, Events: r.env.Events,
		Authorize: func(ctx context.Context, req *runner.Request) *tfhosts.Verdict {
			r.machines.AddConsent(req)
			return g.Authorize(ctx, p, req)
		},
	})
}

func (r *run) newRollout(p *proposal.Proposal, stages []schedule.Stage) *rollout.Rollout {
	cfg := rollout.Config{
		Setup: r.loaded.Setup, State: r.state, Deployer: r.newDeployer(p), Approver: r.approver, HealthCheck: r.req.healthCheck(),
		OnlyReboots: r.req.Verb.Name == "reboot", Report: r.report, Stderr: r.env.Stderr, Events: r.env.Events, Fault: r.env.Fault,
		AskAgain: func(ctx context.Context, names []string, isOld bool) {
			r.survey.AskAgain(ctx, r.nodes.Only(names), isOld)
		},
		FromSavedPlan:    r.args.savedPlan != "",
		IsSaved:          r.args.savedPlan != "" && p.Plan.File == r.args.savedPlan,
		LeaveSavedPlan:   func(ctx context.Context) error { return r.leaveSavedPlan(ctx, p) },
		ReadDependencies: func(ctx context.Context) error { return r.readDependencies(ctx, p) },
	}
	cfg.Origin = r.req.Origin
	cfg.Origin.Run = r.report.Run
	if r.tofu.ServesSteps() {
		cfg.Steps = r.loaded.Steps
	}
	return rollout.New(cfg, r.session, p, stages, r.policy(p))
}
