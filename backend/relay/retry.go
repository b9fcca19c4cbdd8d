package relay

import (
	"context"
	"errors"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// The names of the operations in events and for Config.Fault.
const (
	opGet    = "relay.get"
	opPost   = "relay.post"
	opLock   = "relay.lock"
	opUnlock = "relay.unlock"
)

// outcome is the result of several tries.
type outcome struct {
	err error
	// doubtful means that the upstream may have served an earlier try, whose answer was lost.
	doubtful bool
}

// try calls fn until the upstream answers or the time is over. The time depends on whether
// the upstream has answered before in this run, and on Interrupted; see Config.
func (r *Relay) try(ctx context.Context, op string, fn func(context.Context) error) outcome {
	start := time.Now()
	pause := r.cfg.RetryWaitMin
	var out outcome
	for n := 1; ; n++ {
		if out.err = r.cfg.Fault.At(op); out.err == nil {
			out.err = fn(ctx)
		}
		if !isAway(out.err) {
			r.answered(out.err)
			if n > 1 && out.err == nil {
				r.event(tfhosts.EventNotice, op, "the state backend is back after %s", time.Since(start).Round(time.Second))
			}
			return out
		}
		if !errors.Is(out.err, api.ErrUnreachable) {
			out.doubtful = true
		}
		left, contacted := r.timeLeft(start)
		if left <= 0 || !contacted && n >= r.cfg.FirstTries || ctx.Err() != nil {
			return out
		}
		if n == 1 {
			r.event(tfhosts.EventWarning, op, "the state backend does not answer; waiting up to %s: %v", left.Round(time.Second), out.err)
		}
		wait := pause
		var status *client.StatusError
		if errors.As(out.err, &status) && status.RetryAfter > wait {
			wait = status.RetryAfter
		}
		r.sleep(ctx, min(wait, left))
		pause = min(pause*2, r.cfg.RetryWaitMax)
	}
}

func isAway(err error) bool {
	return errors.Is(err, api.ErrUnavailable) || errors.Is(err, api.ErrUnreachable)
}

// answered remembers that the upstream has answered. A TLS error, a redirect or an HTML page
// is not the answer of a state server.
func (r *Relay) answered(err error) {
	for _, other := range []error{api.ErrTLS, api.ErrRedirect, api.ErrNoState, context.Canceled, context.DeadlineExceeded} {
		if errors.Is(err, other) {
			return
		}
	}
	r.mu.Lock()
	r.contacted = true
	r.mu.Unlock()
}

// timeLeft returns how long to continue with tries that began at start.
func (r *Relay) timeLeft(start time.Time) (left time.Duration, contacted bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	limit := r.cfg.FirstWait
	if r.contacted {
		limit = r.cfg.MaxWait
	}
	left = limit - time.Since(start)
	if !r.interruptedAt.IsZero() {
		since := start
		if r.interruptedAt.After(since) {
			since = r.interruptedAt
		}
		left = min(left, r.cfg.MaxWaitInterrupted-time.Since(since))
	}
	return left, r.contacted
}

// sleep waits for d, or until the run is interrupted. After that, the shorter limit applies.
func (r *Relay) sleep(ctx context.Context, d time.Duration) {
	interrupted := r.interrupted
	select {
	case <-interrupted:
		interrupted = nil // an earlier interrupt does not end this pause
	default:
	}
	select {
	case <-time.After(d):
	case <-interrupted:
	case <-ctx.Done():
	}
}
