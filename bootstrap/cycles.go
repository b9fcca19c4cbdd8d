package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// runTwoCycles deploys a graph whose backend does not exist yet, because the graph deploys it. The
// first cycle works on a state in the working directory. When the backend answers, the state moves
// there, and the second cycle deploys the rest. After an interrupt, the same command continues
// where it stopped.
func (s *session) runTwoCycles(ctx context.Context) error {
	if err := s.checkServerReady(); err != nil {
		return errors.Join(err, s.finish(ctx, applied{}, nil))
	}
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

// checkServerReady returns an error if cycle 1 cannot deploy the state server, because its machine is missing or silent.
func (s *session) checkServerReady() error {
	self := s.Setup.Self
	if self == nil || s.state.Place != state.NoBackend {
		return nil
	}
	if _, deferred := s.deferred[self.Node]; !deferred && !s.Setup.Nodes[self.Node].AwaitsMachine {
		return nil
	}
	hint := tfhosts.Advise("the state is safe on this machine; to continue", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")).Advise("to remove the machines", tfhosts.Cmd("destroy"))
	return tfhosts.WithExit(tfhosts.ExitNodesFailed, hint, fmt.Errorf("no node was deployed, because the machine of %q, which runs the state server, is not ready", self.Node))
}

// deployBackend deploys the backend, unless an earlier run has done that, and moves the state there.
func (s *session) deployBackend(ctx context.Context, flags []string) (first applied, err error) {
	if s.state.Place == state.OnBackend { // see connectForMachines
		return first, s.connectTofu(ctx)
	}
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
		isDone := func(flag string) bool {
			_, replaces := replacedBy(flag)
			return replaces && slices.Contains(flags, flag)
		}
		s.args.flags = slices.DeleteFunc(slices.Clone(s.args.flags), isDone) // replace each node only once
		if err := s.checkMoved(ctx, slices.DeleteFunc(slices.Clone(flags), isDone)); err != nil {
			return first, err
		}
	}
	return first, s.state.FinishMove()
}

// firstCycle applies on the local state and waits until the backend answers.
func (s *session) firstCycle(ctx context.Context, flags []string) (done applied, err error) {
	s.fleet.inFirstCycle = true
	defer func() { s.fleet.inFirstCycle = false }()
	resumed, err := s.beginFirstCycle(ctx)
	if err != nil {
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

// beginFirstCycle makes the local state available to OpenTofu. It reports whether an earlier run has left that state.
func (s *session) beginFirstCycle(ctx context.Context) (resumed bool, err error) {
	if !s.state.IsServed() {
		s.Events.Phase("cycle 1/2", "applying with a local state")
	}
	if resumed, err = s.state.BeginFirstCycle(); err != nil {
		return false, err
	}
	return resumed, s.connectTofu(ctx)
}

// connectForMachines makes the state available to OpenTofu for the round that creates machines. In a bootstrap, that
// round is the first part of cycle 1.
func (s *session) connectForMachines(ctx context.Context) (err error) {
	if s.state.Place == state.NoBackend {
		_, err = s.beginFirstCycle(ctx)
	} else {
		_, err = s.deployBackend(ctx, nil) // it only finishes a move
	}
	return err
}

// checkServerMachine refuses a plan that replaces or removes the machine of the state server. names are the nodes whose
// machines the plan replaces or removes. Until the state has moved there, the machine is like any other, so that a
// bootstrap can replace one that does not boot.
func (s *session) checkServerMachine(names []string) error {
	switch self := s.Setup.Self; {
	case s.state.Place == state.NoBackend, s.state.Place == state.InFile:
	case self != nil && slices.Contains(names, self.Node):
		return tfhosts.WithExit(tfhosts.ExitUsage,
			tfhosts.Advise("undo the change; to replace the machine, first destroy it, which moves the state to this machine", tfhosts.Cmd("destroy", "-target=ADDRESS")).
				Advise("then", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")),
			fmt.Errorf("the plan replaces or removes the machine of %q, which runs the state server", self.Node))
	case self == nil && s.SelfBackend && len(names) > 0:
		return tfhosts.WithExit(tfhosts.ExitUsage, "set self_backend to the node that runs the state server",
			fmt.Errorf("the plan replaces or removes the machine of %s, which may run the state server", listResources(names)))
	}
	return nil
}

// checkSecondFleet refuses an empty state if the file has machines: their state is with a colleague whose bootstrap has
// not finished, or on a server that does not answer. An apply would create them again, and a destroy would forget them.
func (s *session) checkSecondFleet(ctx context.Context) error {
	if len(s.Setup.Machines) == 0 || !s.servesItself() || s.AllowLost || s.state.Place == state.InFile || s.Verb.Name != "apply" && s.Verb.Name != "destroy" {
		return nil
	}
	body, err := s.readableState(ctx)
	if err != nil || gjson.GetBytes(body, "resources.#").Int() > 0 || gjson.GetBytes(body, "outputs.machines").Exists() {
		return err
	}
	return tfhosts.WithExit(tfhosts.ExitLostState, "finish the bootstrap on the machine that began it; if these machines no longer exist, delete the file",
		fmt.Errorf("refusing to run %s: found no state for the machines in %s", s.Verb.Name, s.Setup.MachinesFile))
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
