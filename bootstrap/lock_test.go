package bootstrap

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// Spec 004 assumes one operator at a time.
func TestSlowStateIsLockedBetweenWaves(t *testing.T) {
	t.Parallel()
	r := newWaveRig(t)
	var holders []string
	r.fault = func(op string) error {
		if op == "wave.begin" {
			holders = append(holders, r.lockHolder(t))
		}
		return nil
	}
	r.want(0, "apply")
	if len(holders) != 3 || len(slices.Compact(holders)) != 1 || holders[0] == "" {
		t.Errorf("before the waves, the lock had the IDs %q, want the same three times", holders)
	}
	r.whole(t)
}

func TestSlowRunThatLosesItsLockBeginsNothingNew(t *testing.T) {
	t.Parallel()
	takeOver := func(r *rig) {
		r.host.Stop()
		r.forget()
		r.host.Start()
		if err := r.client().Lock(t.Context(), client.NewLockInfo("apply", "")); err != nil {
			t.Error(err)
		}
	}
	wantStopped := func(out outcome, deployed int) {
		t.Helper()
		if !errors.Is(out.err, state.ErrLockLost) || len(out.deployed) != deployed {
			t.Errorf("deployed %q, want %d nodes and a lost lock: %v", out.deployed, deployed, out.err)
		}
	}

	r := newWaveRig(t)
	r.fault = func(op string) error {
		if op == "apply.done" {
			takeOver(r)
		}
		return nil
	}
	wantStopped(r.want(tfhosts.ExitLocked, "apply"), 1)

	// Within a stage, the run notices it in the background.
	r = newRig(t, 3)
	r.configure = func(c *Config) { c.LockCheck = 50 * time.Millisecond }
	deploy := r.deploy
	r.deploy = func(ctx context.Context, req runner.Request) tfhosts.Verdict {
		takeOver(r)
		select {
		case <-ctx.Done():
		case <-time.After(time.Minute):
		}
		return deploy(ctx, req)
	}
	wantStopped(r.run("apply", "-parallelism=1"), 1)
}
