package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// destroysBackend reports whether the destroy removes the backend of the state, so that the state
// must leave it first. A destroy of other nodes only is an ordinary change.
func (s *session) destroysBackend() bool {
	if !s.servesItself() || !s.state.CanDetach() {
		return false
	}
	targeted := false
	for _, arg := range SplitArguments(s.args.flags) {
		switch arg.Flag {
		case "target-file":
			return true
		case "target":
			targeted = true
			if self := s.Setup.Self; self == nil || arg.Value == tfhosts.NodeAddress(self.Node) || !strings.Contains(arg.Value, `["`) {
				return true
			}
		}
	}
	return !targeted
}

// destroyWithBackend destroys a graph together with the backend of its state. The state is moved to
// the working directory first, and stays there.
func (s *session) destroyWithBackend(ctx context.Context) (err error) {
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
		err = errors.Join(err, s.state.Reattach())
	}
	if uerr := unlock(); uerr != nil {
		s.Events.Notice(fmt.Sprintf("could not release the lock on the backend, which is normal if the backend no longer runs: %v", uerr))
	}
	if code := tfhosts.ExitCodeOf(err); code != tfhosts.ExitOK && code != tfhosts.ExitChanges { // -detailed-exitcode
		return err
	}
	return errors.Join(err, s.state.CheckSuperseded(ctx))
}
