package server

import (
	"context"
	"errors"

	"golang.org/x/sync/semaphore"
)

const (
	// maxLargest is the number of states of the largest size that the requests of one user can
	// have in memory. Further requests wait.
	maxLargest = 4
	// parts is the number of units that this memory is divided into.
	parts = 64
)

// errBusy asks the client to try again later.
var errBusy = errors.New("too many large requests from this user; try again later")

// memory limits the memory for the requests of one user. Otherwise one user could crash the
// server for everybody, with many large uploads or with many downloads that are never read.
type memory struct{ free *semaphore.Weighted }

func newMemory() *memory {
	return &memory{free: semaphore.NewWeighted(parts)}
}

// take waits until size bytes are free, and returns the function that releases them. largest is
// the size limit of a state.
func (m *memory) take(ctx context.Context, size, largest int64) (release func(), err error) {
	share := max(largest*maxLargest/parts, 1)
	need := min(max(size, 0)/share+1, parts)
	if m.free.Acquire(ctx, need) != nil {
		return nil, errBusy
	}
	return func() { m.free.Release(need) }, nil
}
