package rollback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/decide"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Last finds the last apply in the answers of the hosts, and describes it to the user. It returns the ID of that run, and the nodes that still have its
// systems. ofSteps are the histories of the hosts of circuits: the last apply may have changed only those.
func (r Rollback) Last(answers map[string]tfhosts.Observed, ofSteps []decide.History) (run string, targets []Target, _ error) {
	names := tfhosts.SortedNames(answers)
	silent := slices.DeleteFunc(tfhosts.SortedNames(r.Report.Nodes()), func(name string) bool { return slices.Contains(r.Report.Off, name) })
	var histories []decide.History
	for _, name := range names {
		histories = append(histories, decide.History{Host: name, Entries: answers[name].History, IsNode: true})
	}
	witness, last := decide.LastRun(append(histories, ofSteps...))
	if last == nil {
		return "", nil, tfhosts.WithExit(tfhosts.ExitFailed, byName(), errors.New("no host that answers has an apply in its history"))
	}

	var inRun, awaiting []string
	for _, name := range names {
		undoing := decide.UndoRun(answers[name], last.Run)
		if !undoing.WasInRun {
			continue
		}
		inRun = append(inRun, name)
		if decide.AwaitsLaterRun(answers[name]) {
			awaiting = append(awaiting, name)
		}
		if undoing.IsDue && undoing.To == "" {
			r.refuse(name, tfhosts.CheckRefused, "its history has no working system before that apply; nothing was changed", chooseGeneration(name).String())
		} else if undoing.IsDue {
			targets = append(targets, Target{Node: name, From: answers[name].Running, To: undoing.To, check: isStillDue(last.Run, undoing.To)})
		}
	}
	if len(silent) > 0 && len(awaiting) > 0 {
		return "", nil, errHiddenRun(last, silent, awaiting)
	}

	r.Events.Notice("the last apply was by " + describe(last))
	if len(inRun) == 0 {
		what := cmp.Or(last.Also, "the steps on "+witness)
		return "", nil, tfhosts.WithExit(tfhosts.ExitFailed, append(tfhosts.Say("revert the change in your files, and apply"), byName()...),
			fmt.Errorf("by the history of %s, it changed no system, and a rollback cannot undo %s", witness, what))
	}
	if last.Also != "" {
		r.Events.WarnAbout("", "a rollback cannot undo the rest of its plan: "+last.Also, tfhosts.Say("for that, revert the change in your files, and apply"))
	}
	if len(silent) > 0 {
		r.Events.WarnAbout("", "cannot see or undo what was deployed to "+tfhosts.ListHosts(silent), tfhosts.Say("when they answer, run the same command again"))
	}
	done := slices.DeleteFunc(inRun, func(name string) bool { return decide.UndoRun(answers[name], last.Run).IsDue })
	if len(done) > 0 {
		r.Events.Notice("nothing is left to undo on " + tfhosts.ListHosts(done))
	}
	r.warnOfEarlierRuns(answers, *last)
	return last.Run, targets, nil
}

// warnOfEarlierRuns names the hosts that the user may expect to return, although the last run has not changed them.
func (r Rollback) warnOfEarlierRuns(answers map[string]tfhosts.Observed, last tfhosts.HistoryEntry) {
	isRestored := map[string]bool{} // by run
	for _, seen := range answers {
		isRestored[decide.RestoredRun(seen, last.Run)] = true
	}
	staying := slices.DeleteFunc(tfhosts.SortedNames(answers), func(name string) bool {
		seen := answers[name]
		hasRelease := decide.HasSameRelease(seen, last) && !isRestored[tfhosts.LastChange(seen.History).Run]
		isSuspect := hasRelease || decide.KeepsFailure(seen)
		return !isSuspect || decide.UndoRun(seen, last.Run).IsDue
	})
	if len(staying) > 0 {
		r.Events.WarnAbout("", "an earlier apply has brought the same release, or one that failed, to "+tfhosts.ListHosts(staying),
			tfhosts.Advise("to undo that too", tfhosts.Cmd("rollback", "--last", "--on", strings.Join(staying, ","))))
	}
}

func describe(e *tfhosts.HistoryEntry) string {
	if e.Commit == "" {
		return decide.DescribeRun(e)
	}
	return fmt.Sprintf("%s, from commit %.8s", decide.DescribeRun(e), e.Commit)
}

func byName() tfhosts.Hint {
	return tfhosts.Advise("to return some nodes to their previous systems", tfhosts.Cmd("rollback", "NODE..."))
}

// errHiddenRun refuses to undo a run that may be the last good one: a release that locks us out is only in the histories that we cannot read.
func errHiddenRun(found *tfhosts.HistoryEntry, silent, awaiting []string) error {
	hint := tfhosts.Say("a host that nobody can log in to rolls back by itself, so try again in two minutes").
		Advise("to undo the earlier apply by "+describe(found), tfhosts.Cmd("rollback", "--last", "--on", "!"+strings.Join(silent, ",!")))
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, hint, fmt.Errorf(
		"nothing was changed: the last apply has only copied a system to %s, and may have changed only hosts that do not answer", tfhosts.ListHosts(awaiting)))
}

// isStillDue returns the check of a target. While the question waits, a colleague may deploy the fix.
func isStillDue(run, to string) func(tfhosts.Observed) error {
	return func(seen tfhosts.Observed) error {
		if seen.Running == to || decide.UndoRun(seen, run).IsDue {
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
		fmt.Errorf("the apply was still running, and has since reached %s", tfhosts.ListHosts(reached)))
}
