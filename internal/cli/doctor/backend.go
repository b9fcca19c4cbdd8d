package doctor

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"al.essio.dev/pkg/shellescape"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// checkBackend checks the state of the setup, or the states of its groups if "tf-hosts all" is in
// use. If this machine has used neither, it checks all of them, and reports problems with the
// groups only as warnings.
func (r *run) checkBackend(ctx context.Context) {
	if r.Setup == nil {
		return
	}
	groups, _ := setup.Groups(r.Setup) // none if "tf-hosts all" cannot be used
	plainUsed, groupsUsed, err := state.AddressesInUse(r.Setup, r.StateDir)
	if err != nil { // checkWorkDir reports it
		plainUsed, groupsUsed = false, false
	}
	if len(groups) > 0 && groupsUsed {
		r.add("backend", OK, `not checked: "tf-hosts all" is in use, so each group has its own state`, "")
	} else {
		subject{run: r}.checkState(ctx)
	}
	if len(groups) > 0 && plainUsed && !groupsUsed {
		r.add("backend groups", OK, `not checked: "tf-hosts all" is not in use`, "")
		return
	}
	var wg sync.WaitGroup
	for _, group := range groups {
		wg.Go(func() { subject{r, "group " + group + " ", group, !groupsUsed}.checkState(ctx) })
	}
	wg.Wait()
}

// checkState looks for the state of the setup, or of one group, in the same way as a run does.
func (s subject) checkState(ctx context.Context) {
	all := *s.Setup
	all.Backend.RetryMax = 0 // report the first error
	cfg := state.Config{Setup: &all, StateDir: s.StateDir, SelfServed: s.SelfBackend || all.Bootstrap || all.Self != nil, Forward: s.forward}
	if s.group != "" {
		own, err := setup.ForGroup(&all, s.group)
		if err != nil {
			s.add("backend", Fail, err.Error(), s.hintOf(err, ""))
			return
		}
		cfg.Setup, cfg.SelfServed = own, own.Self != nil && own.InGraph(own.Self.Node)
	}
	if s.Readable != nil {
		cfg.Readable = func(ctx context.Context, body []byte) ([]byte, error) { return s.Readable(ctx, cfg.Setup, body) }
	}
	e, err := state.Examine(ctx, cfg)
	local := cfg.Setup.IsLocal()
	if local && err == nil {
		s.add("backend", OK, "there is no state server: the state is kept on this machine", "")
	} else {
		s.addPlaces(ctx, e, err)
	}
	switch {
	case e.IsNew && s.group == "" && s.hasGroups():
		s.add("backend state", Warn, e.Lost, `if you deploy with "tf-hosts all", only the states of the groups matter`)
	case e.Lost != "":
		s.add("backend state", Fail, e.Lost, s.text(e.LostHint))
	case e.Unreadable != nil:
		s.add("backend state", Fail, strings.Join(strings.Fields(e.Unreadable.Error()), " "), s.hintOf(e.Unreadable, s.text(tfhosts.Advise("to see the whole error", tfhosts.Cmd("state list")))))
	case e.Client != nil, local && err == nil:
		s.add("backend state", OK, describe(e), "")
	}
	if e.Client != nil {
		if c, ok := e.Client.(*client.Client); ok && !local {
			s.checkBackendClock(ctx, c)
		}
		s.checkLock(ctx, e.Client)
	}
	if err := e.Close(); err != nil {
		s.add("backend close", Warn, err.Error(), "run the same command again")
	}
}

func (s subject) hasGroups() bool {
	_, err := setup.Groups(s.Setup)
	return err == nil
}

func describe(e *state.Examination) string {
	switch {
	case e.Gone:
		return "the server reports that it lost the state"
	case e.State == nil:
		return "no state yet"
	case e.State.Encrypted:
		return fmt.Sprintf("serial %d, encrypted", e.State.Serial)
	case e.State.Resources == 0:
		return fmt.Sprintf("serial %d, empty", e.State.Serial)
	}
	return fmt.Sprintf("serial %d", e.State.Serial)
}

