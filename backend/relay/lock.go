package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func errNoLockID() error {
	return fmt.Errorf("%w: lock information without an ID", api.ErrBadRequest)
}

func (r *Relay) lock(w http.ResponseWriter, req *http.Request, body []byte) {
	info, ok := api.ParseHolder(body)
	if !ok {
		r.refuse(w, req, errNoLockID())
		return
	}
	var err error
	if held, ok := r.sharedLock(info.ID); ok {
		err = r.lend(held, true)
	} else if held.ID != info.ID {
		info.Info = cmp.Or(info.Info, r.cfg.LockInfo)
		err = r.acquire(req.Context(), info)
	}
	if err != nil {
		r.refuse(w, req, err)
		return
	}
	answer(w, http.StatusOK, nil)
}

// acquire takes a new lock, and remembers it or its holder. The caller holds r.writes.
func (r *Relay) acquire(ctx context.Context, info api.LockInfo) error {
	err := r.takeLock(ctx, info).err
	r.mu.Lock()
	defer r.mu.Unlock()
	r.holder = nil
	if locked, ok := errors.AsType[*api.LockedError](err); ok && locked.Holder.ID != "" {
		r.holder = &locked.Holder
	}
	if err == nil {
		r.held, r.conflict, r.lockWasLost, r.shared = &info, nil, false, false
	}
	return err
}

// takeLock takes the lock at the upstream. If the upstream refuses it and names our own ID as
// the holder, the lock is ours if an answer was lost. Otherwise the server only repeats what
// it was sent, and does not name the holder.
//
// The end of ctx ends the waiting, but not a request: if OpenTofu has died, the relay must know
// about the lock to release it.
func (r *Relay) takeLock(ctx context.Context, info api.LockInfo) outcome {
	out := r.try(ctx, opLock, func(context.Context) error { return r.cfg.Upstream.Lock(r.base, info) })
	var locked *api.LockedError
	if errors.As(out.err, &locked) && locked.Holder.ID == info.ID {
		out.err = &api.LockedError{}
		if out.doubtful {
			out.err = nil
		}
	}
	return out
}

func (r *Relay) unlock(w http.ResponseWriter, req *http.Request, body []byte) {
	info, ok := api.ParseHolder(body)
	if !ok {
		r.refuse(w, req, errNoLockID())
		return
	}
	var err error
	if held, ok := r.sharedLock(info.ID); ok {
		r.mu.Lock()
		r.released = info.ID
		r.mu.Unlock()
		err = r.lend(held, false)
	} else if held.ID == info.ID {
		err = r.Release(r.base)
	} else {
		err = r.forceUnlock(r.base, info)
	}
	if err != nil {
		r.refuse(w, req, err)
		return
	}
	answer(w, http.StatusOK, nil)
}

// Release releases the lock of Hold, or one that OpenTofu left behind. For the second, close the relay first, because
// the lock of an OpenTofu that was killed may still arrive.
func (r *Relay) Release(ctx context.Context) error {
	held, ok := r.Held()
	if !ok {
		return nil
	}
	unlock := func(ctx context.Context) error { return r.cfg.Upstream.Unlock(ctx, held) }
	out := r.try(ctx, opUnlock, unlock)
	if errors.Is(out.err, api.ErrNotLocked) && !errors.Is(out.err, api.ErrLocked) && !out.doubtful {
		// Nobody has released this lock, and nobody else has one. Ask again, because the lock
		// would otherwise stay.
		out = r.try(ctx, opUnlock, unlock)
	}
	if errors.Is(out.err, api.ErrBadRequest) { // nimbolus also returns 400 if nobody holds the lock
		if out.err = nil; !out.doubtful {
			out.err = r.forceUnlock(ctx, held)
		}
	}
	if errors.Is(out.err, api.ErrNotLocked) {
		if !out.doubtful {
			r.event(tfhosts.EventWarning, opUnlock, "the state backend had already lost the lock %q", held.ID)
		}
		out.err = nil
	}
	if out.err != nil {
		return out.err
	}
	r.mu.Lock()
	r.held, r.released = nil, held.ID
	r.mu.Unlock()
	return nil
}

// forceUnlock releases a lock of another run, of which OpenTofu knows only the ID. Some servers
// need the whole lock information. The relay then gets it from a refused lock.
func (r *Relay) forceUnlock(ctx context.Context, info api.LockInfo) error {
	unlock := func(info api.LockInfo) outcome {
		return r.try(ctx, opUnlock, func(ctx context.Context) error { return r.cfg.Upstream.Unlock(ctx, info) })
	}
	out := unlock(info)
	switch {
	case out.err == nil, out.doubtful && errors.Is(out.err, api.ErrNotLocked):
		return nil
	case !mayBeLostLock(out.err):
		return out.err
	}
	trial := client.NewLockInfo("force-unlock", r.cfg.LockInfo)
	taken := r.try(ctx, opLock, func(ctx context.Context) error { return r.cfg.Upstream.Lock(ctx, trial) })
	var locked *api.LockedError
	switch {
	case taken.err == nil:
		if err := unlock(trial).err; err != nil {
			return err
		}
		return fmt.Errorf("%w: nobody holds the lock %q", api.ErrNotLocked, info.ID)
	case errors.As(taken.err, &locked) && locked.Holder.ID == info.ID:
		r.event(tfhosts.EventNotice, opUnlock, "releasing the lock of %q", locked.Holder.Who)
		return unlock(locked.Holder).err
	}
	return out.err
}
