package bootstrap

import (
	"errors"
	"fmt"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// ErrDeclined is returned if the operator does not confirm a plan.
var ErrDeclined = errors.New("not confirmed; nothing was changed")

// confirm asks whether to apply a plan, if Config.Ask is set or the plan destroys resources of the user. It returns
// ErrDeclined if the answer is not yes, or if there is nobody to ask.
func (s *session) confirm(question string, planned *tofu.Planned) error {
	ask := s.Ask
	if names := s.unapproved(s.fleet.machines); len(names) > 0 {
		change := "the plan changes the machines of " + listResources(names)
		if ask, question = s.asker(), change+"; "+question; ask == nil {
			return tfhosts.WithExit(tfhosts.ExitFailed, "if a colleague has changed them, update your checkout and "+s.Setup.MachinesFile+
				"; if you want these changes, add --accept-machines, run it on a terminal, or apply a saved plan", fmt.Errorf("%s: %w", change, ErrDeclined))
		}
	}
	if s.args.autoApprove {
		return nil
	}
	if lost := s.withoutMachines(planned, ownLosses(planned)); len(lost) > 0 && s.args.savedPlan == "" {
		loss := "the plan destroys or replaces " + listResources(lost)
		if ask, question = s.asker(), loss+"; "+question; ask == nil {
			return tfhosts.WithExit(tfhosts.ExitFailed, "if you want that, run the same command on a terminal or with -auto-approve, or apply a saved plan",
				fmt.Errorf("%s: %w", loss, ErrDeclined))
		}
	}
	if ask == nil {
		return nil
	}
	return agree(ask, question)
}

// agree returns ErrDeclined unless the answer to a question is yes.
func agree(ask func(string) (bool, error), question string) error {
	ok, err := ask(question)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", err, ErrDeclined)
	case !ok:
		return ErrDeclined
	}
	return nil
}

// asker returns the function for a question that needs an answer, or nil if nobody can give one.
func (s *session) asker() func(question string) (bool, error) {
	switch {
	case s.args.autoApprove:
		return nil
	case s.Ask != nil:
		return s.Ask
	case !IsFlagOn(s.Args, "input", true):
		return nil
	}
	return s.AskIfNeeded
}

// ownLosses returns the addresses of the user's own resources that a plan destroys or replaces. Nodes, steps and handlers
// do not count: that is how they are deployed, which needs no consent (spec 004).
func ownLosses(planned *tofu.Planned) (addresses []string) {
	for _, c := range planned.Others {
		if destroysOwn(c) {
			addresses = append(addresses, c.Address)
		}
	}
	return addresses
}

// listResources returns the first few addresses for a message, with nodes by their names.
func listResources(addresses []string) string {
	const most = 8
	var names []string
	for _, address := range addresses[:min(most, len(addresses))] {
		names = append(names, tfhosts.NodeOf(address))
	}
	if len(addresses) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names, ", "), len(addresses)-most)
	}
	return strings.Join(names, ", ")
}
