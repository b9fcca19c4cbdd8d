package state

import (
	"context"
	"errors"

	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Migrate moves the state that this machine keeps for a setup to the address in the setup. That is usually
// the address of a state server that was added to the setup.
func Migrate(ctx context.Context, dir *workdir.Dir, cfg Config) (err error) {
	s, err := Open(ctx, dir, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	switch {
	case s.Place == Unmoved:
		if err := s.SendToBackend(ctx); err != nil {
			return err
		}
		return s.FinishMove()
	case s.backend.body == nil:
		return tfhosts.WithExit(tfhosts.ExitFailed, tfhosts.Advise("if you moved the project, a plan finds its state", tfhosts.Cmd("plan")).Advise("otherwise deploy the fleet", tfhosts.Cmd("apply")),
			errors.New("this machine keeps no state of this setup, so there is nothing to move"))
	}
	s.Events.Notice("nothing to move: the state is already where the setup expects it")
	return nil
}
