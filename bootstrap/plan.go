package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"io"

	"fediversity.eu/tf-hosts/bootstrap/workspace"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// plan shows what an apply would change. The output of OpenTofu goes to Config.Stdout.
func (s *session) plan(ctx context.Context) error {
	if err := s.addInstalls(); err != nil {
		return err
	}
	if err := s.selectHosts(ctx); err != nil {
		return err
	}
	o, hasFiles := s.planOptions(s.args.flags), len(s.Setup.Circuits) > 0
	if o.Out, o.Shown = s.args.out, s.args.out == ""; o.Shown && (hasFiles || s.mayHaveJobs() || s.changesMachines()) { // only a plan file contains the changes of files, and all its nodes
		o.Out = s.tofu.NewPlan()
	}
	summary, err := s.tofu.Plan(ctx, o, s.Stdout)
	if err != nil {
		return s.explain(ctx, err)
	}
	planned := &tofu.Planned{Covers: tfhosts.SortedNames(s.fleet.nodes)}
	if s.changesMachines() && workspace.IsFile(o.Out) {
		read, changes, err := s.plannedMachines(ctx, o.Out, summary.Changes)
		if err != nil {
			return err
		}
		if len(changes)+len(s.awaiting()) == 0 && len(s.fleet.unevaluated) > 0 {
			return s.fleet.evaluationFailure(s.fleet.unevaluated)
		}
		s.made, summary.Changes = &madePlan{file: o.Out, planned: read}, summary.Changes || len(changes) > 0
	}
	if (hasFiles && summary.Changes || s.mayHaveJobs()) && workspace.IsFile(o.Out) { // reading the plan of 3000 steps takes seconds
		if planned, err = s.readPlan(ctx, o.Out); err != nil {
			return err
		}
		if err := s.state.CheckPlan(planned); err != nil {
			return err
		}
		if err := s.showCircuits(ctx, planned, s.args.flags); err != nil {
			return err
		}
	}
	if err := s.compareKeys(ctx, planned.Covers); err != nil {
		return err
	}
	if !o.Shown && workspace.IsFile(o.Out) {
		if err := errors.Join(s.noteState(o.Out), s.noteDestroy(o.Out), s.saveKeys(o.Out), s.saveInstalls(o.Out)); err != nil {
			return err
		}
	}
	if err := s.showNodeChanges(ctx, summary.Nodes, planned); err != nil {
		return err
	}
	if !o.Shown && workspace.IsFile(o.Out) {
		if len(s.fleet.machines) > 0 {
			err = s.saveFirstRound(ctx, o, planned)
		} else {
			err = s.saveReboots(o.Out, planned)
		}
		if err != nil {
			return err
		}
	}
	if (summary.Changes || len(s.fleet.jobs(planned)) > 0) && s.args.detailedExitcode {
		return tfhosts.Exit(tfhosts.ExitChanges)
	}
	return nil
}

// planOptions returns the options for a plan of the verb with these flags.
func (s *session) planOptions(flags []string) workspace.PlanOptions {
	return workspace.PlanOptions{Flags: flags, PlanOptions: tofu.PlanOptions{
		Destroy:     s.Verb.Name == "destroy" && IsFlagOn(flags, "refresh-only", false) == IsFlagOn(s.args.flags, "refresh-only", false), // not in storeRefresh
		RefreshOnly: IsFlagOn(flags, "refresh-only", s.Verb.Name == "drift"),
		Parallelism: s.args.planParallelism, JSONInto: s.jsonInto,
		// A plan must not block an apply, so it takes no lock. It reads the state in a single
		// request, and OpenTofu checks whether a saved plan is stale before it applies it.
		Lock: s.Verb.Writes || s.args.lock,
	}}
}

// makePlan saves a new plan in the directory of the run, and reports whether it changes anything. If stdout is nil, the
// text of the plan is shown only after a failure.
func (s *session) makePlan(ctx context.Context, flags []string, stdout io.Writer) (file string, changes bool, err error) {
	o := s.planOptions(flags)
	o.Out = s.tofu.NewPlan()
	summary, err := s.tofu.Plan(ctx, o, stdout)
	if err == nil {
		err = s.noteState(o.Out)
	}
	return o.Out, summary.Changes, s.explain(ctx, err)
}

func (s *session) readPlan(ctx context.Context, file string) (*tofu.Planned, error) {
	if m := s.made; m != nil && m.file == file && m.planned != nil {
		return m.planned, nil
	}
	planned, err := s.tofu.ReadPlan(ctx, file)
	return planned, s.explain(ctx, err)
}

// planQuietly makes and reads a plan without showing it.
func (s *session) planQuietly(ctx context.Context, flags []string) (file string, _ *tofu.Planned, err error) {
	if file, _, err = s.makePlan(ctx, flags, nil); err != nil {
		return "", nil, err
	}
	planned, err := s.readPlan(ctx, file)
	return file, planned, err
}

// showNodeChanges shows what a plan changes on the nodes. planned has the changes of other resources.
func (s *session) showNodeChanges(ctx context.Context, changes []tofu.NodeChange, planned *tofu.Planned) error {
	body, err := s.readableState(ctx)
	if err != nil {
		return err
	}
	if err := s.fleet.nodes.Complete(changes, body); err != nil {
		return err
	}
	changes = s.fleet.forDisplay(changes)
	planned.Nodes = changes
	if err := s.checkHosts(ctx, planned); err != nil {
		return err
	}
	var notBuilt error
	if s.BuildPlan || s.WhatRestarts {
		notBuilt = s.fleet.build(ctx, changes)
	}
	s.fleet.warn("roots", s.fleet.savePlanned(changes)) // also after a failed build, because their derivations are GC roots
	if notBuilt != nil {
		return notBuilt
	}
	if err := s.fleet.show(ctx, planned, s.args.flags); err != nil {
		return err
	}
	var failed []error
	for _, id := range tfhosts.SortedNames(s.fleet.built) {
		if err := s.fleet.built[id].Err; err != nil {
			failed = append(failed, err)
		}
	}
	if len(failed) > 0 {
		return fmt.Errorf("%d of %d systems do not build: %w", len(failed), len(s.fleet.built), errors.Join(failed...))
	}
	return nil
}
