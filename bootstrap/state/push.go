package state

import (
	"context"
	"errors"
	"fmt"
	"os"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// PushError adds a hint to the error of a state-push that the backend refused. Nothing waits to be
// stored then, since the user has the file.
func (s *State) PushError(err error) error {
	var hint tfhosts.Hint
	switch {
	case errors.Is(err, api.ErrStale) && s.Force && s.Place != OnBackend:
		hint = tfhosts.Say("the state is only on this machine now, and its lineage cannot be changed")
	case errors.Is(err, api.ErrStale) && s.Force:
		hint = tfhosts.Say("only a user with \"admin\": true can replace a newer or unrelated state: set http_backend.username or TF_HTTP_USERNAME")
	case errors.Is(err, api.ErrStale):
		hint = tfhosts.Advise("to replace a newer or unrelated state", tfhosts.Cmd("state push", "-force", "FILE"))
	case errors.Is(err, api.ErrTooLarge):
		hint = answerHint(err)
	default:
		return err
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, fmt.Errorf("the state was not pushed, and nothing was changed: %w", err))
}

// CheckPush refuses a file that is this machine's side of a conflict, unless the push is forced. OpenTofu compares only the serials.
func (s *State) CheckPush(ctx context.Context, file string) error {
	if info, err := os.Stat(file); s.Force || err != nil || !info.Mode().IsRegular() { // OpenTofu reports the error
		return nil
	}
	body, err := readState(file)
	if err != nil {
		return err
	}
	d, unknown := s.records.lastKnown()
	if unknown != nil || !sameState(d.body, body) {
		return nil
	}
	c, err := s.compare(ctx, d, s.backend.state())
	if err != nil || c.standing != diverged {
		return err
	}
	return notReplaced(c.conflict(d.path))
}

// AfterPush records the state that the user has pushed, and gives up the states that only this machine has.
func (s *State) AfterPush() error {
	waiting, err := s.records.waiting()
	if err != nil {
		return err
	}
	for _, d := range waiting {
		if err := s.abandon(d); err != nil {
			return err
		}
	}
	if err := s.records.setAsideUnstored(); err != nil {
		return err
	}
	s.records.MovedTo = ""
	s.records.Project = Project{Setup: s.Setup.LocalAddress} // the new state may have other resources
	if s.Place == OnBackend {
		s.backend.body = s.Served()
		return s.useBackend()
	}
	return s.records.remember(s.Served())
}
