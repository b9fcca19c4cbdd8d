// Package health runs the health checks of a node.
package health

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// Error lists the health checks that failed.
type Error struct {
	Failed []string
	// Hint has a command that repeats the first failed check, or shows the status of its unit.
	Hint tfhosts.Hint
	// Fixable means that the reason may be a service that is not running.
	Fixable bool
	// Units are the units of the failed checks that have failed, and Journal has their last lines.
	Units, Journal []string
}

func (e *Error) Error() string { return strings.Join(e.Failed, "; ") }

// Check runs all health checks of the node that are due before or after the activation, in
// parallel, and returns their results. If some failed, the error is an *Error.
func Check(ctx context.Context, h *host.Host, when string) ([]tfhosts.HealthResult, error) {
	due := dueAt(h, when)
	if len(due) == 0 {
		return nil, nil
	}
	results := make([]tfhosts.HealthResult, len(due))
	errs := make([]error, len(due))
	err := h.Step(ctx, "health."+when, Limit(h, when), func(ctx context.Context) error {
		var wg sync.WaitGroup
		for i, c := range due {
			wg.Go(func() {
				results[i], errs[i] = check(ctx, h, c, when)
				if errs[i] == nil {
					h.Notice("health."+when, fmt.Sprintf("health check %q passed (tries: %d): %s", c.Name, results[i].Tries, results[i].Message))
				} else {
					h.Warn("health."+when, fmt.Sprintf("health check %q failed (tries: %d): %s", c.Name, results[i].Tries, results[i].Message))
				}
			})
		}
		wg.Wait()
		return cmp.Or(ctx.Err(), disconnected(errs))
	})
	if err != nil {
		return results, err
	}
	return results, failureOf(ctx, h, due, results, errs)
}

func dueAt(h *host.Host, when string) (due []tfhosts.HealthCheck) {
	for _, c := range h.Settings.Health {
		if w := cmp.Or(c.When, tfhosts.HealthAfter); w == when || w == tfhosts.HealthBoth {
			due = append(due, c)
		}
	}
	return due
}

// Limit returns how long Check may take.
func Limit(h *host.Host, when string) (limit time.Duration) {
	for _, c := range dueAt(h, when) {
		limit = max(limit, boundsOf(c).total+10*time.Second) // the commands on the host need time to end
	}
	return limit
}

// failureOf returns an *Error about the checks that have failed, or nil.
func failureOf(ctx context.Context, h *host.Host, due []tfhosts.HealthCheck, results []tfhosts.HealthResult, errs []error) error {
	var failed Error
	for i, r := range results {
		if r.OK {
			continue
		}
		hint := tfhosts.Advise("check it yourself", byHand(h, due[i]))
		if errors.As(errs[i], new(*unitError)) {
			unit := unitOf(due[i])
			failed.Units = append(failed.Units, unit)
			hint = tfhosts.Advise("see why", h.Journal(unit))
		}
		if failed.Hint == nil {
			failed.Hint = hint
		}
		failed.Failed = append(failed.Failed, fmt.Sprintf("health check %q failed: %s", r.Name, r.Message))
		failed.Fixable = failed.Fixable || !errors.As(errs[i], new(*finalError))
	}
	if len(failed.Failed) == 0 {
		return nil
	}
	if len(failed.Units) > 0 { // a rollback would add the lines of the old system
		failed.Journal = tfhosts.LastLines(system.Journal(ctx, h, failed.Units), 20)
	}
	return &failed
}

// finalError is an error that another try cannot fix.
type finalError struct{ error }

func (e *finalError) Unwrap() error { return e.error }

// unitError is an error of a check whose unit has failed. systemd does not start the unit again, so
// another try would not help.
type unitError struct{ error }

// unitOf returns the unit without which a check cannot pass, or "".
func unitOf(c tfhosts.HealthCheck) string { return cmp.Or(c.Unit, c.ServedBy) }

// hasFailed reports whether a unit has failed for good. While systemd is going to restart it, it has not.
func hasFailed(ctx context.Context, h *host.Host, unit string) bool {
	_, err := h.Ask(ctx, `systemctl is-failed --quiet -- "$1"`, nil, unit)
	return err == nil
}

// connectionError is a lost connection that could not be replaced.
type connectionError struct{ error }

func (e *connectionError) Unwrap() error { return e.error }

func disconnected(errs []error) error {
	for _, err := range errs {
		if lost, ok := errors.AsType[*connectionError](err); ok {
			return lost
		}
	}
	return nil
}

// bounds are the time limits of a check and the number of its retries.
type bounds struct {
	timeout, interval, total time.Duration
	retries                  int
}

func boundsOf(c tfhosts.HealthCheck) bounds {
	seconds := func(set, def int) time.Duration { return time.Duration(cmp.Or(max(set, 0), def)) * time.Second }
	b := bounds{timeout: seconds(c.Timeout, 10), interval: seconds(c.Interval, 2), total: seconds(c.Total, 60), retries: 10}
	if c.Retries != nil {
		b.retries = *c.Retries
	}
	return b
}

// check runs a check until it passes or reaches its bounds.
func check(ctx context.Context, h *host.Host, c tfhosts.HealthCheck, when string) (tfhosts.HealthResult, error) {
	b := boundsOf(c)
	ctx, cancel := context.WithTimeout(ctx, b.total)
	defer cancel()
	start := time.Now()
	r := tfhosts.HealthResult{Name: c.Name, When: when}
	ask, err := questionOf(c)
	for ask != nil {
		r.Tries++
		r.Message, err = try(ctx, h, b.timeout, ask)
		if unit := unitOf(c); err != nil && unit != "" && hasFailed(ctx, h, unit) {
			err = &unitError{errors.New(unit + " has failed")}
			break
		}
		if err == nil || errors.As(err, new(*finalError)) || errors.As(err, new(*connectionError)) ||
			r.Tries > b.retries || !host.Pause(ctx, b.interval) {
			break
		}
		if r.Tries == 1 {
			h.Notice("health."+when, fmt.Sprintf("health check %q failed and will be retried: %s", c.Name, err))
		}
	}
	r.OK = err == nil
	if !r.OK {
		r.Message = oneLine(err.Error())
	}
	r.Seconds = time.Since(start).Seconds()
	return r, err
}

// try runs a check once. A connection that is lost in the meantime is replaced, and does not count
// as a try.
func try(ctx context.Context, h *host.Host, limit time.Duration, ask question) (string, error) {
	for {
		conn := h.Conn()
		tryCtx, cancel := context.WithTimeout(ctx, limit)
		seen, err := ask(tryCtx, conn)
		late := tryCtx.Err() != nil
		cancel()
		switch {
		case err == nil:
			return seen, nil
		case ctx.Err() == nil && host.Lost(conn, err):
			if err := h.Reconnect(ctx, conn); err != nil {
				return "", &connectionError{err}
			}
		case late:
			return "", fmt.Errorf("no answer within %s", limit)
		default:
			return "", err
		}
	}
}

// oneLine shortens an error so that it fits into a message.
func oneLine(s string) string {
	s = strings.Join(strings.Fields(s), " ")
	if runes := []rune(s); len(runes) > 300 {
		return string(runes[:300]) + "…"
	}
	return s
}
