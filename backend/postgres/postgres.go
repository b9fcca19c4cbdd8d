// Package postgres stores a state in PostgreSQL, in the format of OpenTofu's pg backend.
//
// The state is a row of a table. The lock is an advisory lock on the ID of the row, or on the creation key of the table
// while there is no row. It ends with its session. A Client writes only in the session that holds the lock, so it never
// writes after it has lost the lock: Post returns api.ErrNotLocked, and the relay locks again and compares the state.
//
// The errors wrap those of package api, and contain no password.
package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// timeout limits one operation.
const timeout = 2 * time.Minute

const tlsHint = "turn on TLS in the server, use a host name that its certificate has, and set PGSSLROOTCERT to the file with its CA; " +
	"if the network is encrypted, set sslmode=prefer in the address of the state, or PGSSLMODE=prefer"

// prepareSession makes the server notice a client that has vanished within two minutes instead of two hours, keep the idle
// session of a long deploy, and confirm only writes that are on disk.
const prepareSession = `SELECT set_config(name, value, false) FROM pg_settings JOIN (VALUES
	('tcp_keepalives_idle', '60'), ('tcp_keepalives_interval', '10'), ('tcp_keepalives_count', '6'),
	('idle_session_timeout', '0'), ('synchronous_commit', 'on')) AS wanted (name, value) USING (name)
	WHERE name <> 'synchronous_commit' OR setting = 'off'`

// Client is a client for one state. It is safe for concurrent use.
type Client struct {
	config        *pgx.ConnConfig
	shown         string // the address for errors
	schema, table string // quoted for SQL; table includes the schema
	workspace     string
	creationKey   int64

	mu      sync.Mutex // guards the fields below
	conn    *pgx.Conn
	held    *api.LockInfo // the lock that conn holds
	heldKey int64
}

// Close ends the session, which releases the lock. The next operation starts a new session.
func (c *Client) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.disconnect()
	return nil
}

