package terminal

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestBacklogOfAStoppedReaderIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q queue
		var added atomic.Int32
		reads := make(chan struct{})
		go func() {
			for range 10 {
				q.addAndWait(maxBacklog/4, func() { <-reads })
				added.Add(1)
			}
		}()
		time.Sleep(time.Hour) // on the clock of synctest
		if n := added.Load(); n != 3 {
			t.Errorf("%d texts were accepted, want 3", n)
		}
		close(reads)
		synctest.Wait()
		if added.Load() != 10 || q.backlog.Load() != 0 {
			t.Errorf("at the end, %d texts were accepted, and %d bytes wait", added.Load(), q.backlog.Load())
		}
	})
}
