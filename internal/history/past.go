package history

import (
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Past is what a history says about its host today. An entry that does not exist is the zero value.
type Past struct {
	// Kept is the last change that the host has not undone. A reboot is not a change.
	Kept tfhosts.HistoryEntry
	// Failure is the open failure, or nil.
	Failure *Failure
	// Rollback is the entry of a person's rollback, if no deploy has followed it. Otherwise it is nil.
	Rollback *tfhosts.HistoryEntry
	// LastBoot is the failure of the last reboot, even if it is closed, or nil. A deploy closes it without showing that the system boots.
	LastBoot *Failure
}

// Failure is a change that has broken the login, a health check or a unit of its host, or that was cut off (rule 1 of
// docs/how-to/rollouts.md). It is open until the host has recovered. A host that was down or has refused a change had only an error.
type Failure struct {
	// Entry is the change. Its Kind says what has failed.
	Entry tfhosts.HistoryEntry
	// Since is when the first of the tries in a row has failed, by the clock of the host.
	Since time.Time
	// Undone is set if the host no longer has the change, because it has rolled back or was rolled back.
	Undone bool
}

// Read reads the history of a node, or that of one project's steps, from its oldest entry on. It is the only place that decides from a
// history whether a host has failed.
//
//	A FAILURE OF   IS OPENED BY                         IS CLOSED BY A SUCCESSFUL
//	the system     a deploy, or a rollback that stays   deploy; or reboot, unless the failure was undone
//	the boot       a reboot                             deploy or reboot
//	keys           a deploy of only keys                deploy, or deploy of keys; or reboot, unless the failure was undone
//	steps          an apply of steps                    apply of steps, also one without changes
//
// A rollback only marks a failure of the system or the boot as undone, so the node still goes first. If several things have failed, the
// first row stands for all of them. A test, a refusal, and an entry of an unknown kind change no failure.
func Read(entries []tfhosts.HistoryEntry) (p Past) {
	for i, e := range entries {
		switch (event{e.Kind, outcomeOf(e)}) {
		case event{tfhosts.EntryDeploy, succeeded}, event{tfhosts.EntryDeploy, unchanged}:
			p = Past{LastBoot: p.LastBoot}
		case event{tfhosts.EntryDeploy, failed}:
			p.Rollback = nil
			p.Failure = p.Failure.followedBy(e)
		case event{tfhosts.EntryDeploy, rolledBack}, event{tfhosts.EntryKeys, failed}, event{tfhosts.EntryKeys, rolledBack}, event{tfhosts.EntrySteps, failed}:
			p.Failure = p.Failure.followedBy(e)

		case event{tfhosts.EntryRollback, succeeded}:
			p.Rollback = &entries[i]
			if p.Failure.reach() > ofKeys {
				p.Failure.Undone = true
			}
		case event{tfhosts.EntryRollback, failed}:
			p.Rollback = &entries[i]
			p.Failure = p.Failure.followedBy(e)

		case event{tfhosts.EntryReboot, succeeded}:
			p.LastBoot = nil
			if p.Failure.reach() == ofBoot || p.Failure.IsKept() {
				p.Failure = nil
			}
		case event{tfhosts.EntryReboot, failed}, event{tfhosts.EntryReboot, rolledBack}:
			p.LastBoot = &Failure{Entry: e, Since: e.Time, Undone: true}
			p.Failure = p.Failure.followedBy(e)

		case event{tfhosts.EntryKeys, succeeded}, event{tfhosts.EntryKeys, unchanged}:
			if p.Failure.reach() == ofKeys {
				p.Failure = nil
			}
		case event{tfhosts.EntrySteps, succeeded}, event{tfhosts.EntrySteps, unchanged}:
			p.Failure = nil
		}
		if !e.Undone() && !e.Is(tfhosts.EntryReboot) {
			p.Kept = e
		}
	}
	return p
}

// ReadSteps is Read for the steps that the state at an address has applied. Several projects can have steps on one host.
func ReadSteps(entries []tfhosts.HistoryEntry, state string) Past {
	var own []tfhosts.HistoryEntry
	for _, e := range entries {
		if e.State == state && !e.Stateless {
			own = append(own, e)
		}
	}
	return Read(own)
}

type event struct {
	kind    tfhosts.EntryKind
	outcome outcome
}

type outcome int

const (
	succeeded outcome = iota // also with a failure that on_degraded has accepted, and with a verdict of a later version
	unchanged
	refused
	rolledBack
	failed // or it was cut off
)

func outcomeOf(e tfhosts.HistoryEntry) outcome {
	switch {
	case e.Verdict == tfhosts.Unchanged:
		return unchanged
	case e.Verdict.ExitCode() == 0, e.Tolerated, e.IsUnknown():
		return succeeded
	case !e.Undone():
		return failed
	case e.Verdict == tfhosts.RolledBack:
		return rolledBack
	}
	return refused
}

// IsFailure reports whether one entry has failed, whether or not that was undone or closed since.
func IsFailure(e tfhosts.HistoryEntry) bool { return outcomeOf(e) >= rolledBack }

// IsRefusal reports whether an entry has ended before it changed anything.
func IsRefusal(e tfhosts.HistoryEntry) bool { return outcomeOf(e) == refused }

// How far a failure reaches.
const (
	ofNothing = iota
	ofKeys
	ofBoot
	ofSystem // or of steps
)

func (f *Failure) reach() int {
	switch {
	case f == nil:
		return ofNothing
	case f.Entry.Is(tfhosts.EntryKeys):
		return ofKeys
	case f.Entry.Is(tfhosts.EntryReboot):
		return ofBoot
	}
	return ofSystem
}

// IsKept reports whether there is a failure, and the host still has what has caused it.
func (f *Failure) IsKept() bool { return f != nil && !f.Undone }

// Is reports whether there is a failure, and its entry has a kind.
func (f *Failure) Is(kind tfhosts.EntryKind) bool { return f != nil && f.Entry.Is(kind) }

// followedBy returns the open failure after another entry has failed. f may be nil. A fix that is rolled back leaves the host as broken as it was.
func (f *Failure) followedBy(e tfhosts.HistoryEntry) *Failure {
	next := &Failure{Entry: e, Since: e.Time, Undone: e.Undone()}
	if f == nil {
		return next
	}
	next.Since = f.Since
	isUndoneFix := next.Undone && !f.Undone
	if next.reach() < f.reach() || next.reach() == f.reach() && isUndoneFix {
		next.Entry = f.Entry
	}
	next.Undone = next.Undone && f.Undone
	return next
}
