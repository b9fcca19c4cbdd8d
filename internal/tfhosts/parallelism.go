package tfhosts

import (
	"cmp"
	"context"
	"sync"
	"time"
)

// defaultParallelism is how many nodes a run changes at once if the setup does not set it.
const defaultParallelism = 10

// AtOnce returns how many nodes a run changes at once. The flag -parallelism of an apply wins over it.
func (r RunnerSettings) AtOnce() int { return cmp.Or(r.Parallelism, defaultParallelism) }

// Each calls do with 0 to n-1, up to atOnce calls at the same time, and waits until all have
// returned.
func Each(n, atOnce int, do func(i int)) {
	turns := make(chan struct{}, atOnce)
	var running sync.WaitGroup
	for i := range n {
		turns <- struct{}{}
		running.Go(func() {
			defer func() { <-turns }()
			do(i)
		})
	}
	running.Wait()
}

// All is Each without a limit. It is for work that only reads from hosts: remote.Logins limits their logins, and a host that does not answer then
// keeps no other waiting.
func All(n int, do func(i int)) { Each(n, n, do) }

// Sleep waits for d. If ctx ends first, it returns the cause.
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
