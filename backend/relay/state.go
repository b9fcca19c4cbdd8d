package relay

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func (r *Relay) get(w http.ResponseWriter, req *http.Request) {
	body, err := r.fetch(req.Context())
	if errors.Is(err, api.ErrNotFound) {
		answer(w, http.StatusNotFound, nil)
		return
	}
	if err != nil {
		r.refuse(w, req, err)
		return
	}
	w.Header().Set("Content-MD5", api.ContentMD5(body))
	answer(w, http.StatusOK, body)
}

// fetch reads the state from the upstream. If the state has disappeared since this run saw it, or
// is now an older or another one, the error is api.ErrGone.
func (r *Relay) fetch(ctx context.Context) ([]byte, error) {
	body, err := r.read(ctx)
	last, seen := r.lastSeen()
	if errors.Is(err, api.ErrNotFound) {
		if seen {
			return nil, fmt.Errorf("%w: the backend lost the state during this run", api.ErrGone)
		}
		r.mu.Lock()
		r.absent = true
		r.mu.Unlock()
	}
	if err != nil {
		return nil, err
	}
	meta, err := api.ParseMeta(body)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", api.ErrNoState, err)
	}
	if seen {
		switch meta.Compare(last) {
		case api.Unrelated:
			return nil, fmt.Errorf("%w: the lineage on the backend changed from %q to %q during this run", api.ErrGone, last.Lineage, meta.Lineage)
		case api.Older:
			return nil, fmt.Errorf("%w: the serial on the backend went back from %d to %d during this run", api.ErrGone, last.Serial, meta.Serial)
		case api.Conflicting:
			if earlier, _ := r.LastState(); !SameState(body, earlier) {
				return nil, fmt.Errorf("%w: the content of serial %d on the backend changed during this run", api.ErrGone, meta.Serial)
			}
		}
	}
	if r.cfg.OnRead != nil {
		if err := r.cfg.OnRead(body); err != nil {
			return nil, err
		}
	}
	r.saw(body, meta)
	return body, nil
}

func (r *Relay) read(ctx context.Context) (body []byte, err error) {
	out := r.try(ctx, opGet, func(ctx context.Context) (err error) {
		body, err = r.cfg.Upstream.Get(ctx)
		return err
	})
	return body, out.err
}

// lastSeen returns the state that the next one must follow. ok is false if there was none, or
// if any state may follow.
func (r *Relay) lastSeen() (meta api.Meta, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lastMeta, r.last != nil && !r.cfg.AllowRewind
}

// saw remembers a state that was read or confirmed.
func (r *Relay) saw(body []byte, meta api.Meta) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last, r.lastMeta = body, meta
}

// post saves a state in the journal and sends it to the upstream, even if OpenTofu has died in the
// meantime: the resources in the state exist.
func (r *Relay) post(w http.ResponseWriter, req *http.Request, body []byte) {
	if r.cfg.ReadOnly {
		answer(w, http.StatusOK, nil)
		return
	}
	meta, err := api.ParseMeta(body)
	if err != nil {
		r.refuse(w, req, fmt.Errorf("%w: %w", api.ErrBadRequest, err))
		return
	}
	r.mu.Lock()
	first, interrupted := r.cfg.SkipEmpty && r.absent && r.last == nil, !r.interruptedAt.IsZero()
	r.mu.Unlock()
	if first && !meta.Encrypted && isEmpty(body, interrupted) {
		answer(w, http.StatusOK, nil)
		return
	}
	r.save(meta.Serial, body)
	if last, seen := r.lastSeen(); seen { // some servers do not check this
		err = api.CheckFollows(last, meta)
	}
	id := req.URL.Query().Get("ID")
	if err == nil && r.hasReleased(id) { // OpenTofu does this after a second interrupt
		err = fmt.Errorf("%w: OpenTofu released the lock before it sent this state", api.ErrNotLocked)
	}
	if held, ok := r.sharedLock(id); ok {
		id = held.ID
	}
	if err == nil {
		err = r.send(r.base, id, body)
	}
	if err != nil {
		r.mu.Lock()
		r.refused = body
		r.mu.Unlock()
		r.refuse(w, req, err)
		return
	}
	if err := r.confirm(body); err != nil {
		r.event(tfhosts.EventWarning, opPost, "%v", err)
	}
	r.saw(body, meta)
	r.mu.Lock()
	r.refused = nil
	r.stored++
	r.mu.Unlock()
	if first && meta.Encrypted && interrupted {
		r.event(tfhosts.EventNotice, opPost, "the backend has stored the encrypted state of this interrupted run, which may be empty")
	}
	answer(w, http.StatusOK, nil)
}

func (r *Relay) hasReleased(id string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return id != "" && id == r.released
}

// isEmpty reports whether a state records nothing. If an apply is interrupted before its first
// resource, the state can have outputs, and resources without instances.
func isEmpty(body []byte, interrupted bool) bool {
	if interrupted {
		return len(gjson.GetBytes(body, "resources.#.instances.0").Array()) == 0
	}
	return len(gjson.GetBytes(body, "resources").Array()) == 0 && len(gjson.GetBytes(body, "outputs").Map()) == 0
}

