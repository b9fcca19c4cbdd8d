package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// lockCheckPeriod is the default of Hold.CheckEvery.
const lockCheckPeriod = 10 * time.Second

// Hold describes the lock of a whole run.
type Hold struct {
	// Wait is how long to wait for another run.
	Wait time.Duration
	// Lost is called with the error of CheckLock, which runs in the background at the interval CheckEvery. It may be nil.
	Lost       func(error)
	CheckEvery time.Duration
}

// Hold locks the state for all further commands of OpenTofu, until Release or StopServing. The state must be served. Served is
// current afterwards. A second call does nothing.
func (s *State) Hold(ctx context.Context, h Hold) error {
	if s.stopChecks != nil {
		return nil
	}
	if err := s.Fault.At("run.lock"); err != nil {
		return err
	}
	info := client.NewLockInfo(s.Verb.Name, s.dir.Run.Encode())
	if err := s.awaitLock(ctx, info, h.Wait); err != nil {
		return err
	}
	checks, cancel := context.WithCancel(ctx)
	var checking sync.WaitGroup
	s.stopChecks = func() {
		cancel()
		checking.Wait()
	}
	checking.Go(func() {
		for h.Lost != nil && tfhosts.Sleep(checks, cmp.Or(h.CheckEvery, lockCheckPeriod)) == nil {
			if err := s.CheckLock(checks); err != nil && checks.Err() == nil {
				h.Lost(err)
				return
			}
		}
	})
	if s.Verb.Name == "apply" && s.Served() == nil {
		s.records.beginFirstApply()
	}
	if s.RunID != nil && s.Setup.IsLocal() {
		s.records.addRun(s.RunID())
	}
	return s.records.markLock(info.ID, false)
}

// awaitLock tries to take the lock each second, as long as the server names its holder.
func (s *State) awaitLock(ctx context.Context, info api.LockInfo, wait time.Duration) error {
	for end, first := time.Now().Add(wait), true; ; first = false {
		err := s.relay.Hold(ctx, info)
		locked, isLocked := errors.AsType[*api.LockedError](err)
		if err == nil {
			return nil
		}
		if !isLocked {
			return errors.Join(s.explain(err), tfhosts.Interrupted(ctx, "while waiting for the lock"))
		}
		if locked.Holder.ID == "" || time.Until(end) <= 0 {
			return lockedError(err)
		}
		if first {
			s.Events.Notice(fmt.Sprintf("%v; waiting up to %s", locked, wait))
		}
		if tfhosts.Sleep(ctx, min(time.Second, time.Until(end))) != nil {
			return errors.Join(lockedError(err), tfhosts.Interrupted(ctx, "while waiting for the lock"))
		}
	}
}

// ErrLockLost is in the error of CheckLock.
var ErrLockLost = errors.New("this run has lost the lock of the state, so it begins nothing new")

// CheckLock returns an error with the exit code 4 if another run may have used the state since Hold.
func (s *State) CheckLock(ctx context.Context) error {
	if err := s.relay.CheckLock(ctx); err != nil {
		return tfhosts.WithExit(tfhosts.ExitLocked, "wait until the other run has ended, then run the same command again", fmt.Errorf("%w: %w", ErrLockLost, err))
	}
	return nil
}

// Release releases the lock of Hold, if the run has it. It also works after an interrupt.
func (s *State) Release(ctx context.Context) error {
	if !s.endChecks() {
		return nil
	}
	if err := s.Fault.At("run.unlock"); err != nil {
		return err
	}
	if err := s.relay.EndHold(context.WithoutCancel(ctx)); err != nil {
		return s.explain(fmt.Errorf("releasing the lock of the state: %w", err))
	}
	return nil
}

// endChecks ends the checks of Hold, and reports whether they were running.
func (s *State) endChecks() bool {
	stop := s.stopChecks
	if stop == nil {
		return false
	}
	stop()
	s.stopChecks = nil
	return true
}
