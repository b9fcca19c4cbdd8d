package provider

import (
	"context"
	"fmt"
	"sync"

	"fediversity.eu/tf-hosts/internal/steps"
)

// serialUnits makes sure that only one host at a time changes a unit. The zero value is ready to
// use.
type serialUnits struct {
	mu     sync.Mutex
	turns  map[string]chan struct{} // by unit
	failed map[string]string        // by unit: the host where the change failed in this walk
}

func (u *serialUnits) beginWalk() {
	u.mu.Lock()
	defer u.mu.Unlock()
	clear(u.failed)
}

// inTurn runs change. If the step has serial = true, it first waits until no other host changes the same unit. After a
// failure, it does not run on other hosts: a restart that fails must not take down one host after the other.
func (u *serialUnits) inTurn(ctx context.Context, at instance, change func() steps.Result) steps.Result {
	name := at.step.SerialUnit()
	if name == "" {
		return change()
	}
	u.mu.Lock()
	if u.turns == nil {
		u.turns, u.failed = make(map[string]chan struct{}), make(map[string]string)
	}
	turn := u.turns[name]
	if turn == nil {
		turn = make(chan struct{}, 1)
		u.turns[name] = turn
	}
	u.mu.Unlock()
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-ctx.Done():
		return steps.Result{Err: context.Cause(ctx)}
	}
	u.mu.Lock()
	failed := u.failed[name]
	u.mu.Unlock()
	if failed != "" {
		return steps.Result{Err: fmt.Errorf("not run, because it failed on %s and serial = true. Fix the failure there, then apply again", failed)}
	}
	res := change()
	if res.Began && res.Err != nil {
		u.mu.Lock()
		u.failed[name] = at.login.address()
		u.mu.Unlock()
	}
	return res
}
