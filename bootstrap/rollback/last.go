package rollback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Last returns the ID of the first apply of the last release. ofSteps are the histories of the hosts of circuits: it may have changed only those. It refuses if a
// node has not answered, because a release that locks us out is only in the histories that we cannot read.
func (r Rollback) Last(answers map[string]tfhosts.Observed, ofSteps []decide.History) (run string, _ error) {
	silent := slices.DeleteFunc(tfhosts.SortedNames(r.Report.Nodes()), func(name string) bool { return slices.Contains(r.Report.Off, name) })
	if len(silent) > 0 {
		hint := tfhosts.Say("a host that nobody can log in to rolls back by itself, so try again in two minutes").
			Or(tfhosts.Advise("or name the apply, as it has printed or as the history shows it", tfhosts.Cmd("rollback", "--before", "RUN")))
		return "", tfhosts.WithExit(tfhosts.ExitNodesFailed, hint.Or(tfhosts.LeaveOut("to undo the last apply of the other nodes", silent, r.On, false)),
			fmt.Errorf("cannot find the last apply, because %s cannot be asked; nothing was changed", tfhosts.ListHosts(silent)))
	}
	var histories []decide.History
	for _, name := range tfhosts.SortedNames(answers) {
		histories = append(histories, decide.History{Host: name, Entries: answers[name].History, IsNode: true})
	}
	witness, last := decide.NewestRun(slices.Concat(histories, ofSteps))
	switch {
	case last == nil:
		return "", tfhosts.WithExit(tfhosts.ExitFailed, byName(), errors.New("no host has an apply in its history"))
	case last.IsUnknown():
		return "", tfhosts.WithExit(tfhosts.ExitFailed, append(tfhosts.Say("update tf-hosts"), byName()...),
			fmt.Errorf("this version of tf-hosts does not understand the last entry in the history of %s; nothing was changed", witness))
	}
	release := decide.Release(last.Origin, histories)
	if len(release) == 1 && last.Is(tfhosts.EntrySteps) {
		return "", errNoSystem(last, "steps, such as those on "+witness)
	}
	r.mentionApplyBefore(release[0], histories)
	return release[0].Run, nil
}

// mentionApplyBefore names the apply before the first one of a release, if the histories cannot show whether it belongs to that release: it may
// have failed on a node that --on leaves out, or have given the same uncommitted files to other nodes.
func (r Rollback) mentionApplyBefore(first tfhosts.Origin, histories []decide.History) {
	var earlier []decide.History
	for _, h := range histories {
		since := decide.Since(h.Entries, first.Run)
		isUntouched := !slices.ContainsFunc(since, decide.IsAttempt)
		if len(r.On) > 0 || isUntouched && !first.IsSameCommit(first) {
			earlier = append(earlier, decide.History{Host: h.Host, Entries: h.Entries[:len(h.Entries)-len(since)]})
		}
	}
	if host, e := decide.NewestRun(earlier); e != nil {
		r.Events.WarnAbout("", host+" keeps the earlier "+describe(e),
			tfhosts.Advise("if that belongs to the same release", tfhosts.Cmd("rollback", "--before", tfhosts.PlainOr(e.Run, "RUN"))))
	}
}

