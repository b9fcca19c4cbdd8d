package steps

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// A script goes on if tf-hosts is killed or the connection is lost. So a step with a queue takes the lock of its host, and is only
// read after that. It waits for the steps of other runs in that queue, and for an activation. Within a run, Host.lock orders the steps.

var turnScript = withoutComments(remote.LockFunctions) + loadScript("turn.sh")

// errBusy means that a batch did nothing, because it has to wait for another run.
var errBusy = errors.New("another run is still changing the host")

// errDone means that a change did nothing, because another run has made it since the reading.
var errDone = errors.New("nothing is left to do")

// turnLimit is how long a step waits for another run.
const turnLimit = 30 * time.Minute

// takeTurn makes the batch end with errBusy, unless it is the turn of the step.
func (b *batch) takeTurn(h *Host, s *Step) {
	if s.Type.queue != "" {
		also := flag(h.cfg.Dial != nil, "system") // on this machine, the activation may be waiting for a unit that runs "tf-hosts pass"
		b.text.WriteString(declare(map[string]string{"queue": s.Type.queue, "also": also, "run": h.cfg.Run, "busy": b.mark}) + turnScript)
	}
}

// inTurn calls try again while it returns errBusy. If ctx ends, it stops waiting, but lets try finish.
func (h *Host) inTurn(ctx context.Context, s *Step, try func(context.Context, *Step) error) error {
	queued := *s
	queued.awaitsTurn = true
	for end, first := time.Now().Add(turnLimit), true; ; first = false {
		err := try(context.WithoutCancel(ctx), &queued)
		switch {
		case !errors.Is(err, errBusy):
			return err
		case time.Now().After(end):
			return fmt.Errorf("%w; wait for these processes or end them, then try again", err)
		case first:
			h.cfg.Events.Notice(fmt.Sprintf("%v; waiting for up to %.0f minutes", err, turnLimit.Minutes()))
		}
		// The pause is random, because two runs that arrive at once both step back.
		if err := tfhosts.Sleep(ctx, 200*time.Millisecond+rand.N(time.Second)); err != nil {
			return err
		}
	}
}
