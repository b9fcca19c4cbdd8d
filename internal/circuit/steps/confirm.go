package steps

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Confirm ends an apply. It logs in again with each login that has changed the machine, and confirms the trial. If a
// login fails, it rolls back and waits until the login works again. complete is set if all steps and handlers have run.
// others can be further logins on the machine. If they are connected, a trial must not lock their users out either.
//
// It returns nil if the changes stay and the logins work. A trial is ended even if ctx is cancelled.
func (g *Guard) Confirm(ctx context.Context, complete bool, others ...*Host) *LockoutError {
	started := time.Now()
	_ = take(context.WithoutCancel(ctx), g.busy) // only fails if the context is cancelled
	defer g.busy.Release(1)
	known := g.state()
	if known.trial != "" {
		ctx = context.WithoutCancel(ctx)
		for _, other := range others {
			isSame := func(h *Host) bool { return h == other || h.user() == other.user() }
			if known.unproven != nil && other.user() != "" && !slices.ContainsFunc(g.state().unproven, isSame) {
				g.update(func() { g.unproven = append([]*Host{other}, g.unproven...) })
			}
		}
	}
	for id, h := range known.unreported {
		_, _ = h.runGuard(ctx, "undo", id) // marks it as reported; if that fails, the next run warns again
	}
	// If this run has changed nothing, the trial belongs to another run, whose handlers may still be due.
	g.confirm(ctx, complete && known.facts != nil, nil)
	lockout := g.state().lockout
	g.update(func() { g.guardState = guardState{} })
	if lockout != nil {
		lockout.Code, lockout.Started, lockout.Ended = lockout.ExitCode(), started, time.Now()
	}
	return lockout
}

// confirm ends the trial, and sets g.lockout unless it was confirmed. If the first login fails, repair can make a change
// that lets the next one succeed; it can be nil. The caller holds g.busy.
func (g *Guard) confirm(ctx context.Context, complete bool, repair func() error) {
	g.pause()
	var hosts []*Host
	if g.update(func() { hosts, g.unproven = g.unproven, nil }); len(hosts) == 0 || g.state().lockout != nil {
		return
	}
	last := hosts[len(hosts)-1]
	limit := g.deadlineFor(last).Limit
	var r report
	attempt := func() (err error) {
		for _, h := range hosts[:len(hosts)-1] {
			if _, err := g.logIn(ctx, h, "renew", wholeSeconds(limit)); err != nil {
				return err
			}
		}
		r, err = g.logIn(ctx, last, "confirm", flag(complete, "complete"))
		return err
	}
	end := time.Now().Add(limit)
	err := attempt()
	if err != nil && repair != nil {
		failed := repair()
		if g.pause(); failed == nil {
			end, err = time.Now().Add(limit), attempt()
		} else if !errors.Is(failed, errNoSuccessor) {
			last.warn("applying a step ahead of its turn: " + failed.Error())
		}
	}
	if err != nil && !remote.Denied(err) && ctx.Err() == nil {
		last.cfg.Events.Notice(fmt.Sprintf("%s does not answer a new login; retrying for up to %s, after which it rolls back", last.cfg.Name, limit))
		err = g.retry(ctx, end, err, remote.Denied, attempt)
	}
	switch {
	case err != nil && ctx.Err() == nil:
		g.rollBack(ctx, hosts, err)
	case complete && r["unloaded"] != nil:
		last.warn("no service seems to have loaded " + strings.Join(slices.Compact(r["unloaded"]), ", ") + ", so no login has tested it; notify a handler that restarts the service")
	}
}

// rollbackLimit is how long a host may take to roll back, and to lift the penalties for refused logins.
const rollbackLimit = 2 * time.Minute

// rollBack undoes the trial because of an error, waits until the logins work again, and sets g.lockout.
func (g *Guard) rollBack(ctx context.Context, hosts []*Host, reason error) {
	g.pause()
	h := hosts[len(hosts)-1]
	limit := g.deadlineFor(h).Limit
	if g.state().trial == "" && g.state().lockout == nil {
		g.update(func() { g.lockout = lockedOut(h, reason) })
		return
	}
	h.cfg.Events.Notice(fmt.Sprintf("%s is rolling back: %s", h.cfg.Name, reasonOf(reason)))
	g.update(func() { g.refusal = reason })
	end := time.Now().Add(limit + rollbackLimit)
	undone := false
	if h.user() != "" { // the old connection often survives, so the host need not wait for its deadline
		_, err := g.ask(ctx, h, "undo")
		undone = err == nil
	}
	// A few wrong passwords can lock the account. So a refused one is repeated only once, after the rollback.
	wrongPassword := errors.Is(reason, remote.ErrPassword)
	isFinal := func(err error) bool { return wrongPassword && errors.Is(err, remote.ErrPassword) }
	if undone {
		end = time.Now().Add(min(3*limit, rollbackLimit))
	} else if wrongPassword {
		_ = tfhosts.Sleep(ctx, limit+cmp.Or(g.loginPause, remote.LoginPause)) // if ctx has ended, the attempt fails
	}
	attempt := func() error {
		for _, h := range slices.Backward(hosts) {
			if _, err := g.logIn(ctx, h, "undo"); err != nil {
				return err
			}
		}
		return nil
	}
	// If this succeeds without a lockout, only the answer to the confirmation was lost.
	if err := g.retry(ctx, end, attempt(), isFinal, attempt); err != nil {
		g.update(func() { g.trial, g.lockout = "", stillLockedOut(h, g.lockout, err) })
	}
}