// Before returns the nodes that still have a system from a run or from a later one, and describes those runs to the user.
func (r Rollback) Before(run string, answers map[string]tfhosts.Observed) (targets []Target, _ error) {
	runs := map[string]*tfhosts.HistoryEntry{}
	var inRun, done []string
	for _, name := range tfhosts.SortedNames(answers) {
		for _, e := range decide.Since(answers[name].History, run) {
			if e.Run == run || decide.IsAttempt(e) {
				runs[e.Run] = &e
			}
		}
		if decide.UndoRun(answers[name], run).WasInRun {
			inRun = append(inRun, name)
		}
	}
	if runs[run] == nil {
		return nil, tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("to list the runs", tfhosts.Cmd("history")),
			fmt.Errorf("no selected node that answers has the run %q in its history; nothing was changed", run))
	}
	if len(inRun) == 0 {
		return nil, errNoSystem(runs[run], cmp.Or(runs[run].Also, "what it has done"))
	}

	for _, id := range slices.Sorted(maps.Keys(runs)) {
		r.Events.Notice("undoing " + describe(runs[id]))
		if also := runs[id].Also; also != "" {
			r.Events.WarnAbout("", "a rollback cannot undo the rest of its plan: "+also, tfhosts.Say("for that, revert the change in your files, and apply"))
		}
	}
	if unseen := tfhosts.SortedNames(r.Report.Nodes()); len(unseen) > 0 {
		r.Events.WarnAbout("", "these nodes are off or do not answer, so their deploys are neither known nor undone: "+tfhosts.ListHosts(unseen),
			tfhosts.Advise("when they answer, repeat the rollback without --last, and with", tfhosts.Flag("--before", tfhosts.PlainOr(run, "RUN"))))
	}
	for _, name := range inRun {
		switch undoing := decide.UndoRun(answers[name], run); {
		case !undoing.IsDue:
			done = append(done, name)
		case undoing.Obstacle != "":
			r.refuse(name, tfhosts.CheckRefused, undoing.Obstacle+"; nothing was changed", chooseGeneration(name))
		default:
			targets = append(targets, Target{Node: name, From: answers[name].Running, To: undoing.To, check: isStillDue(answers[name], run)})
		}
	}
	if len(done) > 0 {
		r.Events.Notice("nothing is left to undo on " + tfhosts.ListHosts(done))
	}
	r.warnOfEarlierFailures(answers, inRun)
	return targets, nil
}

// warnOfEarlierFailures names the nodes that stay failed, because their release is older than the runs that are undone.
func (r Rollback) warnOfEarlierFailures(answers map[string]tfhosts.Observed, inRun []string) {
	failed := slices.DeleteFunc(tfhosts.SortedNames(answers), func(name string) bool {
		return slices.Contains(inRun, name) || !decide.RunsFailedDeploy(answers[name])
	})
	if len(failed) > 0 {
		r.Events.WarnAbout("", "this does not undo an earlier apply, which has failed on "+tfhosts.ListHosts(failed),
			tfhosts.Advise("to undo that too", tfhosts.Cmd("rollback", "--on", strings.Join(failed, ","))))
	}
}

// describe returns the run of an entry. Its time comes from its ID, and not from the clock of a host.
func describe(e *tfhosts.HistoryEntry) string {
	entry := *e
	entry.Time, _ = tfhosts.TimeOfRun(e.Run)
	text := fmt.Sprintf("run %s by %s", e.Run, decide.DescribeRun(&entry))
	if e.Commit == "" {
		return text
	}
	return fmt.Sprintf("%s, from commit %.8s", text, e.Commit)
}

func errNoSystem(e *tfhosts.HistoryEntry, what string) error {
	return tfhosts.WithExit(tfhosts.ExitFailed, append(tfhosts.Say("revert the change in your files, and apply"), byName()...),
		fmt.Errorf("%s changed no system, and a rollback cannot undo %s", describe(e), what))
}

func byName() tfhosts.Hint {
	return tfhosts.Advise("to return some nodes to their previous systems", tfhosts.Cmd("rollback", "NODE..."))
}

// isStillDue returns the check of a target. While the question waits, a colleague may deploy the fix.
func isStillDue(shown tfhosts.Observed, run string) func(tfhosts.Observed) error {
	return func(seen tfhosts.Observed) error {
		wasShown := func(e tfhosts.HistoryEntry) bool { return e.System == seen.Running }
		if seen.Running == decide.UndoRun(shown, run).To || slices.ContainsFunc(decide.Since(shown.History, run), wasShown) {
			return nil
		}
		return errors.New("somebody has changed the host since it was asked")
	}
}

// CheckEnded returns an error if a run has reached more hosts since they gave their answers.
func (r Rollback) CheckEnded(ctx context.Context, run string, answers map[string]tfhosts.Observed) error {
	others := slices.DeleteFunc(tfhosts.SortedNames(answers), func(name string) bool { return decide.UndoRun(answers[name], run).WasInRun })
	var reached []string
	for _, seen := range r.observe(ctx, others) {
		if decide.UndoRun(seen, run).IsDue {
			reached = append(reached, seen.Node)
		}
	}
	if len(reached) == 0 {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, "stop that apply, then run the same command again",
		fmt.Errorf("an apply was still running, and has since reached %s", tfhosts.ListHosts(reached)))
}
