package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// The user's resources may write files that systems, keys and steps read. The hosts get those files in the same apply.

// putResourcesFirst moves the resources that need no host to the stage of machines. If machines change, that stage has them anyway.
func (r *run) putResourcesFirst(ctx context.Context, p *proposal.Proposal) error {
	hasStage := r.machines.IsDone || len(p.Machines) > 0
	if hasStage || !p.Scope.Updates() || !p.MixesResourcesAndHosts() {
		return nil
	}
	graph, err := r.session.Graph(ctx)
	if err != nil {
		return err
	}
	p.PutResourcesFirst(graph)
	if p.Sources == nil { // the user has removed the last resource
		p.Sources = r.readSources(ctx)
	}
	return nil
}

func (r *run) readSources(ctx context.Context) proposal.Sources {
	r.sources = r.checkout.Sources(ctx, r.loaded.Setup.MachinesFile)
	return r.sources
}

// mayHaveNewFiles reports whether the stage of machines may have changed a file that the run has read. Nobody knows all files that Nix or the
// command of a key reads. If a flake has not changed, its second evaluation comes from the cache.
func (r *run) mayHaveNewFiles(ctx context.Context, p *proposal.Proposal) bool {
	return len(p.Machines)+len(p.Updates) > 0 || p.WritesFirst() || !maps.Equal(p.Sources, r.readSources(ctx))
}

// evaluateAgain evaluates the systems after the setup was read again, and connects OpenTofu to them. written are the files that resources may
// have created.
func (r *run) evaluateAgain(ctx context.Context, scope fleet.Scope, written []string) error {
	if err := r.gatherer().BeginSurvey(ctx, scope); err != nil {
		return err
	}
	err := r.evaluate(ctx, scope, true)
	failures := fmt.Sprint(errors.Join(err, systems.JoinFailures(r.nodes, r.systems.Unevaluated())))
	for i, file := range written {
		if !strings.Contains(failures, filepath.Base(file)) { // other files may be secrets
			continue
		}
		r.env.Events.Notice("adding " + file + " to Git, because a flake has only tracked files")
		setup.Track(ctx, file, r.env.Events)
		if err := r.reloadSetup(ctx, false); err != nil {
			return err
		}
		return r.evaluateAgain(ctx, scope, append(written[:i:i], written[i+1:]...))
	}
	if err != nil {
		return err
	}
	r.readSources(ctx) // only now, so that it has an edit during the evaluation
	return r.session.Connect(ctx)
}

// applyWithFiles is the verbs plan and apply. If the hosts cannot be planned because a file is missing, as in a fresh checkout, the resources
// that write files are proposed alone first. unevaluated is such an error of the first evaluation, or nil.
func (r *run) applyWithFiles(ctx context.Context, scope fleet.Scope, unevaluated error) error {
	if r.args.note.LacksHosts {
		err := r.withoutHosts(ctx, func() error { return r.proposeAndApply(ctx, scope) })
		if err != nil {
			return err
		}
		return tfhosts.WithExit(tfhosts.ExitFailed, "make and review a new plan", errors.New("the saved plan has only written files; the hosts could not be planned without them"))
	}
	lack := unevaluated
	if lack == nil {
		lack = r.apply(ctx, scope)
	}
	if !r.mayAwaitFile(scope, lack) {
		return lack
	}
	var resources *proposal.Proposal
	err := r.withoutHosts(ctx, func() error {
		graph, err := r.session.Graph(ctx)
		if err == nil {
			resources, err = r.plan(ctx, session.Planning{Scope: proposal.WithoutHosts(scope, graph)})
		}
		if err != nil {
			return errors.Join(lack, err)
		}
		writers, ok := resources.ScopeOfWriters(graph, r.machines.Awaiting())
		if !ok {
			return lack
		}
		r.env.Events.WarnAbout("", "a file is missing, so the resources that write files go first, and the plan of the hosts follows: "+lack.Error(), nil)
		return r.proposeAndApply(ctx, writers)
	})
	if err != nil || r.req.Verb.Name == "plan" {
		return err
	}
	if err := r.reloadSetup(ctx, false); err != nil {
		return err
	}
	if err := r.evaluateAgain(ctx, scope, resources.Written(r.checkout.Untracked(ctx))); err != nil {
		return err
	}
	if err := r.evaluationFailure(r.machines.Awaiting()); err != nil {
		return err
	}
	return r.apply(ctx, scope)
}

// mayAwaitFile reports whether a run has failed before its first change, for a file that a resource in its scope may write.
func (r *run) mayAwaitFile(scope fleet.Scope, failure error) bool {
	mayWrite := r.tofu.MayHaveResources() && r.req.deploys(scope) && !scope.IsLimited()
	isFirstPlan := r.args.savedPlan == "" && len(r.report.Begun) == 0
	return mayWrite && isFirstPlan && tofu.LacksFile(failure)
}

// withoutHosts calls do with an OpenTofu that can plan the user's resources, although files of systems and steps are missing.
func (r *run) withoutHosts(ctx context.Context, do func() error) error {
	r.session.LeaveOutHosts(true)
	defer r.session.LeaveOutHosts(false)
	if r.state.Place == state.NoBackend {
		if _, err := r.state.BeginFirstCycle(); err != nil {
			return err
		}
	}
	if err := r.session.Connect(ctx); err != nil {
		return err
	}
	return do()
}
