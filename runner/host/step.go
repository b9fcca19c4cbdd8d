package host

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// ErrInterrupted means that the deploy was interrupted before the activation.
var ErrInterrupted = errors.New("interrupted")

// Interrupted returns an error for a ctx that has ended.
func Interrupted(ctx context.Context) error {
	return fmt.Errorf("%w: %w", ErrInterrupted, context.Cause(ctx))
}

// StepError is a step that failed.
type StepError struct {
	Op string
	// Limit is set if the step did not end in time.
	Limit time.Duration
	Err   error
}

func (e *StepError) Error() string {
	failed, isDial := errors.AsType[*remote.DialError](e.Err)
	isLogin := e.Op == "connect" || e.Op == "activate.reconnect" || e.Op == "rollback.login"
	switch {
	case isLogin && isDial && !errors.Is(failed, context.DeadlineExceeded): // whoever prints it names the node
		return fmt.Sprintf("%s: %v", failed.Login, failed.Err)
	case errors.Is(e.Err, remote.ErrPrompt):
		return e.Err.Error()
	case isLogin && e.Limit > 0:
		return fmt.Sprintf("no login within %s", e.Limit)
	case isLogin && errors.Is(e.Err, remote.ErrBecome):
		return e.Err.Error()
	case e.Limit > 0:
		return fmt.Sprintf("%s did not end within %s", e.Op, e.Limit)
	case errors.Is(e.Err, tfhosts.ErrElsewhere):
		return tfhosts.ErrElsewhere.Error()
	}
	return e.Op + ": " + e.Err.Error()
}

func (e *StepError) Unwrap() error { return e.Err }

// Step runs one step of the deploy within its time limit. The error is a *StepError, or wraps
// ErrInterrupted if ctx ended.
func (h *Host) Step(ctx context.Context, op string, limit time.Duration, do func(context.Context) error) error {
	return h.step(ctx, op, limit, context.WithTimeoutCause, do)
}

// AttendedStep runs a step with a time limit that may wait for the user. That time does not count, unless it exceeds remote.ApprovalLimit.
func (h *Host) AttendedStep(ctx context.Context, op string, limit time.Duration, do func(context.Context) error) error {
	return h.step(ctx, op, limit, func(ctx context.Context, limit time.Duration, cause error) (context.Context, context.CancelFunc) {
		ctx, cancelOuter := context.WithTimeoutCause(ctx, limit+remote.ApprovalLimit, cause)
		ctx, cancel := remote.WithLimit(ctx, limit, cause)
		return ctx, func() {
			cancel()
			cancelOuter()
		}
	}, do)
}

// limiter is context.WithTimeoutCause or remote.WithLimit.
type limiter func(context.Context, time.Duration, error) (context.Context, context.CancelFunc)

func (h *Host) step(ctx context.Context, op string, limit time.Duration, withLimit limiter, do func(context.Context) error) error {
	if ctx.Err() != nil {
		return Interrupted(ctx)
	}
	h.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: op})
	if h.Fault != nil {
		if err := h.Fault(op); err != nil {
			return &StepError{Op: op, Err: err}
		}
	}
	stepCtx, cancel := withLimit(ctx, limit, context.DeadlineExceeded)
	defer cancel()
	start := time.Now()
	err := do(stepCtx)
	h.Seconds[part(op)] += time.Since(start).Seconds()
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return Interrupted(ctx)
	case stepCtx.Err() != nil:
		return &StepError{Op: op, Limit: limit, Err: err}
	}
	return &StepError{Op: op, Err: err}
}

// part returns the key of tfhosts.Verdict.Seconds that a step counts for.
func part(op string) string {
	switch op {
	case "status.observe", "record.settle", "record.read", "keys.compare":
		return "observe"
	case "root.link", "substitute", "space.check", "copy.check", "keys.stage":
		return "copy"
	case "units.watch":
		return "watch"
	case "diff.closure":
		return "build"
	case "activate.reconnect", "activate.confirm", "activate.result":
		return "confirm"
	case "rollback.login", "root.release", "units.prove", "history.write":
		return "verify"
	}
	first, _, _ := strings.Cut(op, ".")
	return first
}

// Event reports an event of this node.
func (h *Host) Event(e tfhosts.Event) {
	e.Node = h.Name
	h.Events.Send(e)
}

// Waits reports what the deploy waits for, if that takes longer than patience. rollback is when the host rolls back by itself, or zero.
// The caller calls end after the wait.
func (h *Host) Waits(patience time.Duration, message string, rollback time.Time) (end func()) {
	reported := make(chan struct{})
	timer := time.AfterFunc(patience, func() {
		h.Event(tfhosts.Event{Kind: tfhosts.EventWait, Message: message, Rollback: rollback})
		close(reported)
	})
	return func() {
		if !timer.Stop() {
			<-reported
			h.Event(tfhosts.Event{Kind: tfhosts.EventWait})
		}
	}
}

// Notice reports something that the operator should know.
func (h *Host) Notice(op, message string) {
	h.Event(tfhosts.Event{Kind: tfhosts.EventNotice, Op: op, Message: message})
}

// Warn reports something that the operator should act on.
func (h *Host) Warn(op, message string) {
	h.Event(tfhosts.Event{Kind: tfhosts.EventWarning, Op: op, Message: message})
}
