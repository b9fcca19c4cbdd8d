package server

import (
	"context"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/store"
)

// large is a store with one state of the largest size. Reading it takes until end is closed.
type large struct {
	names
	reading atomic.Int32
	end     chan struct{}
}

func (l *large) Versions(context.Context, string) ([]api.Version, error) {
	return []api.Version{{Size: 64 << 20}}, nil
}

func (l *large) Get(context.Context, string) (store.State, error) {
	l.reading.Add(1)
	<-l.end
	return store.State{}, api.ErrNotFound
}

// A hundred parallel downloads of a large state used up the memory and crashed the server for
// everybody.
func TestOneUserCannotUseUpTheMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		states := &large{end: make(chan struct{})}
		s, err := New(Config{Store: states, Users: []User{{Name: "ci", Password: "pw"}, {Name: "ops", Password: "pw"}}})
		if err != nil {
			t.Fatal(err)
		}
		var done atomic.Int32
		get := func(user string) {
			r := httptest.NewRequest("GET", "/state/project1/example", nil)
			r.SetBasicAuth(user, "pw")
			w := httptest.NewRecorder()
			s.ServeHTTP(w, r)
			if w.Code == 404 {
				done.Add(1)
			}
		}
		for range 100 {
			go get("ci")
		}
		synctest.Wait()
		first := states.reading.Load()
		if first < 1 || first > maxLargest {
			t.Errorf("%d large states are in the memory for one user, want 1 to %d", first, maxLargest)
		}
		go get("ops")
		synctest.Wait()
		if n := states.reading.Load(); n != first+1 {
			t.Errorf("another user waits for the first one: %d states are read, want %d", n, first+1)
		}
		close(states.end)
		synctest.Wait()
		if n := done.Load(); n != 101 {
			t.Errorf("%d of 101 requests were answered in the end", n)
		}
	})
}
