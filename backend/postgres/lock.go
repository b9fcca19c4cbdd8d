package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// advisoryLocks lists the advisory locks of the database with their keys, which pg_locks splits in two.
const advisoryLocks = `(SELECT pid, classid::bigint << 32 | objid::bigint AS key FROM pg_locks
	WHERE locktype = 'advisory' AND objsubid = 1 AND granted
	AND database = (SELECT oid FROM pg_database WHERE datname = current_database())) AS locks`

// session is a session that holds the lock.
type session struct {
	pid  int
	info api.LockInfo
}

// Lock takes the lock. It returns an *api.LockedError if somebody else holds it.
func (c *Client) Lock(ctx context.Context, info api.LockInfo) error {
	return c.do(ctx, "locking state at", func(ctx context.Context) error { return c.lock(ctx, info) })
}

func (c *Client) lock(ctx context.Context, info api.LockInfo) error {
	if c.held != nil && c.held.ID == info.ID {
		return nil
	} else if c.held != nil {
		return &api.LockedError{Holder: *c.held}
	}
	for range 10 {
		ok, err := c.tryLock(ctx, info)
		if ok && err == nil {
			c.held = &info
			return nil
		}
		if released := c.release(ctx); err != nil || released != nil {
			return cmp.Or(err, released)
		}
		switch other, err := c.otherSession(ctx); {
		case err != nil:
			return err
		case other == nil: // released in the meantime
		case other.info.ID != info.ID:
			return &api.LockedError{Holder: other.info}
		default: // the server has not noticed that our connection was cut, and that session might still write
			if err := c.terminate(ctx, other); err != nil {
				return err
			}
		}
	}
	return fmt.Errorf("%w: the lock keeps changing", api.ErrUnavailable)
}

// tryLock reports whether the session now holds the lock. If not, it may hold a key that the caller must release.
func (c *Client) tryLock(ctx context.Context, info api.LockInfo) (ok bool, err error) {
	if c.heldKey, err = c.key(ctx); err != nil {
		return false, err
	}
	// The server cuts the name to 63 bytes, which leaves 26 for the holder.
	err = c.conn.QueryRow(ctx, `SELECT set_config('application_name', $1, false), pg_try_advisory_lock($2)`,
		info.ID+"|"+info.Who, c.heldKey).Scan(nil, &ok)
	if !ok || err != nil {
		return false, err
	}
	if key, err := c.key(ctx); key != c.heldKey || err != nil { // the last holder has just created the row
		return false, err
	}
	if c.heldKey == c.creationKey {
		return true, c.checkTable(ctx)
	}
	other, err := c.otherSession(ctx)
	return other == nil, err
}

// key returns the key of the advisory lock.
func (c *Client) key(ctx context.Context) (id int64, err error) {
	err = c.conn.QueryRow(ctx, `SELECT id FROM `+c.table+` WHERE name = $1`, c.workspace).Scan(&id)
	if isMissing(err) {
		return c.creationKey, nil
	}
	return id, err
}

// otherSession returns the other session that holds the lock, or nil. OpenTofu keeps the creation key after it has created
// a row, so its creation key locks all rows. tf-hosts does not, so groups that share a table do not block each other.
func (c *Client) otherSession(ctx context.Context) (*session, error) {
	key, err := c.key(ctx)
	if err != nil {
		return nil, err
	}
	var s session
	var name, user string
	var since *time.Time // the server hides it from other users
	err = c.conn.QueryRow(ctx, `SELECT pid, application_name, coalesce(usename, '') || coalesce('@' || host(client_addr), ''), backend_start
		FROM `+advisoryLocks+` JOIN pg_stat_activity USING (pid)
		WHERE pid <> pg_backend_pid() AND (key = $1 OR key = $2 AND application_name NOT LIKE '%|%') ORDER BY key = $1 DESC`,
		key, c.creationKey).Scan(&s.pid, &name, &user, &since)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	s.info = api.LockInfo{ID: fmt.Sprintf("session-%d", s.pid), Who: user, Operation: fmt.Sprintf("PostgreSQL session %d", s.pid)}
	if id, who, ok := strings.Cut(name, "|"); ok {
		s.info.ID, s.info.Who = id, who
	}
	if since != nil {
		s.info.Created = since.UTC()
	}
	return &s, nil
}

// release releases all keys of the session. If that fails, it ends the session.
func (c *Client) release(ctx context.Context) error {
	c.held = nil
	_, err := c.conn.Exec(ctx, `SELECT pg_advisory_unlock_all(), set_config('application_name', 'tf-hosts', false)`)
	if err != nil {
		_ = c.conn.Close(ctx) // it closes the socket in any case
	}
	return err
}

// terminate ends a session, and waits until its lock is free.
func (c *Client) terminate(ctx context.Context, s *session) error {
	for {
		tag, err := c.conn.Exec(ctx, `SELECT pg_terminate_backend(pid) FROM `+advisoryLocks+` WHERE pid = $1`, s.pid)
		if isDenied(err) { // no privilege on the table would help
			return fmt.Errorf("%w: session %d belongs to another user", api.ErrForbidden, s.pid)
		}
		if err != nil || tag.RowsAffected() == 0 {
			return err
		}
		if err := tfhosts.Sleep(ctx, 20*time.Millisecond); err != nil {
			return err
		}
	}
}

// Unlock releases the lock with the ID of info. It returns api.ErrNotLocked if that lock is not held.
func (c *Client) Unlock(ctx context.Context, info api.LockInfo) error {
	return c.ForceUnlock(ctx, info.ID)
}

// ForceUnlock releases the lock with this ID. If another session holds it, it ends that session, which the server allows
// to the same user and to members of pg_signal_backend.
func (c *Client) ForceUnlock(ctx context.Context, id string) error {
	return c.do(ctx, "unlocking state at", func(ctx context.Context) error {
		if c.held != nil && c.held.ID == id {
			return c.release(ctx)
		} else if c.held != nil {
			return fmt.Errorf("%w: %w", api.ErrNotLocked, &api.LockedError{Holder: *c.held})
		}
		switch other, err := c.otherSession(ctx); {
		case err != nil:
			return err
		case other == nil:
			return fmt.Errorf("%w: the state is not locked", api.ErrNotLocked)
		case other.info.ID != id:
			return fmt.Errorf("%w: %w", api.ErrNotLocked, &api.LockedError{Holder: other.info})
		default:
			return c.terminate(ctx, other)
		}
	})
}

// Holder returns the lock, or nil if there is none. The lock of another session has no Info, and Created is the start of
// that session. OpenTofu stores no ID, so its lock gets the ID session-PID.
func (c *Client) Holder(ctx context.Context) (holder *api.LockInfo, err error) {
	err = c.do(ctx, "reading the lock of", func(ctx context.Context) error {
		if c.held != nil {
			holder = new(*c.held)
			return nil
		}
		other, err := c.otherSession(ctx)
		if other != nil {
			holder = &other.info
		}
		return err
	})
	return holder, err
}
