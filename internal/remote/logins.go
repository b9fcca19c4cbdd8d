package remote

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
)

// Logins is the one limit on simultaneous logins. Callers dial all their hosts at once, and need no limit of their own.
//
// A login counts only from the first byte of its host, so a dead host takes nobody's place. Hosts behind a ProxyJump share one login to it. But each
// ProxyCommand may log in to the same bastion, whose sshd drops connections while ten are not yet authenticated (MaxStartups). So such a command counts
// from its start, and twice.
type Logins struct{ places *semaphore.Weighted }

const (
	loginsAtOnce = 18
	proxyWeight  = 2
	// proxyPatience is the time after which a silent ProxyCommand has probably passed its bastion, and waits for a dead host.
	proxyPatience = 3 * time.Second
)

// NewLogins returns a limit that several pools can share.
func NewLogins() *Logins { return &Logins{places: semaphore.NewWeighted(loginsAtOnce)} }

// enter waits for some places. The limits of WithLimit do not count that time. leave may be called several times, also after an error.
func (l *Logins) enter(ctx context.Context, weight int64) (leave func(), err error) {
	if !l.places.TryAcquire(weight) {
		defer hold(ctx)()
		if l.places.Acquire(ctx, weight) != nil {
			return func() {}, context.Cause(ctx)
		}
	}
	return sync.OnceFunc(func() { l.places.Release(weight) }), nil
}

// enterAsProxy waits for a free place among the logins, for a ProxyCommand that is about to start. It leaves by itself after proxyPatience.
func (l *Logins) enterAsProxy(ctx context.Context) (leave func(), err error) {
	release, err := l.enter(ctx, proxyWeight)
	patience := time.AfterFunc(proxyPatience, release)
	return func() {
		patience.Stop()
		release()
	}, err
}
