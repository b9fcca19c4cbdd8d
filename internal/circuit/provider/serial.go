package provider

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// serialUnits makes sure that only one host at a time changes a unit. The zero value is ready to
// use.
type serialUnits struct {
	mu     sync.Mutex
	turns  map[string]*semaphore.Weighted // by unit
	failed map[string]string              // by unit: the host where the change failed in this walk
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
		u.turns, u.failed = make(map[string]*semaphore.Weighted), make(map[string]string)
	}
	turn := u.turns[name]
	if turn == nil {
		turn = semaphore.NewWeighted(1)
		u.turns[name] = turn
	}
	u.mu.Unlock()
	if turn.Acquire(ctx, 1) != nil {
		return steps.Result{Err: context.Cause(ctx)}
	}
	defer turn.Release(1)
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

// serialOrder lets the hosts of a serial step begin in a fixed order, although OpenTofu starts them in any order. The zero
// value has no order.
type serialOrder struct {
	mu      sync.Mutex
	queues  [][]turn // one for each step: the hosts that have not finished
	waiting map[turn]int
	// running counts the changes of all steps, and limit is their maximum.
	running, limit int
	changed        chan struct{} // is closed when a change ends
}

// turn is a serial step on one host. OpenTofu does not pass addresses to providers.
type turn struct{ unit, machine string }

// absentAfter is how long the hosts of a serial step wait for an earlier one while no step runs. OpenTofu does not report
// that it will never start an instance, for example because one of its arguments has failed to evaluate.
const absentAfter = 15 * time.Second

// set takes Stage.Serial and Stage.AtOnce.
func (o *serialOrder) set(queues [][]map[string]any, limit int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.queues, o.limit, o.waiting = make([][]turn, len(queues)), limit, map[turn]int{}
	kind, _ := steps.Lookup("service_action") // it exists
	for i, queue := range queues {
		for _, attributes := range queue {
			unit, l := kind.New(jsonValues(attributes, kind)).SerialUnit(), jsonLogin(attributes[attrSSH])
			if attributes["name"] != nil && l.values.Has("host") { // otherwise it is only known in the apply
				o.queues[i] = append(o.queues[i], turn{unit, l.endpoint()})
			}
		}
	}
}

// enter waits until the change of a step may begin. planned is nil for a removal. Call leave when the change has ended.
func (o *serialOrder) enter(ctx context.Context, planned object, kind *steps.Type) (leave func(), err error) {
	var me turn
	if planned.is("serial", true) {
		l, errLogin := readLogin(planned)
		args, err := planned.values(kind)
		if err = errors.Join(err, errLogin); err != nil {
			return nil, err
		}
		me = turn{kind.New(args).SerialUnit(), l.endpoint()}
	}
	return o.await(ctx, me)
}

func (o *serialOrder) await(ctx context.Context, me turn) (leave func(), err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.limit == 0 {
		return func() {}, nil
	}
	o.waiting[me]++
	defer func() { o.waiting[me]-- }()
	for {
		queue, place := o.find(me)
		if place == 0 && o.running < o.limit {
			break
		}
		if o.changed == nil {
			o.changed = make(chan struct{})
		}
		changed, isLate := o.changed, false
		o.mu.Unlock()
		select {
		case <-changed:
		case <-time.After(absentAfter):
			isLate = true
		case <-ctx.Done():
		}
		if o.mu.Lock(); ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if isLate && o.running == 0 && changed == o.changed {
			o.queues[queue] = slices.DeleteFunc(o.queues[queue], func(t turn) bool { return o.waiting[t] == 0 })
			o.wake()
		}
	}
	o.running++
	return func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		if queue, place := o.find(me); queue >= 0 {
			o.queues[queue] = slices.Delete(o.queues[queue], place, place+1)
		}
		o.running--
		o.wake()
	}, nil
}

// find returns the queue in which a turn is furthest ahead, and its place there. If it is in none, it returns -1 and 0.
func (o *serialOrder) find(me turn) (queue, place int) {
	queue = -1
	for i, turns := range o.queues {
		if j := slices.Index(turns, me); j >= 0 && (queue < 0 || j < place) {
			queue, place = i, j
		}
	}
	return queue, place
}

func (o *serialOrder) wake() {
	if o.changed != nil {
		close(o.changed)
		o.changed = nil
	}
}
