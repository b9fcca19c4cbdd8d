package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// adoptPoll is how often to check whether a tofu has ended that is not a child of this process.
const adoptPoll = 200 * time.Millisecond

// adopt serves the tofu of an earlier run whose tf-hosts was killed, on the same port and with the
// same credentials, until it ends. Its deploys ended with that run.
func (s *State) adopt(ctx context.Context) (bool, error) {
	run := s.records.Run
	if !s.Verb.Writes || run == nil || run.Port == 0 || run.BootID != s.dir.Run.BootID {
		return false, nil
	}
	pid, err := tofu.FindProcess(run.RunID, run.Engine)
	if err != nil || pid == 0 {
		return false, err
	}
	switch {
	case run.Upstream == upstreamFile:
		return true, s.serveUntilEnd(ctx, s.records.localFile(), run, pid)
	case s.backend != nil:
		return true, s.serveUntilEnd(ctx, s.locks.record(s.backend.once(false)), run, pid)
	}
	return false, tfhosts.WithExit(tfhosts.ExitUnreachable, "check that the backend answers, then run the same command again",
		fmt.Errorf("OpenTofu from an earlier run (pid %d) is still running and needs the backend: %w", pid, api.ErrUnreachable))
}

// checkedWrites is the upstream of an adopted OpenTofu. Nobody has watched its lock, so others may have written the state.
type checkedWrites struct {
	relay.Upstream
	records *records
}

func (c checkedWrites) Post(ctx context.Context, lockID string, body []byte) error {
	stored, err := c.Get(ctx)
	if err != nil && !errors.Is(err, api.ErrNotFound) {
		return err
	}
	d, err := c.records.draftOf(entry{body: body})
	if err != nil {
		return err
	}
	if may, err := d.mayReplace(stored); err != nil || !may {
		return cmp.Or(err, fmt.Errorf("%w: another run has written the state", api.ErrStale))
	}
	return c.Upstream.Post(ctx, lockID, body)
}

func (s *State) serveUntilEnd(ctx context.Context, upstream relay.Upstream, run *RunRef, pid int) error {
	s.Events.Report("adopt", fmt.Sprintf("OpenTofu from an earlier run (pid %d) is still running; waiting until it has stored its state", pid))
	held, err := s.locks.ofRun(ctx, upstream, run.RunID)
	if err != nil {
		return err
	}
	known, err := s.records.draftOf(entry{})
	if err != nil {
		return err
	}
	r, err := relay.New(relay.Config{
		Seen: known.base, OnRead: s.records.rememberRead, OnStored: s.records.remember,
		Upstream: checkedWrites{upstream, s.records}, JournalDir: s.records.journal.dir, RunID: run.RunID, LockInfo: run.Encode(),
		Events: s.Events, Fault: s.Fault, Port: run.Port, Username: run.Username, Password: run.Password, Held: held,
	})
	if err != nil {
		return err
	}
	// Tofu tries for ten minutes, then it writes its state to errored.tfstate.
	reportPort := sync.OnceFunc(func() {
		s.Events.Notice(fmt.Sprintf("OpenTofu from the earlier run needs port %d, which another process uses; waiting until one of them ends", run.Port))
	})
	interrupt := sync.OnceValue(func() error {
		r.Interrupted()
		return tofu.Interrupt(pid, workdir.RunPath(s.dir.Path, run.RunID))
	})
	tick := time.NewTicker(adoptPoll)
	defer tick.Stop()
	for listening := false; pid != 0 && err == nil; <-tick.C {
		if !listening {
			_, lerr := r.Start(context.WithoutCancel(ctx))
			listening = lerr == nil
			if errors.Is(lerr, syscall.EADDRINUSE) {
				reportPort()
			} else if lerr != nil {
				return lerr
			}
		}
		if ctx.Err() != nil {
			err = interrupt()
		}
		if err == nil {
			pid, err = tofu.FindProcess(run.RunID, run.Engine)
		}
	}
	if err != nil { // the tofu may still be running and need its lock
		return errors.Join(err, closeRelay(r))
	}
	return s.endServing(r, true)
}
