package remote

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

var (
	errPortClosed = fmt.Errorf("%w: %w", ErrUnreachable, syscall.ECONNREFUSED)
	errNoRoute    = fmt.Errorf("%w: %w", ErrUnreachable, syscall.EHOSTUNREACH)
	errOtherKey   = &HostKeyError{Want: []string{"pinned"}, Got: "initrd"}
)

// modelHost is a host with sshd's penalties and, if isLimited is set, "ufw limit".
type modelHost struct {
	// obstacle is the answer until ready.
	obstacle  error
	ready     time.Time
	isLimited bool

	hits        []time.Time
	penaltyEnds time.Time
}

func (h *modelHost) dial() error {
	now := time.Now()
	h.hits = append(slices.DeleteFunc(h.hits, func(hit time.Time) bool { return now.Sub(hit) > 30*time.Second }), now)
	switch {
	case h.isLimited && len(h.hits) >= 6:
		h.hits = append(h.hits, now)
		return errPortClosed
	case h.penaltyEnds.Sub(now) >= 15*time.Second:
		return errors.New("sshd has locked us out")
	case !now.Before(h.ready):
		return nil
	case Refused(h.obstacle):
		h.penaltyEnds = now.Add(max(h.penaltyEnds.Sub(now), 0) + 5*time.Second)
	}
	return h.obstacle
}

func TestRedialGetsPastEachObstacle(t *testing.T) {
	for _, obstacle := range []error{errPortClosed, errNoRoute, ErrAuth, ErrShell, errOtherKey} {
		for _, isLimited := range []bool{false, true} {
			for lasts := time.Second; lasts < 3*time.Minute; lasts += 3 * time.Second {
				synctest.Test(t, func(t *testing.T) {
					// A host without a route has no firewall either.
					h := &modelHost{obstacle: obstacle, ready: time.Now().Add(lasts), isLimited: isLimited && !errors.Is(obstacle, errNoRoute)}
					delay := LoginPause
					if h.isLimited {
						delay *= 4
					}
					if err := (Redial{While: Starting, Until: h.ready.Add(delay)}).Do(t.Context(), h.dial); err != nil {
						t.Errorf("%v for %v, with a limit: %t: %v", obstacle, lasts, isLimited, err)
					}
				})
			}
		}
	}
}

func TestRedialEnds(t *testing.T) {
	for name, row := range map[string]struct {
		while    func(error) bool
		err      error
		attempts int
	}{
		"a refusal is final": {Temporary, ErrAuth, 1},
		"a revoked key":      {Starting, &HostKeyError{Want: []string{"pinned"}, Revoked: true}, 1},
		"an unknown key":     {Starting, &HostKeyError{}, 1},
		"an invalid option":  {Starting, &OptionError{}, 1},
		"the time is up":     {Temporary, errNoRoute, 4},
	} {
		synctest.Test(t, func(t *testing.T) {
			attempts, notices := 0, 0
			r := Redial{While: row.while, Until: time.Now().Add(3 * time.Second), Notice: func(error) { notices++ }}
			err := r.Do(t.Context(), func() error { attempts++; return row.err })
			if !errors.Is(err, row.err) || attempts != row.attempts || notices != min(attempts-1, 1) {
				t.Errorf("%s: %v after %d attempts and %d notices, want %d attempts", name, err, attempts, notices, row.attempts)
			}
		})
	}
}

func TestRedialReturnsTheObstacleAfterAnInterrupt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		attempts := 0
		err := Redial{While: Starting}.Do(ctx, func() error {
			if attempts++; attempts == 1 {
				return ErrAuth
			}
			interrupt()
			return ctx.Err()
		})
		if !errors.Is(err, ErrAuth) {
			t.Errorf("the error is %v", err)
		}
	})
}
