package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// destroy removes the graph, or the part that the flags select. If the backend of the state may go with it, the state
// leaves the backend first.
func (s *session) destroy(ctx context.Context) error {
	mayLose := s.servesItself() && s.state.CanDetach()
	if s.state.Place == state.InFile || mayLose && (s.Setup.Self == nil || !slices.ContainsFunc(s.args.flags, narrows)) {
		return s.destroyWithBackend(ctx, false)
	}
	if err := s.connectTofu(ctx); err != nil {
		return err
	}
	if !mayLose {
		return s.apply(ctx, applied{})
	}
	// Only a plan knows what depends on the targets. Any resource of the user may be the server's machine, disk or route.
	_, planned, err := s.planQuietly(ctx, s.args.flags)
	if err != nil {
		return err
	}
	if !s.removesServer(planned) && len(ownLosses(planned)) == 0 {
		return s.apply(ctx, applied{})
	}
	if err := s.disconnectTofu(); err != nil {
		return err
	}
	return s.destroyWithBackend(ctx, !s.removesServer(planned))
}

// removesServer reports whether a plan removes the node that runs the state server.
func (s *session) removesServer(planned *tofu.Planned) bool {
	return s.Setup.Self != nil && slices.ContainsFunc(planned.Nodes, func(c tofu.NodeChange) bool { return c.Leaves && c.Name == s.Setup.Self.Node })
}

// destroyWithBackend destroys a graph together with the backend of its state. The state is moved to
// the working directory first, and stays there, unless the node of the backend stays and still answers.
func (s *session) destroyWithBackend(ctx context.Context, nodeStays bool) (err error) {
	unlock := func() error { return nil }
	detaches := s.state.Place != state.InFile
	if detaches {
		if unlock, err = s.state.Detach(ctx); err != nil {
			return err
		}
	}
	if err = s.connectTofu(ctx); err == nil {
		err = s.apply(ctx, applied{})
	}
	if errors.Is(err, ErrDeclined) && detaches {
		err, nodeStays = errors.Join(err, s.state.Reattach()), false
	}
	if uerr := unlock(); uerr != nil {
		s.Events.Notice(fmt.Sprintf("could not release the lock on the backend, which is normal if the backend no longer runs: %v", uerr))
	} else if nodeStays { // even after a failure, because colleagues would go on with the old copy
		return errors.Join(err, s.returnState(context.WithoutCancel(ctx)))
	}
	if code := tfhosts.ExitCodeOf(err); code != tfhosts.ExitOK && code != tfhosts.ExitChanges { // -detailed-exitcode
		return err
	}
	return errors.Join(err, s.state.CheckSuperseded(ctx))
}

// returnState moves the state back to a backend that has survived a destroy.
func (s *session) returnState(ctx context.Context) error {
	err := s.disconnectTofu()
	if err == nil {
		_, err = s.state.BeginFirstCycle() // so that a bootstrap can finish an interrupted move
	}
	if err == nil {
		err = s.state.SendToBackend(ctx)
	}
	if err == nil {
		err = s.state.FinishMove()
	}
	return tfhosts.WithExit(tfhosts.ExitSalvage, tfhosts.Advise("to move the state back to its server", tfhosts.Cmd("apply").With("BOOTSTRAP", "1")), err)
}
