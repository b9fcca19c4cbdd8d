package bootstrap

import (
	"context"
	"errors"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// explain adds to an error why a command of OpenTofu failed: from the requests to the state, and never from
// its output. Other errors stay as they are.
func (s *session) explain(ctx context.Context, failure error) error {
	exit, ok := errors.AsType[*tofu.ExitError](failure)
	if !ok {
		return failure
	}
	name := exit.Command
	why := s.state.Failure()
	if err := tfhosts.Interrupted(ctx, "during tofu "+name); err != nil {
		if why != nil && tfhosts.WorstExit(tfhosts.ExitCodeOf(why), tfhosts.ExitInterrupted) != tfhosts.ExitInterrupted {
			return errors.Join(why, err) // OpenTofu was waiting for the state when it was interrupted
		}
		return err
	}
	if why != nil {
		return why
	}
	var hint tfhosts.Hint
	if s.state.Served() == nil && s.Verb.Addresses != 0 && !s.Verb.NeedsNodes { // OpenTofu suggests its flag -state
		hint = tfhosts.Say("nothing has been applied yet, so there is no state")
	}
	if hint == nil && (name == "apply" || name == "plan") {
		hint = s.skipHint()
	}
	if hint == nil && name == "apply" && s.args.savedPlan != "" && s.state.StoredCount() == 0 {
		hint = tfhosts.Advise("if your configuration has changed since the plan, make and review a new one", tfhosts.Cmd("plan", "-out="+s.args.operands[0]))
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, hint, failure)
}

// skipHint returns a hint if hosts of circuits did not answer.
func (s *session) skipHint() tfhosts.Hint {
	plans := s.Verb.Name == "plan" || s.Verb.Name == "apply"
	if !plans || len(s.Setup.Circuits) == 0 || s.SkipUnreachable || s.Steps == nil {
		return nil
	}
	dead := s.Steps.Unreachable()
	if len(dead) == 0 {
		return nil
	}
	return tfhosts.Advise("to leave out the hosts that do not answer ("+strings.Join(dead, ", ")+")", tfhosts.Cmd(s.Verb.Name, "--skip-unreachable"))
}
