package remote

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// DefaultDeadline is the default of runner.limits.guard, and of confirm_after in circuits.
const DefaultDeadline = 90 * time.Second

// ErrDecided ends the renewal of a Deadline, because the host no longer waits.
var ErrDecided = errors.New("the trial has ended")

// Deadline is the time for which a host keeps a change on trial without hearing from the deployer. It is renewed while the deployer
// works, so it only has to cover a login, and not a slow health check or a long circuit.
type Deadline struct {
	Limit time.Duration
	// LoginPause is for tests. The default is the constant LoginPause.
	LoginPause time.Duration
}

// Interval is the time between two renewals. Two in a row may fail.
func (d Deadline) Interval() time.Duration { return d.Limit / 3 }

// Renew calls renew in the background: after first, and then regularly. That ends with ErrDecided, or with stop, which waits for it.
// The end of ctx does not end it, because an interrupted run still decides about its trial.
func (d Deadline) Renew(ctx context.Context, first time.Duration, renew func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() {
		for wait := first; tfhosts.Sleep(ctx, wait) == nil; {
			err := renew(ctx)
			if errors.Is(err, ErrDecided) {
				return
			}
			wait = d.pauseAfter(err)
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// RenewWhileWaiting returns the context for the login that confirms a trial. While that login waits for the user, who may have to touch a key
// for each of ten hosts, renew is called as by Renew. That ends after ApprovalLimit, because the user may have left.
func (d Deadline) RenewWhileWaiting(ctx context.Context, renew func(context.Context) error) context.Context {
	began := time.Now()
	return onHold(ctx, func() (resume func()) {
		return d.Renew(ctx, time.Second, func(ctx context.Context) error {
			if time.Since(began) > ApprovalLimit {
				return ErrDecided
			}
			return renew(ctx)
		})
	})
}

func (d Deadline) pauseAfter(err error) time.Duration {
	pause := cmp.Or(d.LoginPause, LoginPause)
	switch {
	case err == nil:
		return d.Interval()
	case Denied(err): // OpenSSH locks out clients that are refused too often
		return pause
	}
	return min(d.Interval(), pause)
}
