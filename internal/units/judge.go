package units

import (
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Report says which units are not simply well. Each list has sorted names.
type Report struct {
	// Broken units count against a deploy or a step.
	Broken []string
	// OldFailures only warn. They include the managers of users, which any user can break.
	OldFailures []string
	// Recovered are the old failures that the change has started again, and that are well now.
	Recovered []string
	// Unfinished are the jobs that one of our changes has started, and that still run. A job is also Broken if its last run was.
	Unfinished []string
	// Unwanted were broken, and have not succeeded. Nothing wants them, so they count as removed, and are not started.
	Unwanted []string
}

// Failed returns the broken units and the old failures, sorted.
func (r Report) Failed() []string { return tfhosts.Sorted(slices.Concat(r.Broken, r.OldFailures)) }

// List returns the sorted units that a node has to remember, for Facts.Listed.
func (r Report) List() []string { return tfhosts.Sorted(slices.Concat(r.Broken, r.Unfinished)) }

// Judge returns how the units of a node are now, without waiting for any. steady is Limits.Steady.
func Judge(f Facts, steady time.Duration) Report {
	return newJudge(f, Change{}.orStored(f), steady).report()
}

// Change is what a deploy or a step has done to a host.
type Change struct {
	// Before has the facts from before the change. If it is nil, a Watch takes those that the host has stored. Without any, nothing has changed.
	Before *Facts
	// Unit is set if a step has acted on one unit. The step then answers for that unit, and for those that systemd has started, restarted or
	// reloaded with it, even if they had failed before: a host of a circuit has no list, so a retry would otherwise pass.
	Unit string
	// Unstarted are the units that a switch could not start. systemd does not list all of them as failed. Reloaded are those that it has reloaded.
	Unstarted, Reloaded []string

	// over is when a change that nobody has watched has ended, or 0. It is not the fault of that change if a backup fails the next night.
	over time.Duration
}

// aftermath is how long systemd may go on starting the units of an activation that has ended.
const aftermath = 10 * time.Second

// IsAbandoned reports whether the unchecked change has ended so long ago that a watch would show nothing new.
func (f Facts) IsAbandoned(l Limits) bool { return f.ended != 0 && f.Now > f.ended+l.Longest() }

// orStored completes a change without facts from before it with those that the host has stored.
func (c Change) orStored(f Facts) Change {
	if c.Before != nil {
		return c
	}
	c.Before = f.Before
	if f.ended != 0 && f.Now > f.ended+aftermath {
		c.over = f.ended + aftermath
	}
	return c
}

// judge has the facts from before a change and those of one look.
type judge struct {
	change      Change
	facts       Facts
	steady      time.Duration
	now, before map[string]Unit
	// began is when the change began. It is 0 if the host has booted since, because all units are then started by the change.
	began time.Duration
}

func newJudge(f Facts, c Change, steady time.Duration) judge {
	j := judge{change: c, facts: f, steady: steady, now: f.byName()}
	if c.Before != nil {
		j.before = c.Before.byName()
		if c.Before.Boot == f.Boot {
			j.began = c.Before.end()
		}
	}
	return j
}

// end returns the last moment that the facts know about. systemd answers a little after Now.
func (f Facts) end() time.Duration {
	end := f.Now
	for _, u := range f.Units {
		if u.changed < f.Now+time.Second { // a later time is that of another clock; see skew
			end = max(end, u.changed)
		}
	}
	return end
}

func (j judge) report() (r Report) {
	for _, name := range tfhosts.SortedNames(j.now) {
		u := j.now[name]
		h := j.healthOf(u)
		switch isFailing := j.isFailing(u, h); {
		case isFailing && j.counts(u, h):
			r.Broken = append(r.Broken, name)
		case isFailing:
			r.OldFailures = append(r.OldFailures, name)
		case h == unwanted && j.isListed(u):
			r.Unwanted = append(r.Unwanted, name)
		case h == well && j.isOldFailure(u) && j.isSince(u.started):
			r.Recovered = append(r.Recovered, name)
		}
		if h.isJob() && j.isListed(u) {
			r.Unfinished = append(r.Unfinished, name)
		}
	}
	return r
}

// healthOf returns how a unit is. Only the journal shows why a service was restarted, and after how long. Without it, a restart counts only
// during a change, or for a broken service. That one has crashed during a watch, so it has to last clearly longer than a watch.
func (j judge) healthOf(u Unit) health {
	switch {
	case j.facts.hasJournal, j.isSince(u.started):
		return j.facts.healthOf(u, j.steady)
	case j.isListed(u):
		return j.facts.healthOf(u, 2*j.steady+time.Minute)
	}
	return j.facts.healthOf(u, 0)
}

// isFailing reports whether a unit counts as failed. One that systemd shows as inactive does so only if it should run.
func (j judge) isFailing(u Unit, h health) bool {
	switch {
	case h.fails():
		return true
	case h.isCleared() && j.isListed(u):
		return true
	case !u.is("SubState", "dead") || h.isJob():
		return false
	}
	last := u.lastEvent(startFailed, startDone)
	isReset := h == cleared && j.isSince(last.at) && u.lastEvent(unitFailed, startFailed).at >= last.at
	if isReset && j.counts(u, h) || j.hasQuit(u) {
		return true
	}
	if j.change.Unit != "" {
		return last.id == startFailed && j.isSince(last.at)
	}
	hasStarted := last.id == startDone && j.isSince(last.at)
	return !hasStarted && slices.Contains(j.change.Unstarted, u.Name)
}

// hasQuit reports whether an inactive service should run, but has ended in a way that systemd calls a success, such as by the SIGHUP of its
// reload. Only a step or a reload shows that it should run: a switch also starts scripts that lack Type=oneshot.
func (j judge) hasQuit(u Unit) bool {
	shouldRun := u.Name == j.change.Unit || slices.Contains(j.change.Reloaded, u.Name)
	mayEnd := !u.isNot("Type", "oneshot") || len(u.related("TriggeredBy")) > 0 || u.isSkipped()
	return shouldRun && !mayEnd && j.isSince(u.lastEvent(unitSucceeded).at)
}

// counts reports whether a failure of a unit would be the fault of one of our changes.
func (j judge) counts(u Unit, h health) bool {
	switch {
	case j.change.Unit != "":
		hadCrashedBefore := h == crashed && u.isRunning() && !j.isSince(u.started) // and was only reloaded
		return j.isTouched(u) && !hadCrashedBefore
	case isUserManager(u):
		return false
	case j.isListed(u):
		return true
	case j.change.Before == nil, j.isAfterChange(u):
		return false
	}
	wasRunningJob := j.healthBefore(u).isJob() && !j.isSince(u.started)
	return !j.isOldFailure(u) && !wasRunningJob
}

// isAfterChange reports whether the last run of a unit was not started by the change, and has failed after that was over. The beginning of a
// crash loop is not known.
func (j judge) isAfterChange(u Unit) bool {
	if j.change.over == 0 || u.isNot("NRestarts", "0") {
		return false
	}
	isStartedByIt := j.isSince(u.started) && u.started <= j.change.over
	return !isStartedByIt && max(u.changed, u.lastEvent(unitFailed).at) > j.change.over
}

func isUserManager(u Unit) bool { return strings.HasPrefix(u.Name, "user@") }

// isListed reports whether an earlier deploy answers for a unit. That ends for a job with its first success: a later failure has another cause.
func (j judge) isListed(u Unit) bool {
	hasSucceeded := u.is("Type", "oneshot") && j.facts.startedOnce[u.Name]
	return j.facts.Listed[u.Name] && !hasSucceeded
}

// isOldFailure reports whether a unit of a node was failing by itself before the change. A failed reload does not excuse a new start.
func (j judge) isOldFailure(u Unit) bool {
	if j.change.Unit != "" || j.facts.Listed[u.Name] {
		return false
	}
	h := j.healthBefore(u)
	if h == reloadFailed || h == clearedReload {
		return !j.isSince(u.started)
	}
	return h.fails() || h == cleared && j.before[u.Name].lastEvent(unitFailed, startFailed).id != ""
}

// healthBefore returns how a unit was before the change. The facts have each unit that was not well.
func (j judge) healthBefore(u Unit) health {
	was, mattered := j.before[u.Name]
	if !mattered {
		return well
	}
	return j.change.Before.healthOf(was, j.steady)
}

// isSince reports whether something has happened after the change began.
func (j judge) isSince(at time.Duration) bool { return j.change.Before != nil && at > j.began }

// isTouched reports whether systemd has done anything with a unit since the change began. It forgets the times of an inactive unit.
func (j judge) isTouched(u Unit) bool {
	if u.hasJob() || j.isSince(u.changed) {
		return true
	}
	return u.is("SubState", "dead") && j.isSince(u.lastEvent(startDone, startFailed, reloadEnded).at)
}

// isOurJob reports whether the change has started a job. It has not if the job existed before, or if an existing timer has started it.
func (j judge) isOurJob(u Unit) bool {
	if j.began != 0 && u.is("Job", j.before[u.Name].Properties["Job"]) {
		return false
	}
	return !slices.ContainsFunc(u.timers(), func(name string) bool {
		timer, isKnown := j.now[name]
		return !isKnown || timer.is("SubState", "running") && !j.isSince(timer.activated)
	})
}

// followers returns the units to which systemd has passed on what a step has done to a unit.
func (j judge) followers(u Unit) []string {
	switch wasDown := j.before[j.change.Unit].isNot("ActiveState", "active"); {
	case j.change.Unit == "" || !j.isTouched(u):
		return nil
	case !j.isSince(u.started):
		return u.related("PropagatesReloadTo")
	case wasDown: // the units that need it were not running
		return u.related("ConsistsOf")
	}
	return u.related("ConsistsOf", "BoundBy", "RequiredBy")
}

// HasArrived reports whether the facts show that systemd has begun what a step has asked for. The step may have lost its connection before.
func (c Change) HasArrived(f Facts) bool {
	j := newJudge(f, c, 0)
	u := j.now[c.Unit]
	isOnlyReset := u.is("SubState", "dead") && !u.hasJob() && !j.isSince(u.lastEvent(startDone, startFailed).at)
	return f.Boot == c.Before.Boot && j.isTouched(u) && !isOnlyReset
}

// MayRecover reports whether the unit of a step has failed to start, and systemd tries again.
func (c Change) MayRecover(f Facts) bool {
	j := newJudge(f, c, DefaultLimits().Steady)
	u := j.now[c.Unit]
	return j.isSince(u.started) && j.healthOf(u) == crashed
}