// logIn runs a verb of the guard over a new connection.
func (g *Guard) logIn(ctx context.Context, h *Host, verb string, args ...string) (r report, err error) {
	fresh := h.cfg.LogIn()
	if h.cfg.Guard == g {
		if verb != "undo" {
			ctx = g.waitingForUser(ctx, h)
		}
		r, err = g.ask(ctx, fresh, verb, args...)
	} else { // this user cannot see the trial
		_, err = fresh.runGuard(ctx, "renew", "")
	}
	_ = fresh.Close() // the host has answered, or err is the reason
	if ctx.Err() == nil && verb != "undo" {
		g.update(func() { g.refusal = err })
	}
	return r, err
}

// waitingForUser returns the context for a new login. While that waits for the user, the old connection renews the trial.
func (g *Guard) waitingForUser(ctx context.Context, old *Host) context.Context {
	deadline := g.deadlineFor(old)
	return deadline.RenewWhileWaiting(ctx, func(ctx context.Context) error {
		trial := g.state().trial
		if trial == "" || old.user() == "" {
			return remote.ErrDecided
		}
		_, err := old.runGuard(ctx, "renew", trial, wholeSeconds(deadline.Limit))
		return err
	})
}

// retry repeats an attempt that has returned err, until it succeeds, its error is final, or the time is up.
func (g *Guard) retry(ctx context.Context, end time.Time, err error, isFinal func(error) bool, attempt func() error) error {
	isFirst := true
	return remote.Redial{While: func(err error) bool { return !isFinal(err) }, Until: end, LongestPause: g.loginPause}.Do(ctx, func() error {
		if isFirst {
			isFirst = false
			return err
		}
		return attempt()
	})
}

// LockoutError means that changes were rolled back, or that the login does not work after them. Node is the name of the
// Host. The status is RolledBack only if the host has undone the whole trial, and a new login has worked since.
type LockoutError struct{ tfhosts.Verdict }

func (e *LockoutError) Error() string {
	return strings.Join(slices.Concat([]string{e.String()}, e.Log, []string{"hint: " + e.Hint.String()}), "\n")
}

func (e *LockoutError) Unwrap() error { return ErrLockedOut }

func reasonOf(err error) string {
	switch {
	case err == nil:
		return "no login confirmed the changes in time"
	case errors.As(err, new(*ScriptError)):
		return err.Error()
	}
	return "a new login failed: " + err.Error()
}

const consoleHint = "log in at the host's console, and undo what a command, a package or another step has done to the login"

// rolledBack returns the verdict for the report of a trial that has ended without a confirmation.
func rolledBack(h *Host, r report, reason error) *LockoutError {
	v := tfhosts.Verdict{
		Node: h.cfg.Name, Status: tfhosts.RolledBack, Message: reasonOf(reason), Log: r["log"],
		Hint: tfhosts.Say("fix the steps, then apply again; to change the port, user or key of the login, add the new one and switch to it before you remove the old one"),
	}
	if _, invalid := r["invalid"]; invalid {
		v.Message = "sshd would not start at the next boot"
		v.Hint = tfhosts.Say("fix the steps, then apply again")
	} else if reason == nil || errors.As(reason, new(*ScriptError)) {
		v.Hint = tfhosts.Say("check the steps, then apply again")
	}
	if errors.Is(reason, remote.ErrBecome) {
		v.Hint = v.Hint.Say("to change the password for sudo, turn the guard off for one apply")
	}
	if slices.ContainsFunc(v.Log, func(line string) bool { return strings.Contains(line, "removal of ") }) {
		v.Hint = v.Hint.Say(`to remove a step but keep its effect, apply it with on_remove = "forget" first`)
	}
	switch r.one("state") {
	case string(tfhosts.RollbackFailed):
		v.Status = tfhosts.RollbackFailed
		v.Hint = tfhosts.Say("check the host before it restarts; the old files are in " + stateDir + "/guard/" + r.one("trial") + ".saved")
	case "lost":
		v.Status, v.Message = tfhosts.RollbackFailed, "the record of the trial is gone, so the host may or may not undo the changes"
		v.Hint = tfhosts.Say("if a step removes or mounts over " + stateDir + ", apply it on its own; wait for confirm_after, then apply again")
	}
	return &LockoutError{v}
}

// lockedOut returns the verdict for a failed login without a trial.
func lockedOut(h *Host, err error) *LockoutError {
	v := tfhosts.Verdict{
		Node: h.cfg.Name, Status: tfhosts.Unreachable, Message: reasonOf(err) + "; the guard has saved nothing that it could undo",
		Hint: tfhosts.Say(consoleHint + "; if you meant to end this login, turn the guard off"),
	}
	if errors.As(err, new(*remote.HostKeyError)) {
		v.Status = tfhosts.HostKeyChanged
	} else if remote.Denied(err) {
		v.Status = tfhosts.AuthFailed
	}
	return &LockoutError{v}
}

// stillLockedOut returns the verdict for a login that fails after the deadline. seen is the rollback, if the old
// connection has seen it.
func stillLockedOut(h *Host, seen *LockoutError, err error) *LockoutError {
	e := lockedOut(h, err)
	e.Message = "the host should have rolled back by now, but " + reasonOf(err)
	e.Hint = tfhosts.Say("check the network; if it works, " + consoleHint)
	if seen != nil {
		e.Status = tfhosts.RollbackFailed
		e.Log = seen.Log
		e.Message = "after the rollback, " + reasonOf(err)
		e.Hint = tfhosts.Say(consoleHint)
	}
	return e
}
