package state

import (
	"errors"
	"fmt"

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
		hint = tfhosts.Say("raise the limit of the state server, or of a proxy in front of it")
	default:
		return err
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, fmt.Errorf("the state was not pushed, and nothing was changed: %w", err))
}

// GiveUpWaiting forgets the states that wait, after the user pushed the right one.
func (s *State) GiveUpWaiting() error {
	s.records.Waiting = nil
	s.records.MovedTo = ""
	s.records.Project = Project{Setup: s.Setup.LocalAddress} // the new state may have other resources
	paths, err := unstored(s.dir.Path)
	if err != nil {
		return err
	}
	for _, path := range paths {
		if err := setAside(path); err != nil {
			return err
		}
	}
	return nil
}
