package state

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// cleanupTime limits the cleanup of a run after an interrupt or an error.
const cleanupTime = 30 * time.Second

// unlock releases a lock, even after an interrupt.
func unlock(ctx context.Context, upstream relay.Upstream, info api.LockInfo) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTime)
	defer cancel()
	if err := upstream.Unlock(ctx, info); err != nil {
		return fmt.Errorf("releasing the lock %q: %w", info.ID, err)
	}
	return nil
}

// locks takes and releases the locks of a run.
type locks struct {
	run    workdir.Run
	ledger *ledger
	// writes is set if the run holds the lock of the working directory.
	writes bool
	// reclaimOwn is TF_RECLAIM_OWN_LOCK=1.
	reclaimOwn bool
	// local is set if the state is on this machine, so that a lock cannot be from another one.
	local  bool
	events tfhosts.Events
	fault  durable.Fault
}

// take locks a state. release also works after an interrupt. The ops are op.lock and op.unlock.
func (l *locks) take(ctx context.Context, upstream relay.Upstream, op string) (id string, release func() error, err error) {
	info := client.NewLockInfo(op, l.run.Encode())
	if err := l.fault.At(op + ".lock"); err != nil {
		return "", nil, err
	}
	if err := upstream.Lock(context.WithoutCancel(ctx), info); err != nil {
		return "", nil, lockedError(err)
	}
	return info.ID, func() error {
		if err := l.fault.At(op + ".unlock"); err != nil {
			return err
		}
		return unlock(ctx, upstream, info)
	}, nil
}

// put stores body under the lock and reads it back. upstream must still have base; nil means none.
// The ops are op.lock, op.get, op.post, op.verify and op.unlock.
func (l *locks) put(ctx context.Context, upstream relay.Upstream, op string, body, base []byte) (err error) {
	ctx = context.WithoutCancel(ctx) // complete it after an interrupt
	id, release, err := l.take(ctx, upstream, op)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, release()) }()
	if err := l.fault.At(op + ".get"); err != nil {
		return err
	}
	have, err := upstream.Get(ctx)
	if err != nil && !errors.Is(err, api.ErrNotFound) && (base != nil || !errors.Is(err, api.ErrGone)) {
		return err
	}
	if sameState(have, body) {
		return nil
	}
	if !sameState(have, base) {
		return fmt.Errorf("%w: somebody has changed it in the meantime", api.ErrStale)
	}
	if err := l.fault.At(op + ".post"); err != nil {
		return err
	}
	refused := upstream.Post(ctx, id, body)
	if err := l.fault.At(op + ".verify"); err != nil {
		return err
	}
	have, err = upstream.Get(ctx)
	switch {
	case err == nil && sameState(have, body):
		return nil // if refused is set, the answer to a first attempt was lost: the server accepts each serial once
	case refused != nil:
		return refused
	case err != nil:
		return fmt.Errorf("reading the stored state back: %w", err)
	}
	return errors.New("the backend does not have the state that was sent to it")
}

// lockedError names the holder of a lock (exit code 4). It returns other errors as they are.
func lockedError(err error) error {
	if !errors.Is(err, api.ErrLocked) {
		return err
	}
	locked := &api.LockedError{}
	errors.As(err, &locked)
	return tfhosts.WithExit(tfhosts.ExitLocked, LockHint(locked.Holder), err)
}

// LockHint returns what to do about the lock of another run.
func LockHint(holder api.LockInfo) tfhosts.Hint {
	wait := tfhosts.Say("wait until it ends, then run the command again")
	if holder.ID == "" {
		return wait.Say("or release the lock on the server")
	}
	return wait.Advise("if it died, release its lock", tfhosts.Cmd("force-unlock", tfhosts.PlainOr(holder.ID, "LOCK-ID"))) // whoever may lock chooses the ID
}

// recorder records the locks of a backend in the ledger.
type recorder struct {
	relay.Upstream
	ledger *ledger
	run    workdir.Run
}

// record returns the client of a backend with recorded locks. A run that only reads has no ledger to write.
func (l *locks) record(c relay.Upstream) relay.Upstream {
	if !l.writes {
		return c
	}
	return recorder{c, l.ledger, l.run}
}

func (r recorder) Lock(ctx context.Context, info api.LockInfo) error {
	if info.Operation == relay.OperationProbe {
		return r.Upstream.Lock(ctx, info)
	}
	if err := r.ledger.addLock(info.ID, r.run); err != nil {
		return err
	}
	err := r.Upstream.Lock(ctx, info)
	var locked *api.LockedError
	if errors.As(err, &locked) && locked.Holder.ID != "" && locked.Holder.ID != info.ID {
		r.ledger.forgetLocks(func(l LockRef) bool { return l.ID == info.ID })
	}
	return err
}

