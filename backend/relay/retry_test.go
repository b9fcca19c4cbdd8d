package relay

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// flaky is an upstream that answers only one of the tries.
type flaky struct {
	Upstream
	tries, answers int
}

func (f *flaky) Get(context.Context) ([]byte, error) {
	if f.tries++; f.tries == f.answers {
		return []byte(`{"serial":1,"lineage":"l"}`), nil
	}
	return nil, api.ErrUnreachable
}

func TestHowLongTheRelayWaits(t *testing.T) {
	for _, row := range []struct {
		name      string
		contacted bool // by an earlier request
		answers   int  // the try that gets an answer, or 0
		interrupt time.Duration
		tries     int // 0 for any number
		waits     time.Duration
		events    int
	}{
		{name: "never answered", tries: 3, waits: 1500 * time.Millisecond, events: 1},
		{name: "comes back", contacted: true, answers: 6, tries: 6, waits: 15500 * time.Millisecond, events: 2},
		{name: "away for good", contacted: true, waits: 10 * time.Minute, events: 1},
		{name: "interrupted", contacted: true, interrupt: time.Minute, waits: 90 * time.Second, events: 1},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				events := 0
				up := &flaky{answers: 1}
				r, err := New(Config{Upstream: up, Events: func(tfhosts.Event) { events++ }})
				if err != nil {
					t.Fatal(err)
				}
				if row.contacted {
					if _, err := r.fetch(t.Context()); err != nil {
						t.Fatal(err)
					}
				}
				up.tries, up.answers = 0, row.answers
				if row.interrupt > 0 {
					time.AfterFunc(row.interrupt, func() {
						r.Interrupted()
						r.Interrupted() // a second Ctrl-C
					})
				}
				begin := time.Now()
				_, err = r.fetch(t.Context())
				if answered := row.answers > 0; answered != (err == nil) || !answered && !errors.Is(err, api.ErrUnreachable) {
					t.Errorf("fetch() = %v, want an answer: %v", err, answered)
				}
				if row.tries > 0 && up.tries != row.tries || events != row.events {
					t.Errorf("%d tries and %d events, want %d and %d", up.tries, events, row.tries, row.events)
				}
				if waited := time.Since(begin); waited != row.waits {
					t.Errorf("waited %s, want %s", waited, row.waits)
				}
			})
		})
	}
}
