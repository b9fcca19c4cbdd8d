package relay_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/postgres"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/backend/s3"
	"fediversity.eu/tf-hosts/internal/testbed/servertest"
)

// storeClient is a client for S3 or PostgreSQL.
type storeClient interface {
	relay.Upstream
	ForceUnlock(ctx context.Context, id string) error
	Holder(ctx context.Context) (*api.LockInfo, error)
	Close() error
}

func onEachStore(t *testing.T, test func(*testing.T, *servertest.Server)) {
	t.Parallel()
	for name, start := range map[string]func(testing.TB) *servertest.Server{"s3": servertest.S3, "postgres": servertest.Postgres} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, start(t))
		})
	}
}

func openStore(t *testing.T, address string, getenv func(string) string) (c storeClient) {
	t.Helper()
	var err error
	if strings.HasPrefix(address, "s3:") {
		c, err = s3.Open(t.Context(), address, getenv)
	} else {
		c, err = postgres.Open(t.Context(), address, getenv)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func stateBy(writer string, serial uint64) []byte {
	return fmt.Appendf(nil, `{"version": 4, "lineage": "l", "serial": %d, "writer": %q, "text": "\\ ü '"}`, serial, writer)
}

func wantError(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("%s: error = %v, want %v", what, err, want)
	}
}

func wantStored(t *testing.T, c storeClient, want []byte) {
	t.Helper()
	if got, err := c.Get(t.Context()); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("stored state = %s, %v, want %s", got, err, want)
	}
}

func TestStoresHaveOneHolder(t *testing.T) {
	onEachStore(t, func(t *testing.T, server *servertest.Server) {
		ctx := t.Context()
		ann, bob := openStore(t, server.Address, server.Getenv), openStore(t, server.Address, server.Getenv)
		_, err := ann.Get(ctx)
		wantError(t, "first read", err, api.ErrNotFound)
		for serial := range uint64(2) { // without a state, and with one
			anns, bobs := client.NewLockInfo("apply", ""), client.NewLockInfo("apply", "")
			anns.Who = "ann@laptop"
			wantError(t, "lock", ann.Lock(ctx, anns), nil)
			wantError(t, "the same lock again", ann.Lock(ctx, anns), nil)
			for range 2 { // before and after a write
				locked, ok := errors.AsType[*api.LockedError](bob.Lock(ctx, bobs))
				if !ok || locked.Holder.ID != anns.ID || locked.Holder.Who != anns.Who {
					t.Fatalf("second lock = %v, want the holder %v", locked, anns)
				}
				wantError(t, "write", ann.Post(ctx, anns.ID, stateBy("ann", serial)), nil)
			}
			wantError(t, "write without a lock", bob.Post(ctx, "", stateBy("bob", 9)), api.ErrLocked)
			wantError(t, "release of another ID", bob.Unlock(ctx, bobs), api.ErrNotLocked)
			if holder, err := bob.Holder(ctx); err != nil || holder == nil || holder.ID != anns.ID {
				t.Fatalf("holder = %v, %v, want %v", holder, err, anns)
			}
			wantError(t, "force-unlock", bob.ForceUnlock(ctx, anns.ID), nil)
			wantError(t, "write after force-unlock", ann.Post(ctx, anns.ID, stateBy("ann", 9)), api.ErrNotLocked)
			wantStored(t, bob, stateBy("ann", serial))
			wantError(t, "lock after force-unlock", bob.Lock(ctx, bobs), nil)
			wantError(t, "unlock", bob.Unlock(ctx, bobs), nil)
		}
		wantError(t, "write while nobody has the lock", bob.Post(ctx, "", stateBy("bob", 3)), nil)
		server.Stop()
		if _, err = ann.Get(ctx); api.ExitCode(err) != api.ExitCode(api.ErrUnreachable) {
			t.Errorf("read from a stopped server: %v", err)
		}
		server.Start()
		wantStored(t, ann, stateBy("bob", 3))
		if holder, err := ann.Holder(ctx); holder != nil || err != nil {
			t.Errorf("holder at the end = %v, %v", holder, err)
		}
	})
}

