package relay_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/backend/relay"
)

// slowLocks is an upstream that locks slowly.
type slowLocks struct {
	upstream
	begun, answer chan struct{}
	unlocked      chan string
}

func (s slowLocks) Lock(ctx context.Context, _ api.LockInfo) error {
	close(s.begun)
	select {
	case <-s.answer:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s slowLocks) Unlock(_ context.Context, info api.LockInfo) error {
	s.unlocked <- info.ID
	return nil
}

func TestLockOfAKilledTofuIsReleased(t *testing.T) {
	up := slowLocks{begun: make(chan struct{}), answer: make(chan struct{}), unlocked: make(chan string, 1)}
	r, ep := startRelay(t, relay.Config{Upstream: up, JournalDir: t.TempDir()})
	ctx, cancel := context.WithCancel(context.Background())
	req, err := http.NewRequestWithContext(ctx, "LOCK", ep.Address, strings.NewReader(lockJSON("one")))
	if err != nil {
		t.Fatal(err)
	}
	req.SetBasicAuth(ep.Username, ep.Password)
	gone, tofu := make(chan struct{}), transport(t, ep)
	go func() {
		defer close(gone)
		if resp, err := tofu.RoundTrip(req); err == nil {
			resp.Body.Close()
		}
	}()
	<-up.begun
	cancel() // tofu is killed
	<-gone
	time.AfterFunc(100*time.Millisecond, func() { close(up.answer) })
	// At the end of a run, Close waits for the answer, and Release releases the lock.
	if err := errors.Join(r.Close(context.Background()), r.Release(context.Background())); err != nil {
		t.Fatal(err)
	}
	select {
	case id := <-up.unlocked:
		if id != "one" {
			t.Errorf("unlocked %q", id)
		}
	default:
		t.Error("the lock that the backend gave is held by nobody")
	}
}

// The backend refuses a write, and then the lock, because it still has our lock. That is not a conflict with another run.
func TestRefusedWriteUnderOurOwnLockKeepsItsError(t *testing.T) {
	g := newRig(t, &backend{}, relay.Config{})
	g.do(200, "LOCK", "", lockJSON("a"))
	g.server.Fault(foreigntest.Post, failed(400))
	g.do(400, "POST", "?ID=a", state(1))
	if err := g.relay.LastError(); !errors.Is(err, api.ErrBadRequest) || errors.Is(err, api.ErrLocked) {
		t.Errorf("LastError() = %v, want only ErrBadRequest", err)
	}
}

func TestUnlockThatIsRefusedOnceIsRepeated(t *testing.T) {
	g := newRig(t, &backend{}, relay.Config{})
	g.do(200, "LOCK", "", lockJSON("a"))
	g.server.Fault(foreigntest.Unlock, failed(409))
	g.do(200, "UNLOCK", "", lockJSON("a"))
	if _, holder := g.backend.has(); holder != "" {
		t.Errorf("the backend's lock is %q, want none", holder)
	}
}
