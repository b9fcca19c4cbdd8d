package postgres

import (
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/servertest"
)

const state = `{"lineage": "l", "serial": 1}`

func want(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("error = %v, want %v", err, want)
	}
}

func open(t *testing.T, address string, env ...string) *Client {
	t.Helper()
	c, err := Open(t.Context(), address, (&servertest.Server{Env: env}).Getenv)
	want(t, err, nil)
	t.Cleanup(func() { c.Close() })
	return c
}

// sql runs statements as the superuser, in a session that lasts until the test ends.
func sql(t *testing.T, server *servertest.Server, statements string) *Client {
	t.Helper()
	c := open(t, server.Address, server.Env...)
	want(t, c.connect(t.Context()), nil)
	_, err := c.conn.Exec(t.Context(), statements)
	want(t, err, nil)
	return c
}

func TestLocksOfSessions(t *testing.T) {
	ctx, server := t.Context(), servertest.Postgres(t)
	a, b := api.LockInfo{ID: "a"}, api.LockInfo{ID: "b"}
	created := func(t *testing.T, query string) *Client {
		c := open(t, server.Address+query, server.Env...)
		want(t, c.Lock(ctx, a), nil)
		want(t, c.Post(ctx, "a", []byte(state)), nil)
		return c
	}
	t.Run("the creation key of OpenTofu", func(t *testing.T) {
		c := created(t, "")
		want(t, c.Unlock(ctx, a), nil)
		sql(t, server, "SELECT pg_advisory_lock(-3797183428)")
		for _, c := range []*Client{c, open(t, server.Address+"?workspace=new", server.Env...)} {
			want(t, c.Lock(ctx, b), api.ErrLocked)
		}
		holder, err := c.Holder(ctx)
		want(t, err, nil)
		want(t, c.ForceUnlock(ctx, holder.ID), nil)
		want(t, c.Lock(ctx, b), nil)
	})
	t.Run("workspaces do not block each other", func(t *testing.T) {
		const table = `?schema=My+Schema&table=a"b`
		one := created(t, table+"&workspace=one")
		want(t, open(t, server.Address+table+"&workspace=two", server.Env...).Lock(ctx, b), nil)
		want(t, one.Unlock(ctx, a), nil)
		want(t, one.Lock(ctx, a), nil)
	})
	t.Run("the server still has the session that was cut", func(t *testing.T) {
		cut := created(t, "?table=cut")
		want(t, open(t, server.Address+"?table=cut", server.Env...).Lock(ctx, a), nil)
		want(t, cut.Post(ctx, "a", []byte(state)), api.ErrNotLocked)
	})
	t.Run("the row is deleted under the lock", func(t *testing.T) {
		c := created(t, "?table=deleted")
		sql(t, server, "DELETE FROM terraform_remote_state.deleted")
		want(t, c.Post(ctx, "a", []byte(state)), api.ErrNotLocked)
	})
	t.Run("the session has lost its key, as behind a pooler", func(t *testing.T) {
		c := created(t, "?table=pooled")
		_, err := c.conn.Exec(ctx, "SELECT pg_advisory_unlock_all()")
		want(t, err, nil)
		want(t, c.Post(ctx, "a", []byte(state)), api.ErrNotLocked)
	})
	t.Run("a user who may only use the table", func(t *testing.T) {
		owner := created(t, "?table=granted")
		sql(t, server, `CREATE USER ci PASSWORD 'of ci'; GRANT USAGE ON SCHEMA terraform_remote_state TO ci;
			GRANT SELECT, INSERT, UPDATE ON terraform_remote_state.granted TO ci; GRANT USAGE ON public.global_states_id_seq TO ci`)
		home := t.TempDir()
		want(t, os.WriteFile(home+"/.pgpass", []byte(server.Host+":postgres:ci:of ci\n"), 0o600), nil)
		host, port, _ := strings.Cut(server.Host, ":")
		env := []string{"HOME=" + home, "PGHOST=" + host, "PGPORT=" + port, "PGUSER=ci", "PGDATABASE=postgres"}
		c := open(t, "postgres://?table=granted", env...)
		if holder, err := c.Holder(ctx); err != nil || holder == nil || holder.ID != "a" {
			t.Errorf("Holder() = %v, %v, want the lock a", holder, err)
		}
		want(t, c.ForceUnlock(ctx, "a"), api.ErrForbidden)
		want(t, owner.Unlock(ctx, a), nil)
		want(t, c.Post(ctx, "", []byte(state)), nil)
		want(t, open(t, "postgres://?table=granted&workspace=new", env...).Post(ctx, "", []byte(state)), nil)
		want(t, open(t, "postgres://?table=other", env...).Lock(ctx, a), api.ErrForbidden)
	})
}

func TestOtherMachinesNeedTLS(t *testing.T) {
	for address, wantPlain := range map[string]bool{
		"postgres://db.invalid/d":                 false,
		"postgres://localhost:1,db.invalid:2/d":   false,
		"postgres://db.invalid/d?sslmode=prefer":  true,
		"postgres://db.invalid/d?sslmode=disable": true,
		"postgres://localhost/d":                  true,
		"postgres:///d?host=/run/postgresql":      true,
	} {
		config := open(t, address).config
		tries := append(config.Fallbacks, &pgconn.FallbackConfig{Host: config.Host, TLSConfig: config.TLSConfig})
		plain := slices.ContainsFunc(tries, func(try *pgconn.FallbackConfig) bool {
			return try.TLSConfig == nil && (wantPlain || try.Host == "db.invalid")
		})
		if plain != wantPlain {
			t.Errorf("%s: plain text = %v, want %v", address, plain, wantPlain)
		}
	}
}

func TestServerWithoutTLSIsNotRetried(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	want(t, err, nil)
	defer ln.Close()
	go func() { // the response of PostgreSQL with ssl = off to an SSLRequest
		if conn, err := ln.Accept(); err == nil {
			_, _ = io.ReadFull(conn, make([]byte, 8))
			_, _ = io.WriteString(conn, "N")
			conn.Close()
		}
	}()
	_, err = open(t, "postgres://u@"+ln.Addr().String()+"/d?sslmode=require").Get(t.Context())
	want(t, err, api.ErrTLS)
}

func TestInvalidAddresses(t *testing.T) {
	for address, word := range map[string]string{
		"postgres://u:hunter2@h/d":             "PGPASSWORD",
		"postgres://u@h/d?password=hunter2":    "PGPASSWORD",
		"postgres://u:hunter2%zz@h/d":          "USER@HOST",
		"postgres://u@h/d?sslpassword=hunter2": "sslpassword",
		"postgres://u@h/d?shcema=s":            "shcema",
		"postgres://u@h/d?sslmode=always":      "sslmode",
	} {
		_, err := Open(t.Context(), address, func(string) string { return "" })
		if err == nil || !strings.Contains(err.Error(), word) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("Open(%q) = %v, want an error with %q and without the password", address, err, word)
		}
	}
}
