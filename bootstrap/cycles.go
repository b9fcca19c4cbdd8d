package bootstrap

import (
	"context"
	"errors"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// runTwoCycles deploys a graph whose backend does not exist yet, because the graph deploys it. The
// first cycle works on a state in the working directory. When the backend answers, the state moves
// there, and the second cycle deploys the rest. After an interrupt, the same command continues
// where it stopped.
func (s *session) runTwoCycles(ctx context.Context) error {
	flags := s.args.flags
	if s.Setup.Self != nil { // deploy only the node of the state server first, so that the state is on that server within minutes
		flags = flagsFor([]string{s.Setup.Self.Node}, flags)
	}
	first, err := s.deployBackend(ctx, flags)
	if err != nil {
		return s.finish(ctx, first, err)
	}
	s.Events.Phase("cycle 2/2", "applying with the state on "+s.state.Address())
	return s.apply(ctx, first)
}

// deployBackend deploys the backend, unless an earlier run has done that, and moves the state there.
func (s *session) deployBackend(ctx context.Context, flags []string) (first applied, err error) {
	isNew := s.state.Place == state.NoBackend
	if isNew {
		if first, err = s.firstCycle(ctx, flags); err != nil {
			return first, err
		}
	}
	if err := s.state.SendToBackend(ctx); err != nil {
		return first, err
	}
	if err := s.connectTofu(ctx); err != nil {
		return first, err
	}
	if isNew {
		if err := s.checkMoved(ctx, flags); err != nil {
			return first, err
		}
	}
	return first, s.state.FinishMove()
}

// firstCycle applies on the local state and waits until the backend answers.
func (s *session) firstCycle(ctx context.Context, flags []string) (done applied, err error) {
	s.Events.Phase("cycle 1/2", "applying with a local state")
	s.fleet.inFirstCycle = true
	defer func() { s.fleet.inFirstCycle = false }()
	resumed, err := s.state.BeginFirstCycle()
	if err != nil {
		return done, err
	}
	if err := s.connectTofu(ctx); err != nil {
		return done, err
	}
	if done, err = s.applyOnce(ctx, flags); err != nil {
		return done, err
	}
	if resumed && len(done.Nodes) == 0 && s.Setup.Self != nil {
		answers, err := s.state.BackendAnswers(ctx)
		if err != nil {
			return done, err
		}
		if !answers {
			s.Events.Notice("the state server does not answer, although its node has been deployed; deploying the node again")
			if done, err = s.applyOnce(ctx, append(slices.Clip(flags), "-replace="+tfhosts.NodeAddress(s.Setup.Self.Node))); err != nil {
				return done, err
			}
		}
	}
	if err := s.disconnectTofu(); err != nil {
		return done, err
	}
	return done, s.state.AwaitBackend(ctx)
}

// applyOnce makes a plan with the given flags and applies it.
func (s *session) applyOnce(ctx context.Context, flags []string) (applied, error) {
	plan, changed, err := s.makePlan(ctx, flags, s.Stderr)
	if err != nil || !changed {
		return applied{}, err
	}
	return s.applyPlan(ctx, plan, flags)
}

// checkMoved makes sure that the plan on the backend is as empty as it was on the local state.
func (s *session) checkMoved(ctx context.Context, flags []string) error {
	if err := s.Fault.At("migrate.plan"); err != nil {
		return err
	}
	_, changed, err := s.makePlan(ctx, flags, s.Stderr)
	if err != nil || !changed {
		return err
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, "check the plan above; if its changes are correct, run the same command again to apply them",
		errors.New("the plan was empty before the state moved to the backend, but now shows changes"))
}
