package units

import (
	"slices"
	"strings"
	"time"
)

// health is how one unit is at one moment, whoever has caused that.
type health int

const (
	well     health = iota
	ignored         // it may end at any time: it is a probe, or it ends with a success and Restart= repeats it
	job             // systemd is starting it
	jobAgain        // the same, and its last run has failed
	crashed         // systemd restarts it after a failure, and it has not stayed up for long enough since
	failed          // systemd has given up
	reloadFailed

	// Each switch resets the failed units, and starts only some of them again. Only the journal shows these:
	cleared       // it is inactive and wanted, and has not ended with a success
	clearedReload // it runs, and its last reload has failed
	unwanted      // its last run has failed, but nothing wants it, so it counts as removed
)

// fails reports whether the unit counts as failed, even if we know nothing of its past.
func (h health) fails() bool {
	return slices.Contains([]health{jobAgain, crashed, failed, reloadFailed}, h)
}

func (h health) isCleared() bool { return h == cleared || h == clearedReload }

func (h health) isJob() bool { return h == job || h == jobAgain }

// longestLoop is the time after which a service that stays up is not in a crash loop, however long its last run was.
const longestLoop = 30 * time.Minute

// healthOf returns how a unit is. steady is how long a service has to run after a crash.
func (f Facts) healthOf(u Unit, steady time.Duration) health {
	switch {
	case u.isProbe():
		return ignored
	case u.is("SubState", "failed"):
		return failed
	case u.isNot("ReloadResult", "success"):
		return reloadFailed
	case u.isStarting():
		return f.healthOfJob(u)
	case u.is("SubState", "dead"):
		return f.healthOfInactive(u)
	case u.isNot("Restart", "no") && !u.is("SubState", "exited"):
		if h := f.healthOfRestarting(u, steady); h != well {
			return h
		}
	}
	if e := u.lastEvent(startDone, reloadEnded); e.id == reloadEnded && e.jobResult == "failed" {
		return clearedReload
	}
	return well
}

func (f Facts) healthOfJob(u Unit) health {
	isSelf := f.Self != "" && u.is("InvocationID", f.Self) // if a timer runs "tf-hosts status", one failure must not fail all later runs
	hasRunBefore := u.isNot("InactiveEnterTimestampMonotonic", "0")
	if hasRunBefore && !isSelf && u.lastEvent(unitFailed, unitSucceeded).id == unitFailed {
		return jobAgain
	}
	return job
}

func (f Facts) healthOfInactive(u Unit) health {
	if !f.hasJournal || !u.is("LoadState", "loaded") || u.isSkipped() {
		return well
	}
	last := u.lastEvent(unitFailed, startFailed, unitSucceeded).id
	if last == unitSucceeded && !u.wasStoppedAfterCrash() {
		return well
	}
	if len(u.related("WantedBy", "RequiredBy", "BoundBy", "TriggeredBy")) > 0 {
		return cleared
	}
	if last != "" {
		return unwanted
	}
	return well
}

// healthOfRestarting is for a service with Restart=, which looks well between two crashes.
func (f Facts) healthOfRestarting(u Unit, steady time.Duration) health {
	last := u.lastEvent(unitFailed, unitSucceeded)
	isWaiting := strings.Contains(u.Properties["SubState"], "auto-restart")
	isJournalNewer := last.at > f.Now && !u.hasStartedAgain()
	switch {
	case u.is("Result", "exec-condition"):
		return ignored
	case u.isNot("Result", "success"):
		return crashed
	case last.id == unitFailed && (isWaiting || isJournalNewer): // a switch may have reset the result
		return crashed
	case isWaiting:
		return ignored
	}

	crashes, lasted := crashesInARow(u.endings())
	isRestarted := u.lastEvent(unitFailed, unitSucceeded, restartScheduled).id == restartScheduled
	switch {
	case crashes == 0 && isRestarted && last.id == unitSucceeded:
		return ignored
	case crashes == 0 && (last.id == unitSucceeded || !u.isNot("NRestarts", "0")):
		return well
	case crashes >= 2 && lasted < longestLoop: // it has to last clearly longer than the last time
		steady = max(steady, 2*lasted)
	}
	if u.isRunning() && f.Now-u.activated >= min(steady, longestLoop) {
		return well
	}
	return crashed
}

// IsCrashing reports whether a service waits for its restart after a crash, or runs between the crashes of a loop. One crash is not a loop.
func (f Facts) IsCrashing(u Unit) bool {
	crashes, _ := crashesInARow(u.endings())
	return f.healthOf(u, DefaultLimits().Steady) == crashed && (crashes >= 2 || !u.isRunning())
}

// crashesInARow returns how many of the last runs have failed and were restarted, and how long the last of them lasted, or 0.
func crashesInARow(endings []event) (crashes int, lasted time.Duration) {
	for i := len(endings) - 2; i >= 0 && endings[i].id == unitFailed && endings[i+1].id == restartScheduled; i -= 2 {
		if crashes++; crashes == 2 {
			lasted = endings[i+2].at - endings[i+1].at
		}
	}
	return crashes, lasted
}

// endings returns the events that end a run, and the restarts between them.
func (u Unit) endings() []event {
	return slices.DeleteFunc(slices.Clone(u.events), func(e event) bool {
		return e.id != unitFailed && e.id != unitSucceeded && e.id != restartScheduled
	})
}

// lastEvent returns the newest event with one of some IDs, or the zero event.
func (u Unit) lastEvent(ids ...string) event {
	for _, e := range slices.Backward(u.events) {
		if slices.Contains(ids, e.id) {
			return e
		}
	}
	return event{}
}

func (u Unit) hasStartedAgain() bool { return u.lastEvent(unitFailed, startDone).id == startDone }

// wasStoppedAfterCrash reports whether the last run of a service followed a crash. Its clean end then proves nothing.
func (u Unit) wasStoppedAfterCrash() bool {
	endings := u.endings()
	crashes, _ := crashesInARow(endings[:max(0, len(endings)-1)])
	return crashes > 0 && !u.is("Type", "oneshot")
}

// isProbe reports whether a unit is a transient service of a timer. Podman leaves one without its timer if it stops a container.
func (u Unit) isProbe() bool {
	return u.is("Transient", "yes") && (len(u.timers()) > 0 || strings.Contains(u.Properties["Description"], " healthcheck run "))
}

func (u Unit) timers() []string {
	return slices.DeleteFunc(u.related("TriggeredBy"), func(name string) bool { return !strings.HasSuffix(name, ".timer") })
}

// isStarting reports whether a unit has a start job that is not an automatic restart.
func (u Unit) isStarting() bool {
	states := []string{"dead", "condition", "start-pre", "start-chown", "start", "start-post", "mounting"}
	return u.hasJob() && !u.isNot("NRestarts", "0") && slices.Contains(states, u.Properties["SubState"])
}

// isSkipped reports whether a condition has prevented the last start of a unit.
func (u Unit) isSkipped() bool {
	return u.is("ConditionResult", "no") && u.isNot("ConditionTimestampMonotonic", "0") || u.is("Result", "exec-condition")
}

func (u Unit) hasJob() bool { return u.isNot("Job", "0") }

// isRunning reports whether a unit is a service with a process, whose start has ended.
func (u Unit) isRunning() bool {
	state := u.Properties["SubState"]
	return strings.HasSuffix(u.Name, ".service") && (state == "running" || strings.HasPrefix(state, "reload"))
}
