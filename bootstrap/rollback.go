package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/rollback"
	"fediversity.eu/tf-hosts/bootstrap/schedule"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Rollback returns the nodes of On and OnFailed to other systems on their hosts: to, which is a generation or a store path, or by default the
// ones that they ran before. See package rollback.
//
// Of the environment, it uses StateDir, Display, Stderr, Events and Fault.
func Rollback(ctx context.Context, cfg Config, to string) error {
	r, err := newRollback(cfg)
	if err != nil {
		return err
	}
	if err := rollback.CheckTo(to, tfhosts.SortedNames(r.Nodes)); err != nil {
		return err
	}
	answers, err := r.Ask(ctx)
	if err != nil {
		return err
	}
	if cfg.OnFailed {
		maps.DeleteFunc(answers, func(_ string, seen tfhosts.Observed) bool { return !decide.RunsFailedDeploy(seen) })
	}
	if cfg.OnFailed && len(answers) == 0 {
		cfg.Events.Notice("no host that answers runs a system whose deploy has failed: nothing to do")
	}
	targets, err := r.Previous(ctx, answers, to)
	if err != nil {
		return err
	}
	r.Restore(ctx, targets)
	return finishRollback(ctx, cfg, r.Report, nil)
}

// RollbackBefore undoes a run and all later ones on the nodes of On, or on all nodes. If run is "", that is the first apply of their last release;
// ofSteps are then the histories of the hosts of circuits, as far as they are known. It first shows the targets, and calls Ask unless that is nil.
func RollbackBefore(ctx context.Context, cfg Config, run string, ofSteps []decide.History) error {
	r, err := newRollback(cfg)
	if err != nil {
		return err
	}
	answers, err := r.Ask(ctx)
	if err != nil {
		return err
	}
	if run == "" {
		if run, err = r.Last(answers, ofSteps); err != nil {
			return finishRollback(ctx, cfg, r.Report, err)
		}
	}
	targets, err := r.Before(run, answers)
	if err != nil || len(targets) == 0 {
		return finishRollback(ctx, cfg, r.Report, err)
	}

	var plan tfhosts.Plan
	for _, t := range targets {
		diff := tfhosts.Diff{Old: t.From, New: t.To}
		plan.Nodes = append(plan.Nodes, tfhosts.PlannedNode{Name: t.Node, Returns: true, Diff: diff})
		cfg.Events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Node: t.Node, Op: "plan", Message: "returns to " + t.To})
	}
	if err := cfg.Display.Plan(cfg.Stderr, plan); err != nil {
		return err
	}
	if cfg.Ask != nil {
		if err := approval.Agree(cfg.Ask, "roll back "+english.Plural(len(targets), "node", "")+"?"); err != nil {
			return err
		}
	}
	r.Restore(ctx, targets)
	return finishRollback(ctx, cfg, r.Report, r.CheckEnded(ctx, run, answers))
}

// StepHistories returns what the hosts of the circuits have recorded about the applies of one state. Only OpenTofu can find those hosts, and a
// rollback must work without it, so a failure is only a warning.
func StepHistories(ctx context.Context, cfg Config, state string) []decide.History {
	if !mayHaveSteps(cfg.Setup) {
		return nil
	}
	cfg.Stderr = io.Discard
	if _, err := cfg.planHosts(ctx, false); err != nil {
		cfg.Events.Warn("steps", "cannot see whether a later apply has changed only steps: "+err.Error())
	}
	all := gather.HistoriesOfAllSteps(ctx, cfg.Steps.History, cfg.Events)
	for i, h := range all { // several projects can have steps on a host
		all[i].Entries = slices.DeleteFunc(h.Entries, func(e tfhosts.HistoryEntry) bool { return e.State != state })
	}
	return all
}

func newRollback(cfg Config) (_ rollback.Rollback, err error) {
	names := tfhosts.SortedNames(cfg.Setup.Nodes)
	if len(cfg.On) > 0 {
		names, err = SelectNodes(cfg.Setup, cfg.On)
	}
	return rollback.Rollback{
		Hosts:    cfg.Driver,
		Nodes:    nodes.Of(cfg.Setup).Only(names),
		On:       cfg.On,
		Origin:   cfg.Origin,
		AtOnce:   cfg.Setup.Runner.AtOnce(),
		MayBeOff: func(node string) bool { return cfg.Setup.MayBeOff(node, cfg.On) },
		Report:   &schedule.Report{},
		Events:   cfg.Events,
	}, err
}

// finishRollback prints and records the verdicts, and returns an error with everything that failed.
func finishRollback(ctx context.Context, cfg Config, report *schedule.Report, failure error) error {
	verdicts := report.Nodes()
	if len(verdicts) == 0 {
		return failure
	}
	var failed, degraded []string
	isPaused := false
	for _, name := range tfhosts.SortedNames(verdicts) {
		v := verdicts[name]
		switch {
		case !v.IsError(), v.Status == tfhosts.NotStarted:
		case v.Status == tfhosts.Degraded && len(v.FailedUnits) > 0:
			degraded = append(degraded, name)
		default:
			failed = append(failed, name)
		}
		if v.Status == tfhosts.NotStarted && failure == nil {
			failure = tfhosts.Interrupted(ctx, "during the rollback")
		}
		if slices.Contains([]tfhosts.Status{tfhosts.Restored, tfhosts.RebootPending, tfhosts.Degraded}, v.Status) {
			isPaused = true
		}
	}
	if len(failed) > 0 && tfhosts.ExitCodeOf(failure) != tfhosts.ExitNodesFailed {
		failure = errors.Join(failure, tfhosts.WithExit(tfhosts.ExitNodesFailed, "", fmt.Errorf("the rollback failed on %s", tfhosts.ListHosts(failed))))
	}
	if len(degraded) > 0 {
		failure = errors.Join(failure, tfhosts.WithExit(tfhosts.ExitNodesFailed, "", fmt.Errorf("the earlier system is back, but units fail on %s", tfhosts.ListHosts(degraded))))
	}
	cfg.Events.WarnOf("verdict", recordRollback(cfg, verdicts, tfhosts.ExitCodeOf(failure)))
	cfg.Events.Phase("verdict", "")
	failure = errors.Join(failure, cfg.Display.Verdicts(cfg.Stderr, verdicts, nil))
	if isPaused {
		cfg.Events.Warn("rollback", "deploys are paused until you revert the release, or apply its fix with --allow resume")
	}
	return failure
}

// recordRollback adds verdicts to verdict.json. It does not wait for the lock of the working directory, so an apply that ends at the same moment may
// drop them again.
func recordRollback(cfg Config, verdicts map[string]tfhosts.Verdict, code int) error {
	path := workdir.Path(cfg.StateDir, cfg.Setup.Backend.Address)
	if err := workdir.MakePrivate(path); err != nil {
		return err
	}
	first := slices.MinFunc(slices.Collect(maps.Values(verdicts)), func(a, b tfhosts.Verdict) int { return a.Started.Compare(b.Started) })
	return workdir.UpdateRecord(path, cfg.Events, cfg.Fault, func(record *workdir.Record) {
		record.Run = workdir.NewRunID(first.Started)
		record.Verb = "rollback"
		record.ExitCode = code
		record.Started = first.Started
		record.NotBegun = nil
		for name, v := range verdicts {
			record.Nodes[name] = workdir.NodeRecord{Run: record.Run, Verdict: v}
		}
	})
}