func (r recorder) Unlock(ctx context.Context, info api.LockInfo) error {
	if err := r.Upstream.Unlock(ctx, info); err != nil {
		return errors.Join(err, r.ledger.leaveLock(info.ID))
	}
	r.ledger.forgetLocks(func(l LockRef) bool { return l.ID == info.ID })
	return nil
}

// reclaim releases a lock that an earlier run of this working directory failed to release. With
// TF_RECLAIM_OWN_LOCK=1, and for a state on this machine, a writing run also releases the lock of any run of this user
// that is provably dead. If the holder may be alive, TF_RECLAIM_OWN_LOCK=1 makes this an error.
//
// The holder is what the server reports over HTTP, never the text of OpenTofu, which shows the
// requester if the server does not name the holder.
func (l *locks) reclaim(ctx context.Context, c relay.Upstream) error {
	fromDead := l.writes && (l.reclaimOwn || l.local)
	if !fromDead && !l.ledger.hasLeftLock(l.writes) {
		return nil
	}
	upstream := l.record(c)
	ctx = context.WithoutCancel(ctx) // complete it after an interrupt
	probe := client.NewLockInfo("reclaim", l.run.Encode())
	if err := l.fault.At("reclaim.probe"); err != nil {
		return err
	}
	err := upstream.Lock(ctx, probe)
	if err == nil {
		if err := l.fault.At("reclaim.unlock"); err != nil {
			return err
		}
		l.ledger.forgetLocks(func(ref LockRef) bool { return ref.Left || ref.Idle })
		return unlock(ctx, upstream, probe)
	}
	var locked *api.LockedError
	if !errors.As(err, &locked) {
		return err
	}
	holder := locked.Holder
	left := l.ledger.lock(holder.ID)
	why := l.whyKeep(holder)
	switch {
	case left != nil && (left.Left || left.Idle && l.writes && why == ""):
		l.events.Report("reclaim", fmt.Sprintf("releasing the lock %s, which an earlier run failed to release", holder.ID))
	case !fromDead, why != "" && !l.reclaimOwn:
		return nil // whoever needs the lock waits for it
	case why != "":
		return tfhosts.WithExit(tfhosts.ExitLocked, LockHint(holder), fmt.Errorf("not releasing the lock: %s: %w", why, err))
	default:
		l.events.Report("reclaim", fmt.Sprintf("releasing the lock %s of a dead run of %s", holder.ID, holder.Who))
	}
	if err := l.fault.At("reclaim.release"); err != nil {
		return err
	}
	return unlock(ctx, upstream, holder)
}

func (l *locks) whyKeep(holder api.LockInfo) string {
	// Some servers return the lock in the request, which is the one of this run.
	if ref := l.ledger.lock(holder.ID); ref != nil && ref.RunID != l.run.RunID {
		return l.run.WhyAlive(ref.Run, true)
	}
	return whyForeign(l.run, holder)
}

// WhyForeign returns why TF_RECLAIM_OWN_LOCK=1 would not release a lock, or "" if its holder is a
// run of this user and machine that is provably dead.
func WhyForeign(holder api.LockInfo) (string, error) {
	run, err := workdir.ThisRun("")
	return whyForeign(run, holder), err
}

func whyForeign(run workdir.Run, holder api.LockInfo) string {
	switch {
	case holder.ID == "":
		return "the server does not report who holds it"
	case holder.Who != client.Who():
		return fmt.Sprintf("it is held by %q, not by %q", holder.Who, client.Who())
	case holder.Info == "":
		return "it was taken without tf-hosts, so nothing shows whether its holder is dead"
	}
	var other workdir.Run
	if err := json.Unmarshal([]byte(holder.Info), &other); err != nil || other.PID <= 0 {
		return "it does not record which run of tf-hosts took it"
	}
	return run.WhyAlive(other, false)
}

// ofRun returns the lock that a run holds on the backend, as the server reports it, or nil.
func (l *locks) ofRun(ctx context.Context, upstream relay.Upstream, runID string) (*api.LockInfo, error) {
	ctx = context.WithoutCancel(ctx)
	probe := client.NewLockInfo("adopt", "")
	err := upstream.Lock(ctx, probe)
	if err == nil {
		return nil, unlock(ctx, upstream, probe)
	}
	var locked *api.LockedError
	if !errors.As(err, &locked) {
		return nil, err
	}
	var run workdir.Run
	ref := l.ledger.lock(locked.Holder.ID)
	if ref != nil && ref.RunID == runID || json.Unmarshal([]byte(locked.Holder.Info), &run) == nil && run.RunID == runID {
		return &locked.Holder, nil
	}
	return nil, nil
}
