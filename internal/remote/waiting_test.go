package remote

import (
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