func TestSlowStoresExplainWrongSettings(t *testing.T) {
	onEachStore(t, func(t *testing.T, server *servertest.Server) {
		missing := strings.NewReplacer("//states/", "//mistyped/", "/postgres", "/mistyped").Replace(server.Address)
		for name, row := range map[string]struct {
			address string
			env     []string
			want    error // nil for an error that names "mistyped"
		}{
			"wrong secret": {server.Address, []string{"AWS_SECRET_ACCESS_KEY=x" + servertest.Secret, "PGPASSWORD=x" + servertest.Secret}, api.ErrUnauthorized},
			"wrong user":   {strings.Replace(server.Address, "tester@", "", 1), []string{"AWS_ACCESS_KEY_ID=other", "PGUSER=other"}, api.ErrUnauthorized},
			"unknown CA":   {server.Address, []string{"AWS_CA_BUNDLE=", "PGSSLROOTCERT="}, api.ErrTLS},
			"missing":      {missing, nil, nil},
		} {
			env := servertest.Server{Env: slices.Concat(server.Env, row.env)}
			c := openStore(t, row.address, env.Getenv)
			_, read := c.Get(t.Context())
			for _, err := range []error{read, c.Lock(t.Context(), client.NewLockInfo("apply", ""))} {
				if err == nil || api.ExitCode(err) != 1 || row.want != nil && !errors.Is(err, row.want) ||
					row.want == nil && !strings.Contains(err.Error(), `"mistyped"`) || strings.Contains(err.Error(), servertest.Secret) {
					t.Errorf("%s: error = %v, want %v with exit code 1 and without the secret", name, err, row.want)
				}
			}
			t.Log(read)
		}
	})
}

func TestStoresAreSharedWithPlainTofu(t *testing.T) {
	onEachStore(t, func(t *testing.T, server *servertest.Server) {
		ctx, c := t.Context(), openStore(t, server.Address, server.Getenv)
		tf := newTofu(t, server.Env, "terraform {\n"+server.Backend+"\n}\noutput \"by\" { value = \"tofu\" }\n")
		info := client.NewLockInfo("apply", "")
		wantError(t, "lock", c.Lock(ctx, info), nil)
		wantError(t, "write", c.Post(ctx, info.ID, []byte(
			`{"version": 4, "terraform_version": "1.12.0", "lineage": "l", "serial": 1, "outputs": {"by": {"type": "string", "value": "us"}}}`)), nil)
		tf.run(0, "init")
		if got := tf.run(0, "output", "-raw", "by"); got != "us" {
			t.Errorf("OpenTofu reads %q", got)
		}
		tf.run(1, "apply", "-auto-approve")
		wantError(t, "unlock", c.Unlock(ctx, info), nil)

		apply := exec.CommandContext(ctx, tf.bin, "apply", "-no-color")
		apply.Dir, apply.Env, apply.Stderr = tf.dir, tf.env, t.Output()
		stdin, _ := apply.StdinPipe()
		stdout, _ := apply.StdoutPipe()
		wantError(t, "starting OpenTofu", apply.Start(), nil)
		for lines := bufio.NewScanner(stdout); lines.Scan() && !strings.Contains(lines.Text(), "'yes'"); {
		}
		if locked, ok := errors.AsType[*api.LockedError](c.Lock(ctx, info)); !ok || locked.Holder.ID == "" || locked.Holder.Who == "" {
			t.Errorf("lock while OpenTofu waits for approval = %v, want its holder", locked)
		}
		_, _ = io.WriteString(stdin, "yes\n")
		_, _ = io.Copy(io.Discard, stdout)
		wantError(t, "apply of OpenTofu", apply.Wait(), nil)
		wantError(t, "lock after OpenTofu", c.Lock(ctx, info), nil)
		if body, err := c.Get(ctx); err != nil || !bytes.Contains(body, []byte(`"tofu"`)) {
			t.Errorf("state of OpenTofu = %s, %v", body, err)
		}
	})
}

func TestSlowStoresGiveALostLockBackOnlyIfNobodyWrote(t *testing.T) {
	onEachStore(t, func(t *testing.T, server *servertest.Server) {
		ctx, other := t.Context(), openStore(t, server.Address, server.Getenv)
		g := &rig{t: t}
		g.relay, g.ep = startRelay(t, relay.Config{Upstream: openStore(t, server.Address, server.Getenv)})
		g.do(200, "LOCK", "", lockJSON("a"))
		g.do(200, "POST", "?ID=a", state(1))
		server.Restart()
		g.do(200, "POST", "?ID=a", state(2))

		wantError(t, "force-unlock", other.ForceUnlock(ctx, "a"), nil)
		wantError(t, "lock", other.Lock(ctx, api.LockInfo{ID: "b"}), nil)
		g.do(423, "POST", "?ID=a", state(3))
		wantError(t, "write", other.Post(ctx, "b", stateBy("other", 3)), nil)
		wantError(t, "unlock", other.ForceUnlock(ctx, "b"), nil)
		g.do(412, "POST", "?ID=a", state(4))
		g.do(412, "POST", "?ID=a", state(5))
		g.do(200, "UNLOCK", "", lockJSON("a"))
		wantStored(t, other, stateBy("other", 3))
	})
}
