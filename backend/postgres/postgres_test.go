package postgres

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/testbed/servertest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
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
			GRANT SELECT, INSERT, UPDATE ON terraform_remote_state.granted TO ci`)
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

func TestUsersWithFewPrivileges(t *testing.T) {
	ctx, server := t.Context(), servertest.Postgres(t)
	admin := sql(t, server, "CREATE SEQUENCE of_tofu")
	relations := func(t *testing.T) (n int) {
		want(t, admin.conn.QueryRow(ctx, `SELECT (SELECT count(*) FROM pg_class) + (SELECT count(*) FROM pg_namespace)`).Scan(&n), nil)
		return n
	}
	for user, row := range map[string]struct {
		prepare string // NAME is the user and the schema
		refused bool
	}{
		"own_schema": {prepare: "CREATE SCHEMA NAME AUTHORIZATION NAME"},
		"own_table": {prepare: `CREATE SCHEMA NAME; GRANT USAGE ON SCHEMA NAME TO NAME;
			CREATE TABLE NAME.states (id bigserial PRIMARY KEY, name text UNIQUE, data text); ALTER TABLE NAME.states OWNER TO NAME`},
		"no_schema":     {refused: true},
		"closed_schema": {prepare: "CREATE SCHEMA NAME", refused: true},
		"no_table":      {prepare: "CREATE SCHEMA NAME; GRANT USAGE ON SCHEMA NAME TO NAME", refused: true},
		"table_of_tofu": {refused: true, prepare: `CREATE SCHEMA NAME;
			CREATE TABLE NAME.states (id bigint DEFAULT nextval('of_tofu') PRIMARY KEY, name text UNIQUE, data text)`},
	} {
		t.Run(user, func(t *testing.T) {
			sql(t, server, strings.ReplaceAll("CREATE USER NAME PASSWORD '"+servertest.Secret+"'; "+row.prepare, "NAME", user))
			c := open(t, strings.Replace(server.Address, "tester", user, 1)+"?schema="+user, server.Env...)
			lock := api.LockInfo{ID: user}
			if row.refused {
				err := c.Lock(ctx, lock)
				want(t, err, api.ErrForbidden)
				exit, ok := errors.AsType[*tfhosts.ExitError](err)
				if !ok || len(exit.Hint) != 1 {
					t.Fatalf("error = %v, want one with the statements for an administrator", err)
				}
				sql(t, server, exit.Hint[0].Command.String())
			}
			before := relations(t)
			want(t, c.Lock(ctx, lock), nil)
			if relations(t) != before {
				t.Error("the lock has created something")
			}
			want(t, c.Post(ctx, lock.ID, []byte(state)), nil)
			if created := relations(t) != before; created != (user == "own_schema") {
				t.Errorf("the first state has created something: %v", created)
			}
		})
	}
}

// The ID of a row is the key of its lock, which belongs to the whole database.
func TestTablesDoNotBlockEachOther(t *testing.T) {
	ctx, server := t.Context(), servertest.Postgres(t)
	sql(t, server, "SELECT pg_advisory_lock(1)") // the first state of OpenTofu
	for _, query := range []string{"?table=a", "?table=b", "?table=a&schema=other"} {
		c := open(t, server.Address+query, server.Env...)
		want(t, c.Post(ctx, "", []byte(state)), nil)
		want(t, c.Lock(ctx, api.LockInfo{ID: query}), nil)
	}
}

// The server has a certificate of its own CA, and accepts plain text too. ErrNotFound shows that it got the password.
func TestOtherMachinesNeedVerifiedTLS(t *testing.T) {
	server, home := servertest.Postgres(t), t.TempDir()
	_, port, _ := strings.Cut(server.Host, ":")
	const other = servertest.OtherMachine
	services := "[silent]\nhost=" + other + "\n[lax]\nhost=" + other + "\nsslmode=require\n"
	want(t, os.WriteFile(home+"/.pg_service.conf", []byte(services), 0o600), nil)
	ca, file := "PGSSLROOTCERT="+server.CAFile, "PGSERVICEFILE="+home+"/.pg_service.conf"
	for name, row := range map[string]struct {
		hosts, query, env string
		want              error
	}{
		"loopback":                      {"127.0.0.1", "", "", api.ErrNotFound},
		"unknown CA":                    {other, "", "", api.ErrTLS},
		"CA in a variable":              {other, "", ca, api.ErrNotFound},
		"CA in the address":             {other, "sslrootcert=" + server.CAFile, "", api.ErrNotFound},
		"certificate for another name":  {"db.test", "", ca, api.ErrTLS},
		"host in a variable":            {"", "", "PGHOST=" + other, api.ErrTLS},
		"host in the query":             {"127.0.0.1", "host=" + other, "", api.ErrTLS},
		"host in a service":             {"", "service=silent", file, api.ErrTLS},
		"after a socket":                {"", "host=/nonexistent," + other, "", api.ErrTLS},
		"after loopback":                {"127.0.0.2," + other, "", "", api.ErrTLS},
		"before loopback":               {other + ",127.0.0.1", "", "", api.ErrNotFound},
		"empty sslmode":                 {other, "sslmode=", "", api.ErrTLS},
		"sslmode=disable":               {other, "sslmode=disable", "", api.ErrNotFound},
		"sslmode=prefer":                {other, "sslmode=prefer", "", api.ErrNotFound},
		"sslmode=verify-ca":             {"db.test", "sslmode=verify-ca", ca, api.ErrNotFound},
		"sslmode in a variable":         {other, "", "PGSSLMODE=require", api.ErrNotFound},
		"sslmode in a service":          {"", "", "PGSERVICE=lax HOME=" + home, api.ErrNotFound},
		"the address before a service":  {"", "service=lax&sslmode=verify-full", file, api.ErrTLS},
		"the address before a variable": {other, "sslmode=verify-full", "PGSSLMODE=disable", api.ErrTLS},
		"verify-full on loopback":       {"127.0.0.1", "sslmode=verify-full", "", api.ErrTLS},
	} {
		t.Run(name, func(t *testing.T) {
			env := append(strings.Fields(row.env), "PGPASSWORD="+servertest.Secret, "PGPORT="+port)
			c := open(t, "postgres://tester@"+row.hosts+"/postgres?"+row.query, env...)
			c.config.LookupFunc = func(_ context.Context, host string) ([]string, error) {
				return []string{strings.Replace(host, "db.test", "127.0.0.1", 1)}, nil
			}
			_, err := c.Get(t.Context())
			want(t, err, row.want)
		})
	}
}

func TestSocketNeedsNoTLS(t *testing.T) {
	server := servertest.Postgres(t)
	_, port, _ := strings.Cut(server.Host, ":")
	c := open(t, "postgres://tester@/postgres?host=/nonexistent,"+filepath.Dir(server.CAFile), "PGPASSWORD="+servertest.Secret, "PGPORT="+port)
	_, err := c.Get(t.Context())
	want(t, err, api.ErrNotFound)
}

func TestServerWithoutTLSIsNotRetried(t *testing.T) {
	for name, row := range map[string]struct {
		host, query string
		want        error
	}{
		"another machine": {servertest.OtherMachine, "", api.ErrTLS},
		"sslmode=require": {"127.0.0.1", "sslmode=require", api.ErrTLS},
		"loopback":        {"127.0.0.1", "", api.ErrUnreachable}, // the attempt in plain text finds the port closed
	} {
		t.Run(name, func(t *testing.T) {
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			want(t, err, nil)
			defer ln.Close()
			go func() { // the response of PostgreSQL with ssl = off to an SSLRequest
				if conn, err := ln.Accept(); err == nil {
					_ = ln.Close() // before the response, so that the next attempt is refused
					_, _ = io.ReadFull(conn, make([]byte, 8))
					_, _ = io.WriteString(conn, "N")
					conn.Close()
				}
			}()
			address := strings.Replace(ln.Addr().String(), "127.0.0.1", row.host, 1)
			_, err = open(t, "postgres://u@"+address+"/d?"+row.query).Get(t.Context())
			want(t, err, row.want)
		})
	}
}

func TestInvalidAddresses(t *testing.T) {
	for address, word := range map[string]string{
		"postgres://u:hunter2@h/d":                         "PGPASSWORD",
		"postgres://u@h/d?password=hunter2":                "PGPASSWORD",
		"postgres://u:hunter2%zz@h/d":                      "USER@HOST",
		"postgres://u@h/d?sslpassword=hunter2":             "sslpassword",
		"postgres://u@h/d?shcema=s":                        "shcema",
		"postgres://u@h/d?sslmode=always":                  "sslmode",
		"postgres:///d?service=s&servicefile=/nonexistent": "/nonexistent",
		"postgres:///d?service=typo&servicefile=/dev/null": "typo",
	} {
		_, err := Open(t.Context(), address, func(string) string { return "" })
		if err == nil || !strings.Contains(err.Error(), word) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("Open(%q) = %v, want an error with %q and without the password", address, err, word)
		}
	}
}
