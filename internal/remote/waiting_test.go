package remote

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestLimitsWaitForAPerson(t *testing.T) {
	t.Parallel()
	const limit = 5 * time.Second
	for name, c := range map[string]struct {
		waits, endsAfter time.Duration
		reports          []bool
	}{
		"an agent that needs nobody": {10 * time.Millisecond, limit, nil},
		"a slow touch":               {time.Minute, time.Minute + limit, []bool{true, false}},
		"an agent that hangs":        {time.Hour, ApprovalLimit + limit, []bool{true, false}},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			ctx, cancel := WithLimit(t.Context(), limit, nil)
			defer cancel()
			var reports []bool
			stop := holdWhile(ctx, func() bool { return time.Since(began) < c.waits }, func(begins bool) { reports = append(reports, begins) })
			<-ctx.Done()
			stop()
			if time.Since(began) != c.endsAfter || !slices.Equal(reports, c.reports) {
				t.Errorf("%s: the limit ends after %v, with the reports %v", name, time.Since(began), reports)
			}
		})
	}
}

func TestTrialWaitsForAPersonButNotForever(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ waits, lastRenewal time.Duration }{
		"a quick answer":    {time.Millisecond, 0},
		"a slow touch":      {100 * time.Second, 91 * time.Second},
		"the user has left": {time.Hour, 271 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			var last time.Duration
			resume := hold(Deadline{Limit: 90 * time.Second}.RenewWhileWaiting(t.Context(), func(context.Context) error {
				last = time.Since(began)
				return nil
			}))
			time.Sleep(c.waits)
			resume()
			time.Sleep(time.Hour)
			if last != c.lastRenewal {
				t.Errorf("%s: the last renewal is after %v, want %v", name, last, c.lastRenewal)
			}
		})
	}
}
