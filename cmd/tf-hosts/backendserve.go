package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"

	"al.essio.dev/pkg/shellescape"
	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/backend/store"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func newBackendCommand(p *program) *cobra.Command {
	return newParentCommand("backend", "run a state server", newServeCommand(p))
}

type serveOptions struct {
	dir, listen        string
	users              string
	certFile, certKey  string
	insecure, unlocked bool
	init, behindProxy  bool
	initOnce           string
	keepVersions       int
	projectLimit       string
}

func newServeCommand(p *program) *cobra.Command {
	opts := &serveOptions{}
	c := &cobra.Command{
		Use:   "serve --dir DIR",
		Short: "serve states over HTTP, and store them in a directory",
		Long: `Serves states for OpenTofu's http backend, at
http://ADDRESS/state/PROJECT/NAME.`,
		Args: noArguments,
		RunE: func(c *cobra.Command, _ []string) error { return runServe(c.Context(), p, opts) },
	}
	f := c.Flags()
	f.StringVar(&opts.dir, "dir", "", "store the states in `DIR` (required)")
	f.BoolVar(&opts.init, "init", false, "allow an empty directory; without --init, the server refuses one, because the disk may not be mounted")
	f.StringVar(&opts.initOnce, "init-once", "", "for services: like --init, unless `FILE` exists; the server then creates it")
	f.StringVar(&opts.listen, "listen", "127.0.0.1:8080", "listen on `ADDRESS`")
	f.StringVar(&opts.users, "users", "", "read the users from `FILE`, a JSON list of {name, password} or {name, password_sha256}")
	f.StringVar(&opts.certFile, "tls-cert", "", "read the certificate chain from the PEM `FILE`; changes are loaded automatically")
	f.StringVar(&opts.certKey, "tls-key", "", "read the key of the certificate from the PEM `FILE`")
	f.BoolVar(&opts.insecure, "insecure", false, "serve without passwords; only for connections from this machine")
	f.BoolVar(&opts.unlocked, "allow-unlocked-writes", false, "accept states from clients that have not locked them")
	f.BoolVar(&opts.behindProxy, "behind-proxy", false, "read the addresses of clients from X-Forwarded-For; for a proxy on this machine")
	f.StringVar(&opts.projectLimit, "project-limit", "10GiB", "limit each project to this disk `SPACE`, including old versions of its states")
	f.IntVar(&opts.keepVersions, "keep-versions", 50, "keep the last `NUMBER` versions of each state, and all versions from the last 30 days")
	return c
}

// runServe serves until the first interrupt.
func runServe(ctx context.Context, p *program, opts *serveOptions) error {
	if opts.dir == "" {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("backend serve", "--dir", "/var/lib/tf-hosts-states")), errors.New("--dir is missing"))
	}
	cfg := server.Config{
		Insecure: opts.insecure, AllowUnlockedWrites: opts.unlocked, BehindProxy: opts.behindProxy,
		Logger: slog.New(slog.NewTextHandler(p.stderr, nil)),
	}
	if opts.users != "" {
		users, err := server.ReadUsers(opts.users)
		if err != nil {
			return tfhosts.WithExit(tfhosts.ExitUsage, "", err)
		}
		cfg.Users = users
	}
	if (opts.certFile == "") != (opts.certKey == "") {
		return tfhosts.WithExit(tfhosts.ExitUsage, "use both", errors.New("--tls-cert and --tls-key must be used together"))
	}
	if opts.certFile != "" {
		tlsConfig, err := server.LoadTLS(opts.certFile, opts.certKey, cfg.Logger)
		if err != nil {
			return tfhosts.WithExit(tfhosts.ExitUsage, "", err)
		}
		cfg.TLS = tlsConfig
	}
	limit, err := humanize.ParseBytes(opts.projectLimit)
	if err != nil || limit < 1<<20 || limit > math.MaxInt64 { // "10" would mean 10 bytes
		return tfhosts.WithExit(tfhosts.ExitUsage, "for example: --project-limit 10GiB", fmt.Errorf("invalid --project-limit %q: must be a size of at least 1MiB", opts.projectLimit))
	}
	states, err := store.OpenFiles(opts.dir, store.FilesConfig{
		Init: opts.init, InitOnce: opts.initOnce, KeepVersions: opts.keepVersions, ProjectBytes: int64(limit), Logger: cfg.Logger,
	})
	if errors.Is(err, store.ErrNoStore) {
		hint := tfhosts.Say("if the server is new and its disk is mounted, add --init")
		if opts.initOnce != "" {
			hint = tfhosts.Advise("mount the disk or restore the states; to start without them", tfhosts.Shell("rm "+shellescape.Quote(opts.initOnce)))
		}
		return tfhosts.WithExit(tfhosts.ExitFailed, hint, err)
	}
	if err != nil {
		return fmt.Errorf("opening the states in %q: %w", opts.dir, err)
	}
	cfg.Store = states
	srv, err := server.New(cfg)
	if err != nil {
		err = errors.Join(err, states.Close())
		if errors.Is(err, server.ErrNoCredentials) {
			return tfhosts.WithExit(tfhosts.ExitUsage, "set --users, or --insecure if only this machine connects", err)
		}
		return err
	}
	err = srv.ListenAndServe(ctx, opts.listen)
	switch {
	case errors.Is(err, server.ErrNoCredentials):
		err = tfhosts.WithExit(tfhosts.ExitUsage, "set --users", err)
	case errors.As(err, new(*net.AddrError)):
		err = tfhosts.WithExit(tfhosts.ExitFailed, "write an address and a port, such as --listen 127.0.0.1:8080", err)
	}
	return errors.Join(err, states.Close())
}
