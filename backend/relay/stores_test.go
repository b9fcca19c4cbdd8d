package relay_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/postgres"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/backend/s3"
	"fediversity.eu/tf-hosts/internal/servertest"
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
