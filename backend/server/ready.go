package server

import (
	"context"
	"net/http"
	"sync"
	"time"
)

// readyFor is how long the result of a check is reused. The check needs no login and writes to the
// disk.
const readyFor = time.Second

// readiness is the last result of the check whether the store can be written.
type readiness struct {
	mu  sync.Mutex
	at  time.Time
	err error
}

// ready answers /readyz with 200 if the store can be written, and with 503 otherwise. The reason is
// only in the log, because the request needs no login.
func (s *Server) ready(c *call) {
	if s.draining.Load() || s.storeError(c.r.Context()) != nil {
		c.Header().Set("Retry-After", "1")
		c.text(http.StatusServiceUnavailable, "not ready")
		return
	}
	c.text(http.StatusOK, "ok")
}

func (s *Server) storeError(ctx context.Context) error {
	r := &s.readiness
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.at.IsZero() && time.Since(r.at) < readyFor {
		return r.err
	}
	err := s.cfg.Store.Ready(context.WithoutCancel(ctx))
	if err != nil {
		s.cfg.Logger.Error("the store cannot be written", "error", err)
	}
	r.at, r.err = time.Now(), err
	return err
}
