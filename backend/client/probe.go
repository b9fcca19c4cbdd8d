package client

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/user"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
)

// Probe returns the state, or nil if a state server answers that there is none. Any web server answers
// 404, so Probe then also takes and releases the lock, and returns api.ErrNoState if that is not
// possible. Other errors are those of Get.
func (c *Client) Probe(ctx context.Context) ([]byte, error) {
	body, err := c.Get(ctx)
	if !errors.Is(err, api.ErrNotFound) {
		return body, err
	}
	info := NewLockInfo("probe", "")
	err = c.Lock(ctx, info)
	var locked *api.LockedError
	switch {
	case err == nil:
	case ctx.Err() != nil: // the server may have locked the state
		unlock, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = c.Unlock(unlock, info) // there may be nothing to release
		return nil, err
	case errors.As(err, &locked) && locked.Holder.ID != "":
		return nil, nil
	case errors.Is(err, api.ErrNoLocks), errors.Is(err, api.ErrBadRequest):
		return nil, fmt.Errorf("%w; or the %w", err, api.ErrNoState)
	default:
		return nil, err
	}
	unlock, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
	defer cancel()
	return nil, c.Unlock(unlock, info)
}

// NewLockInfo returns lock information with a new ID, for this user and host.
func NewLockInfo(operation, info string) api.LockInfo {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return api.LockInfo{
		ID:        fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:]),
		Operation: operation, Info: info, Who: Who(), Version: "tf-hosts", Created: time.Now().UTC(),
	}
}

// Who returns user@host, as OpenTofu writes it into its locks.
func Who() string {
	name := ""
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	host, _ := os.Hostname() // "" if it is not known
	return name + "@" + host
}