// save writes a state into the journal. If that fails, the state is sent anyway, because the
// copy is needed only if the backend does not accept the state.
func (r *Relay) save(serial uint64, body []byte) {
	if r.journal == nil {
		return
	}
	if _, err := r.journal.Write("journal", serial, body); err != nil {
		r.event(tfhosts.EventWarning, opPost, "no local copy of this state was saved: %v; sending it to the backend anyway", err)
	}
}

// confirm records that the upstream has a state. Only then are older entries of the journal no longer needed as its base.
func (r *Relay) confirm(body []byte) error {
	if r.cfg.OnStored != nil {
		if err := r.cfg.OnStored(body); err != nil {
			return err
		}
	}
	if r.journal == nil {
		return nil
	}
	return r.journal.Prune()
}

// send sends a state until the upstream has it, or refuses it for good.
func (r *Relay) send(ctx context.Context, id string, body []byte) error {
	post := func(ctx context.Context) error { return r.cfg.Upstream.Post(ctx, id, body) }
	if r.lockWasLost {
		if done, err := r.checkUnchanged(ctx, body); done || err != nil {
			return err
		}
	}
	serverErrors := 0
	out := r.try(ctx, opPost, func(ctx context.Context) error {
		err := post(ctx)
		var status *client.StatusError
		if errors.As(err, &status) && status.Status == http.StatusInternalServerError {
			if serverErrors++; serverErrors == 3 { // GitLab returns this status if it has lost the lock, but also for other reasons
				return r.checkLock(ctx, id, err)
			}
		}
		return err
	})
	if !errors.Is(out.err, errLockedAgain) {
		if out.err == nil || isAway(out.err) {
			return out.err
		}
		if out.doubtful { // a server that accepts each serial once refuses the repetition
			if got, err := r.read(ctx); err == nil && SameState(got, body) {
				return nil
			}
		}
		if err := r.lockAgain(ctx, id, out.err); err != nil {
			return err
		}
	}
	// The lock was lost, and was taken again.
	if done, err := r.checkUnchanged(ctx, body); done || err != nil {
		return err
	}
	return r.try(ctx, opPost, post).err
}

// lockAgain takes the lock id again if the upstream has lost it, as a server that keeps locks in memory
// does when it restarts. Otherwise it returns why, the error of the write.
func (r *Relay) lockAgain(ctx context.Context, id string, why error) error {
	held, ok := r.Held()
	if !ok || held.ID != id || !mayBeLostLock(why) {
		return why
	}
	err := r.takeLock(ctx, held).err
	var locked *api.LockedError
	if errors.As(err, &locked) && locked.Holder.ID == "" {
		return why // the lock was not lost, or an admin has released it
	}
	r.lockWasLost = true // even after an error, because the request may have arrived
	if err != nil {
		return fmt.Errorf("taking the lock again: %w (after: %s)", err, why.Error())
	}
	return nil
}

var errLockedAgain = errors.New("the lock was lost and taken again")

// checkLock finds out whether the upstream has lost the lock id, and takes it again. It tries
// another lock, because a server may give the holder its own lock twice. If the lock was not
// lost, it returns why, the error of the write.
func (r *Relay) checkLock(ctx context.Context, id string, why error) error {
	held, ok := r.Held()
	if !ok || held.ID != id {
		return why
	}
	trial := client.NewLockInfo("check", held.Info)
	if err := r.cfg.Upstream.Lock(ctx, trial); err != nil {
		return why
	}
	r.lockWasLost = true
	if err := errors.Join(r.cfg.Upstream.Unlock(ctx, trial), r.cfg.Upstream.Lock(ctx, held)); err != nil {
		return why
	}
	return errLockedAgain
}

// mayBeLostLock reports whether err can mean that the server no longer has the lock. nimbolus
// returns 400 then.
func mayBeLostLock(err error) bool {
	return errors.Is(err, api.ErrNotLocked) || errors.Is(err, api.ErrBadRequest) || errors.Is(err, api.ErrLocked)
}

// checkUnchanged returns an error if somebody has written the state while the lock was lost.
// done means that the upstream already has the new state.
func (r *Relay) checkUnchanged(ctx context.Context, body []byte) (done bool, err error) {
	got, err := r.read(ctx)
	last, seen := r.LastState()
	switch {
	case errors.Is(err, api.ErrNotFound) && !seen:
	case errors.Is(err, api.ErrNotFound):
		return false, fmt.Errorf("%w: the backend has lost the lock and the state", api.ErrGone)
	case err != nil:
		return false, err
	case SameState(got, body):
		done = true
	case !seen || !SameState(got, last):
		return false, fmt.Errorf("%w: the backend lost the lock, and another run has written the state", api.ErrStale)
	}
	r.lockWasLost = false
	r.event(tfhosts.EventWarning, opLock, "the state backend lost the lock; it was taken again, and the state is unchanged")
	return done, nil
}

// SameState reports whether two states are equal. Some servers store the JSON in a layout of
// their own.
func SameState(a, b []byte) bool {
	if bytes.Equal(a, b) {
		return true
	}
	var values [2]any
	for i, raw := range [][]byte{a, b} {
		dec := json.NewDecoder(bytes.NewReader(raw))
		dec.UseNumber()
		if dec.Decode(&values[i]) != nil {
			return false
		}
	}
	return reflect.DeepEqual(values[0], values[1])
}
