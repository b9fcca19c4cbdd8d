package relay

import (
	"context"
	"errors"
	"fmt"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
)

// OperationProbe is the operation of a lock that only shows whether the state is locked. It is released at once.
const OperationProbe = "probe"

// Hold takes the lock for all further commands of OpenTofu, until EndHold. The relay then answers their locks itself, so that no
// other run gets in between two of them. If another run has the lock, the error is an *api.LockedError.
//
// Hold also reads the state, so LastState is current afterwards.
func (r *Relay) Hold(ctx context.Context, info api.LockInfo) error {
	r.writes.Lock()
	defer r.writes.Unlock()
	if err := r.acquire(ctx, info); err != nil {
		return err
	}
	r.shared = true
	if _, err := r.fetch(ctx); !errors.Is(err, api.ErrNotFound) {
		return err
	}
	return nil
}

// EndHold releases the lock of Hold. It first waits for a write that is under way, whose OpenTofu may have been killed.
func (r *Relay) EndHold(ctx context.Context) error {
	r.writes.Lock()
	defer r.writes.Unlock()
	return r.Release(ctx)
}

// CheckLock returns an error if the lock of Hold is lost, and another run may have used the state. If the upstream has only
// forgotten the lock, as some do in a restart, CheckLock takes it again. An upstream that does not answer gives the lock to nobody
// else, so that is not an error.
func (r *Relay) CheckLock(ctx context.Context) error {
	r.writes.Lock()
	defer r.writes.Unlock()
	held, ok := r.Held()
	if !ok {
		return nil
	}
	probe := client.NewLockInfo(OperationProbe, held.Info)
	err := r.cfg.Upstream.Lock(r.base, probe)
	if locked, isLocked := errors.AsType[*api.LockedError](err); isLocked {
		if id := locked.Holder.ID; id != "" && id != held.ID && id != probe.ID { // some servers only repeat the request
			r.lockWasLost = true
			return locked
		}
	}
	if err != nil {
		return nil //nolint:nilerr // it is still locked, or nobody can lock it
	}
	r.lockWasLost = true
	if err := r.try(ctx, opUnlock, func(context.Context) error { return r.cfg.Upstream.Unlock(r.base, probe) }).err; err != nil {
		return err
	}
	if err := r.takeLock(ctx, held).err; err != nil {
		return fmt.Errorf("taking the lock again: %w", err)
	}
	_, err = r.checkUnchanged(ctx, nil)
	return err
}

// sharedLock returns the lock of Hold if it stands for the lock with this ID. The caller holds r.writes.
func (r *Relay) sharedLock(id string) (api.LockInfo, bool) {
	held, ok := r.Held()
	return held, ok && r.shared && held.ID != id
}

// lend reports to Config.InUse whether a command of OpenTofu uses the lock of Hold.
func (r *Relay) lend(held api.LockInfo, inUse bool) error {
	if r.cfg.InUse == nil {
		return nil
	}
	return r.cfg.InUse(held.ID, inUse)
}
