package tfhosts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
)

// Exit codes of the program. Scripts rely on them.
const (
	// ExitOK: success, or no changes.
	ExitOK = 0
	// ExitFailed: the run failed, or you did not confirm it. For doctor: there is a
	// problem. For init: a host key has changed.
	ExitFailed = 1
	// ExitChanges: with -detailed-exitcode, there are changes. For drift and status: a
	// host has drifted or failed, a unit has failed, or a node is tainted.
	// Also: BOOTSTRAP=1 with a command other than apply, or a command
	// other than the one in TF_VERB.
	ExitChanges = 2
	// ExitLostState: the backend has lost the state or has a different one, its address
	// is probably mistyped, or the state is still on this machine. If the state is lost, a
	// plan without -detailed-exitcode only prints a warning.
	ExitLostState = 3
	// ExitLocked: somebody else has locked the state.
	ExitLocked = 4
	// ExitUnreachable: the backend cannot be reached, or answers with 429 or 5xx.
	ExitUnreachable = 5
	// ExitNodesFailed: some hosts failed, rolled back, could not be checked, or were skipped. For apply also: an unchanged node runs
	// another system, a removed step may still be on its host, or this machine needs its reboot.
	ExitNodesFailed = 6
	// ExitSalvage: the backend did not accept a state. It is saved in the working
	// directory. Also: a saved state is damaged.
	ExitSalvage = 7
	// ExitUsage: the command line or the setup file is wrong.
	ExitUsage = 64
	// ExitInterrupted: the run was interrupted. Activations that had begun were finished
	// and recorded.
	ExitInterrupted = 130
)

// exitOrder lists the exit codes from the most to the least important.
func exitOrder() []int {
	return []int{
		ExitUsage, ExitSalvage, ExitLostState, ExitLocked, ExitUnreachable,
		ExitInterrupted, ExitFailed, ExitNodesFailed, ExitChanges, ExitOK,
	}
}

// WorstExit returns the most important of several exit codes, and 0 if there are none. A
// code of another program, such as a command of exec, ranks above ExitChanges and below
// ExitNodesFailed.
func WorstExit(codes ...int) int {
	other := 0
	for _, c := range codes {
		if !slices.Contains(exitOrder(), c) {
			other = c
		}
	}
	for _, c := range exitOrder() {
		if c == ExitChanges && other != 0 {
			return other
		}
		if slices.Contains(codes, c) {
			return c
		}
	}
	return ExitOK
}

// ExitError is an error with an exit code and, if there is a way to fix it, a hint.
type ExitError struct {
	Code int
	// Hint says what to do, with a command that can be pasted. It may be empty.
	Hint Hint
	// Err is nil if the exit code is a result and not a failure, as with plan
	// -detailed-exitcode. The program then prints no error.
	Err error
}

func (e *ExitError) Error() string {
	if e.Err == nil {
		return ""
	}
	return e.Err.Error()
}

func (e *ExitError) Unwrap() error { return e.Err }

// WithExit wraps err with an exit code and a hint; nil stays nil. A hint without a command can be a string.
func WithExit[H string | Hint](code int, hint H, err error) error {
	if err == nil {
		return nil
	}
	exit := &ExitError{Code: code, Err: err}
	switch hint := any(hint).(type) {
	case string:
		exit.Hint = Say(hint)
	case Hint:
		exit.Hint = hint
	}
	return exit
}

// Exit returns an error that sets the exit code and prints nothing. It is nil for ExitOK.
func Exit(code int) error {
	if code == ExitOK {
		return nil
	}
	return &ExitError{Code: code}
}

// ExitCodeOf returns the exit code for err: 0 for nil, the code of its ExitError, and 1 if
// it has none. Of several joined errors, the one with the worst code counts.
func ExitCodeOf(err error) int {
	if err == nil {
		return ExitOK
	}
	if parts := Joined(err); parts != nil {
		codes := make([]int, len(parts))
		for i, part := range parts {
			codes[i] = ExitCodeOf(part)
		}
		return WorstExit(codes...)
	}
	if e, ok := err.(*ExitError); ok { //nolint:errorlint // the errors below it do not count
		return e.Code
	}
	if inner := errors.Unwrap(err); inner != nil {
		return ExitCodeOf(inner)
	}
	if e, ok := errors.AsType[*ExitError](err); ok {
		return e.Code
	}
	return ExitFailed
}

// Joined returns the errors that errors.Join combined into err, or nil. An error of
// fmt.Errorf with several %w is a single error.
func Joined(err error) []error {
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return nil
	}
	parts := joined.Unwrap()
	if err.Error() != errors.Join(parts...).Error() {
		return nil
	}
	return parts
}

// ExitErrors returns every ExitError in the tree of err, the outermost first.
func ExitErrors(err error) []*ExitError {
	switch e := err.(type) { //nolint:errorlint // the tree itself is walked
	case nil:
		return nil
	case *ExitError:
		return append([]*ExitError{e}, ExitErrors(e.Err)...)
	case interface{ Unwrap() []error }:
		var all []*ExitError
		for _, part := range e.Unwrap() {
			all = append(all, ExitErrors(part)...)
		}
		return all
	case interface{ As(any) bool }:
		var exit *ExitError
		if e.As(&exit) {
			return []*ExitError{exit}
		}
	}
	return ExitErrors(errors.Unwrap(err))
}

// WithoutPath removes the operation and the path from a file error, for a message that already has them.
func WithoutPath(err error) error {
	if e, ok := errors.AsType[*os.PathError](err); ok {
		return e.Err
	}
	return err
}

// SignalError is the cause of a context that a signal has ended.
type SignalError struct{ Signal os.Signal }

func (SignalError) Error() string { return "interrupted" }

// Interrupted returns an error with ExitInterrupted if ctx has ended, and nil otherwise. when completes the message, as in
// "before the plan".
func Interrupted(ctx context.Context, when string) error {
	if ctx.Err() == nil {
		return nil
	}
	return WithExit(ExitInterrupted, "run the same command again", fmt.Errorf("interrupted %s", when))
}
