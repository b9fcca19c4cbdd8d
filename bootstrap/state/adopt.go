package state

import (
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
func (s *State) adopt(ctx context.Context) (adopted bool, err error) {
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

func (s *State) serveUntilEnd(ctx context.Context, upstream relay.Upstream, run *RunRef, pid int) error {
	s.Events.Report("adopt", fmt.Sprintf("OpenTofu from an earlier run (pid %d) is still running; waiting until it has stored its state", pid))
	held, err := s.locks.ofRun(ctx, upstream, run.RunID)
	if err != nil {
		return err
	}
	r, err := relay.New(relay.Config{
		Upstream: upstream, JournalDir: s.records.journal.dir, RunID: run.RunID, LockInfo: run.Encode(),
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
