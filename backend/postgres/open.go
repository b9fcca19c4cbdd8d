package postgres

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"hash/fnv"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgservicefile"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/internal/resolve"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// variables returns the settings of libpq that an address may have, with the variable of each.
func variables() map[string]string {
	return map[string]string{
		"host": "PGHOST", "port": "PGPORT", "user": "PGUSER", "dbname": "PGDATABASE", "passfile": "PGPASSFILE",
		"service": "PGSERVICE", "servicefile": "PGSERVICEFILE", "options": "PGOPTIONS", "connect_timeout": "PGCONNECT_TIMEOUT",
		"sslmode": "PGSSLMODE", "sslrootcert": "PGSSLROOTCERT", "sslcert": "PGSSLCERT", "sslkey": "PGSSLKEY",
		"sslnegotiation": "PGSSLNEGOTIATION", "channel_binding": "PGCHANNELBINDING", "target_session_attrs": "PGTARGETSESSIONATTRS",
	}
}

// Open returns a client for postgres://USER@HOST:PORT/DATABASE?schema=SCHEMA&table=TABLE&workspace=NAME. Other settings
// and the PG* variables mean the same as in libpq, but unless sslmode is set, another machine must show a valid
// certificate for its name. Open does not connect.
func Open(_ context.Context, address string, getenv func(string) string) (*Client, error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "postgres" && u.Scheme != "postgresql" || u.Opaque != "" || u.Fragment != "" { // it may contain a secret
		return nil, errors.New("invalid address of the state: must be postgres://USER@HOST:PORT/DATABASE")
	}
	query, err := url.ParseQuery(u.RawQuery)
	if _, has := u.User.Password(); has || query.Has("password") {
		return nil, errors.New("invalid address of the state: must not contain a password; set PGPASSWORD or use ~/.pgpass")
	} else if err != nil {
		return nil, fmt.Errorf("invalid address of the state: %w", err)
	}
	take := func(key, fallback string) string {
		defer query.Del(key)
		return cmp.Or(query.Get(key), fallback)
	}
	schema, table := take("schema", "terraform_remote_state"), take("table", "states")
	hash := fnv.New32()
	_, _ = hash.Write([]byte(schema + "\x00" + table)) // never fails
	c := &Client{
		schema: pgx.Identifier{schema}.Sanitize(), table: pgx.Identifier{schema, table}.Sanitize(),
		workspace: take("workspace", "default"), creationKey: -int64(hash.Sum32()),
	}
	for key := range query {
		if variables()[key] == "" {
			return nil, fmt.Errorf("invalid address of the state: unknown setting %q; use schema, table, workspace or a setting such as sslmode", key)
		}
	}
	c.shown = u.String()
	if c.config, err = configure(*u, query, getenv); err != nil {
		return nil, fmt.Errorf("opening %q: %w", c.shown, err)
	}
	return c, nil
}

func configure(u url.URL, query url.Values, getenv func(string) string) (*pgx.ConnConfig, error) {
	inAddress := map[string]string{"host": u.Hostname(), "port": u.Port(), "user": u.User.Username(), "dbname": strings.Trim(u.Path, "/")}
	for key, variable := range variables() {
		// pgx reads the environment of the process itself, with a lower priority than a service file.
		if value := getenv(variable); value != "" && value != os.Getenv(variable) && inAddress[key] == "" && !query.Has(key) {
			query.Set(key, value)
		}
	}
	for key, name := range map[string]string{"passfile": ".pgpass", "servicefile": ".pg_service.conf"} {
		if home := getenv("HOME"); home != "" && getenv(variables()[key]) == "" && !query.Has(key) {
			query.Set(key, filepath.Join(home, name))
		}
	}
	mode, err := chosenSSLMode(query, getenv)
	if err != nil {
		return nil, err
	}
	query.Set("sslmode", cmp.Or(mode, "prefer"))
	u.Path = cmp.Or(u.Path, "/") // otherwise, an address without a host loses its slashes
	u.RawQuery = strings.ReplaceAll(query.Encode(), "+", "%20")
	config, err := pgx.ParseConfig(u.String())
	if err != nil {
		return nil, err
	}
	protect(config, mode != "")
	config.Password = cmp.Or(getenv("PGPASSWORD"), config.Password)
	config.ConnectTimeout = cmp.Or(config.ConnectTimeout, 10*time.Second)
	config.LookupFunc = resolve.LookupHost
	config.DefaultQueryExecMode = pgx.QueryExecModeExec // one round trip
	config.RuntimeParams["application_name"] = "tf-hosts"
	config.RuntimeParams["client_encoding"] = "UTF8"
	return config, nil
}

// chosenSSLMode returns the sslmode of the address, of the service or of PGSSLMODE, or "". pgx does not report whether
// it has used its default.
func chosenSSLMode(query url.Values, getenv func(string) string) (string, error) {
	var ofService string
	if name := cmp.Or(query.Get("service"), getenv("PGSERVICE")); name != "" {
		path := cmp.Or(query.Get("servicefile"), getenv("PGSERVICEFILE"))
		file, err := pgservicefile.ReadServicefile(path)
		if err != nil {
			return "", fmt.Errorf("reading the service file %q: %w", path, tfhosts.WithoutPath(err))
		}
		service, err := file.GetService(name)
		if err != nil {
			return "", fmt.Errorf("the service %q is not in %q", name, path)
		}
		ofService = service.Settings["sslmode"]
	}
	return cmp.Or(query.Get("sslmode"), ofService, getenv("PGSSLMODE")), nil
}

// protect makes the route of every connection attempt a trusted one. With sslmode=prefer, pgx tries each host with TLS
// that accepts any certificate, and then in plain text. If that is not trusted, the first attempt verifies the
// certificate, and the second is removed.
func protect(config *pgx.ConnConfig, allowed bool) {
	needsTLS := func(host string) bool { return !client.Route{Host: host, Allowed: allowed}.IsTrusted() }
	verify := func(host string, c *tls.Config) {
		if c != nil && needsTLS(host) {
			c.InsecureSkipVerify, c.ServerName = false, host // not in a copy: pgx finds the client certificate by this pointer
		}
	}
	verify(config.Host, config.TLSConfig)
	for _, f := range config.Fallbacks {
		verify(f.Host, f.TLSConfig)
	}
	config.Fallbacks = slices.DeleteFunc(config.Fallbacks, func(f *pgconn.FallbackConfig) bool {
		return f.TLSConfig == nil && needsTLS(f.Host)
	})
}
