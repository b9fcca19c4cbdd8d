package remote

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// The clock of this test is not real.
func TestProxyCommandsStayBelowMaxStartups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		logins := NewLogins()
		var started atomic.Int32
		var dialing sync.WaitGroup
		for range 30 {
			dialing.Go(func() {
				ctx, cancel := WithLimit(t.Context(), time.Second, ErrTimeout)
				defer cancel()
				if _, err := logins.enterAsProxy(ctx); err != nil { // its host is dead, so it does not leave
					t.Errorf("the wait for a place has counted against the host: %v", err)
				}
				started.Add(1)
			})
		}
		synctest.Wait()
		if n := started.Load(); n != 9 {
			t.Errorf("%d commands start at once, want 9", n)
		}
		dialing.Wait()
	})
}