// Get reads the state. It returns api.ErrNotFound if the database exists and has none.
func (c *Client) Get(ctx context.Context) (body []byte, err error) {
	err = c.do(ctx, "reading state from", func(ctx context.Context) error {
		err := c.conn.QueryRow(ctx, `SELECT data FROM `+c.table+` WHERE name = $1`, c.workspace).Scan(&body)
		if isMissing(err) || err == nil && len(body) == 0 {
			return api.ErrNotFound
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	if _, err := api.ParseMeta(body); err != nil {
		return nil, fmt.Errorf("the row in %q is not a state: %w", c.shown, err)
	}
	return body, nil
}

// Post writes the state under the lock lockID. If lockID is empty, it takes a lock for the write.
func (c *Client) Post(ctx context.Context, lockID string, body []byte) error {
	return c.do(ctx, "writing state to", func(ctx context.Context) error {
		switch {
		case lockID == "":
			if err := c.lock(ctx, client.NewLockInfo("write", "")); err != nil {
				return err
			}
			return errors.Join(c.write(ctx, body), c.release(ctx))
		case c.held == nil || c.held.ID != lockID:
			return fmt.Errorf("%w: the session of the lock %q has ended", api.ErrNotLocked, lockID)
		}
		return c.write(ctx, body)
	})
}

func (c *Client) write(ctx context.Context, body []byte) error {
	// Behind a pooler in transaction mode, the statement may run in a session that does not hold the lock.
	const holds = `EXISTS (SELECT FROM ` + advisoryLocks + ` WHERE pid = pg_backend_pid() AND key = $3)`
	statement := `UPDATE ` + c.table + ` SET data = $2 WHERE name = $1 AND id = $3 AND ` + holds + ` RETURNING id, true`
	creating := c.heldKey == c.creationKey
	if creating {
		if err := c.createTable(ctx); err != nil {
			return err
		}
		// Lock the row before others can see it.
		statement = `INSERT INTO ` + c.table + ` (name, data) SELECT $1, $2 WHERE ` + holds +
			` ON CONFLICT (name) DO NOTHING RETURNING id, pg_try_advisory_lock(id)`
	}
	var locked bool
	err := c.conn.QueryRow(ctx, statement, c.workspace, string(body), c.heldKey).Scan(&c.heldKey, &locked)
	if isMissing(err) {
		return errors.Join(fmt.Errorf("%w: the row was created or deleted, or a pooler has changed the session", api.ErrNotLocked), c.release(ctx))
	}
	if err == nil && creating && !locked { // another application uses this key; the next write locks again
		return c.release(ctx)
	}
	if err == nil && creating { // the creation key blocks all workspaces
		_, err = c.conn.Exec(ctx, `SELECT pg_advisory_unlock($1)`, c.creationKey)
	}
	return err
}

// do runs an operation in the session, or in a new one if the session has ended.
func (c *Client) do(ctx context.Context, doing string, operation func(context.Context) error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.held != nil { // a cancelled query would end the session
		ctx = context.WithoutCancel(ctx)
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := c.connect(limited)
	if err == nil {
		err = operation(limited)
	}
	if err == nil {
		return nil
	}
	if err = c.classify(ctx, err); c.conn != nil && c.conn.IsClosed() {
		c.disconnect()
	}
	return fmt.Errorf("%s %q: %w", doing, c.shown, err)
}

func (c *Client) connect(ctx context.Context) (err error) {
	if c.conn != nil {
		ping, cancel := context.WithTimeout(ctx, c.config.ConnectTimeout)
		defer cancel()
		if c.conn.Ping(ping) == nil {
			return nil
		}
		c.disconnect()
	}
	if c.conn, err = pgx.ConnectConfig(ctx, c.config); err == nil {
		_, err = c.conn.Exec(ctx, prepareSession)
	}
	return err
}

func (c *Client) disconnect() {
	if c.conn != nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = c.conn.Close(ctx) // it closes the socket in any case
	}
	c.conn, c.held = nil, nil
}

// classify adds the error of package api to an error of pgx, and a hint if the user can fix the cause.
func (c *Client) classify(ctx context.Context, err error) error {
	if connect, ok := errors.AsType[*pgconn.ConnectError](err); ok { // it has a line for each try, with and without TLS
		err = connect.Unwrap()
	}
	server, ok := errors.AsType[*pgconn.PgError](err)
	dial, _ := errors.AsType[*net.OpError](err)
	switch {
	case ok && server.Code == "28P01":
		return fmt.Errorf("%w: %s; check PGPASSWORD or ~/.pgpass", api.ErrUnauthorized, server.Message)
	case ok && server.Code == "3D000":
		return fmt.Errorf("%s; check its name, or create it", server.Message)
	case ok && c.conn == nil && strings.HasPrefix(server.Code, "28"):
		return tfhosts.WithExit(tfhosts.ExitFailed, "check the user in the address or in PGUSER, and the server's pg_hba.conf",
			fmt.Errorf("%w: %s", api.ErrForbidden, server.Message))
	case isDenied(err) && c.conn == nil:
		return tfhosts.WithExit(tfhosts.ExitFailed, "ask an administrator for the privilege CONNECT on the database",
			fmt.Errorf("%w: %s", api.ErrForbidden, server.Message))
	case isDenied(err):
		return c.askAdministrator(ctx, fmt.Errorf("%w: %w", api.ErrForbidden, err))
	case ok && server.Code == "53100":
		return fmt.Errorf("%w: %w", api.ErrFull, err)
	case ok && slices.Contains([]string{"08", "40", "53", "57"}, server.Code[:min(2, len(server.Code))]): // connection, rollback, resources, shutdown
		return fmt.Errorf("%w: %w", api.ErrUnavailable, server)
	case ok, c.conn != nil && !c.conn.IsClosed():
		return err
	case ctx.Err() != nil:
		return ctx.Err()
	case failedAtTLS(err):
		return tfhosts.WithExit(tfhosts.ExitFailed, tlsHint, fmt.Errorf("%w: %w", api.ErrTLS, err))
	case dial != nil && dial.Op == "dial":
		return fmt.Errorf("%w: %w", api.ErrUnreachable, dial)
	case errors.As(err, new(*net.DNSError)):
		return fmt.Errorf("%w: %w", api.ErrUnreachable, err)
	}
	return client.Classify(ctx, err)
}

// failedAtTLS reports whether the last attempt at any address has ended with a certificate that is not trusted, or with a
// server without TLS. The error has a line for each attempt, which begins with the address. pgx keeps only their text.
func failedAtTLS(err error) bool {
	failed := map[string]bool{}
	for line := range strings.Lines(err.Error()) {
		address, reason, _ := strings.Cut(line, " ")
		failed[address] = strings.Contains(reason, "x509: ") || strings.Contains(reason, "server refused TLS")
	}
	return slices.Contains(slices.Collect(maps.Values(failed)), true)
}

// isDenied reports whether the user lacks a privilege.
func isDenied(err error) bool {
	server, ok := errors.AsType[*pgconn.PgError](err)
	return ok && server.Code == "42501"
}

// isMissing reports whether the row, the table or the schema does not exist.
func isMissing(err error) bool {
	server, ok := errors.AsType[*pgconn.PgError](err)
	return errors.Is(err, pgx.ErrNoRows) || ok && (server.Code == "42P01" || server.Code == "3F000")
}
