package steps

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"
)

// 20 reads that come while the host answers another one share a round trip. A cancelled one does not delay the others.
func TestReadsThatComeTogetherAreOneRoundTrip(t *testing.T) {
	dir := t.TempDir()
	var once sync.Once
	asked, answer := make(chan struct{}), make(chan struct{})
	h := NewHost(Config{Fault: func(string) error {
		once.Do(func() { close(asked); <-answer })
		return nil
	}})
	read := func(ctx context.Context, i int) error {
		r, err := h.Read(ctx, newStep(t, "file", Values{"path": filepath.Join(dir, strconv.Itoa(i))}))
		if err == nil && r.Values["size"] != int64(i) {
			t.Errorf("file %d has size %v", i, r.Values["size"])
		}
		return err
	}
	for i := range 21 {
		if err := os.WriteFile(filepath.Join(dir, strconv.Itoa(i)), make([]byte, i), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var all sync.WaitGroup
	all.Go(func() {
		if err := read(t.Context(), 0); err != nil {
			t.Error(err)
		}
	})
	<-asked
	for i := range 20 {
		all.Go(func() {
			if err := read(t.Context(), i+1); err != nil {
				t.Error(err)
			}
		})
	}
	waiting := func() int {
		h.mu.Lock()
		defer h.mu.Unlock()
		return len(h.requests)
	}
	for waiting() < 20 {
		time.Sleep(time.Millisecond)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := read(ctx, 1); !errors.Is(err, context.Canceled) {
		t.Errorf("a cancelled read: %v", err)
	}
	close(answer)
	all.Wait()
	if n := h.Trips(); n != 2 {
		t.Errorf("21 reads took %d round trips, want 2", n)
	}
}