// addPlaces adds a result for each address at which tf-hosts looked for the state server. An
// address that does not answer is fine if a later one does: for example, nothing needs to listen at
// the default address if a node of the graph runs the server.
func (s subject) addPlaces(ctx context.Context, e *state.Examination, err error) {
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	if len(e.Tried) == 0 {
		if err != nil {
			s.add("backend", Fail, err.Error(), s.hintOf(err, "correct http_backend in the setup file"))
		} else {
			s.add("backend", OK, "not checked: a destroy has moved the state to this machine", "")
		}
		return
	}
	for _, p := range e.Tried {
		check, through := "state server", ""
		if p.Through != "" {
			check, through = check+" on "+p.Through, " through node "+p.Through
		}
		switch {
		case p.Err == nil:
			s.add(check, OK, p.Address+through+" answers", "")
		case err == nil:
			s.add(check, OK, "skipped"+through+": "+p.Err.Error(), "")
		case tfhosts.IsStore(p.Address):
			s.add(check, Fail, p.Err.Error(), s.hintOf(err, `check "state" in the setup file`))
		case ctx.Err() != nil:
			s.add(check, Fail, fmt.Sprintf("%s%s: %v", p.Address, through, err), "see what answers: curl -i "+shellescape.Quote(p.Address))
		default: // the error contains the address
			s.add(check, Fail, strings.TrimLeft(through+": "+p.Err.Error(), " :"), s.hintOf(err, "see what answers: curl -i "+shellescape.Quote(p.Address)))
		}
	}
}

func (s subject) checkBackendClock(ctx context.Context, c *client.Client) {
	const check = "backend clock"
	start := time.Now()
	now, err := c.ServerTime(ctx)
	if err != nil {
		s.add(check, Fail, err.Error(), "run the same command again")
		return
	}
	if now.IsZero() {
		s.add(check, OK, "not checked: the server does not send the time", "")
		return
	}
	took := time.Since(start)
	// The header is rounded down to the second, so half a second is missing on average.
	s.addSkew(check, now.Add(time.Second/2), start.Add(took/2), "synchronise both clocks: timedatectl set-ntp true")
}

// unlockLimit limits how long the release of a lock may take after an interrupt.
const unlockLimit = 30 * time.Second

// checkLock takes the lock, checks that a second holder does not get it, and releases it.
func (s subject) checkLock(ctx context.Context, c relay.Upstream) {
	const check = "backend lock"
	serverHint := "use a server that implements OpenTofu's http protocol, such as tf-hosts backend serve, or set http_backend.lock_address and lock_method as described in its manual"
	if tfhosts.IsStore(s.Setup.Backend.Address) {
		serverHint = "check that you may write there; a bucket needs conditional writes, and a database needs a connection that is not pooled by transaction"
	}
	mine, other := client.NewLockInfo("doctor", ""), client.NewLockInfo("doctor", "")
	var locked *api.LockedError
	if err := c.Lock(ctx, mine); errors.As(err, &locked) {
		s.add(check, Warn, locked.Error(), s.holderHint(locked.Holder))
		return
	} else if err != nil {
		s.add(check, Fail, err.Error(), s.hintOf(err, serverHint))
		return
	}
	otherErr := c.Lock(ctx, other)
	release := func(info api.LockInfo) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), unlockLimit)
		defer cancel()
		return c.Unlock(ctx, info)
	}
	if otherErr == nil {
		_ = release(other) // this may release mine as well, which is checked next
	}
	err := release(mine)
	switch {
	case otherErr == nil:
		s.add(check, Fail, "the server granted the lock twice, so two runs could overwrite each other's state", serverHint)
	case err != nil:
		s.add(check, Fail, "the lock cannot be released: "+err.Error(), s.text(tfhosts.Advise("", tfhosts.Cmd("force-unlock", mine.ID))))
	case !errors.As(otherErr, &locked):
		s.add(check, Fail, "a second lock was refused with an unexpected error: "+otherErr.Error(), serverHint)
	case locked.Holder.ID != mine.ID:
		s.add(check, Warn, "works, but the server does not report who holds the lock, so tf-hosts cannot release the lock of a dead run", serverHint)
	default:
		s.add(check, OK, "works", "")
	}
}

func (s subject) holderHint(holder api.LockInfo) string {
	if why, err := state.WhyForeign(holder); err == nil && why == "" {
		return s.text(tfhosts.Advise("the run that holds it is dead; release the lock", tfhosts.Cmd("apply").With("TF_RECLAIM_OWN_LOCK", "1")))
	}
	return s.text(state.LockHint(holder))
}

// hintOf returns the hint of an error, or fallback if it has none.
func (s subject) hintOf(err error, fallback string) string {
	for _, exit := range tfhosts.ExitErrors(err) {
		if exit.Hint != nil {
			return s.text(exit.Hint)
		}
	}
	return fallback
}
