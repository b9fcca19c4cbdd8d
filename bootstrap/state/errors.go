package state

import (
	"errors"
	"fmt"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// explain adds the exit code and a hint to an error of the backend, unless it has them.
func (c Config) explain(err error) error {
	var exit *tfhosts.ExitError
	if err == nil || errors.As(err, &exit) {
		return err
	}
	return tfhosts.WithExit(api.ExitCode(err), c.hint(err), err)
}

// hint returns what to do about an error of the backend.
func (c Config) hint(err error) tfhosts.Hint {
	switch {
	case errors.Is(err, api.ErrUnavailable) && c.Setup.IsLocal():
		return tfhosts.Say("fix the error above in " + LocalStore(workdir.Path(c.StateDir, c.Setup.Backend.Address)) + ", then run the same command again")
	case errors.Is(err, api.ErrUnreachable), errors.Is(err, api.ErrUnavailable):
		return tfhosts.Say(unreachableHint(c.Setup.Backend))
	case tfhosts.IsStore(c.Setup.Backend.Address):
		return storeHint(err)
	case errors.Is(err, api.ErrUnauthorized), errors.Is(err, api.ErrForbidden):
		return tfhosts.Say("set http_backend.username and http_backend.password_file, or TF_HTTP_USERNAME and TF_HTTP_PASSWORD")
	case errors.Is(err, api.ErrNoLocks):
		return tfhosts.Say("if the address is right, set lock_address, lock_method, unlock_address and unlock_method in http_backend, or their TF_HTTP_ variables").
			Say("GitLab needs ADDRESS/lock for both, with POST and DELETE")
	case errors.Is(err, api.ErrBadRequest):
		return tfhosts.Say("correct http_backend.address or TF_HTTP_ADDRESS; on the state server of tf-hosts, a state has the path /state/PROJECT/NAME")
	case errors.Is(err, api.ErrRedirect):
		return tfhosts.Say("set http_backend.address to the address that the server redirects to; a redirect would lose states")
	case errors.Is(err, api.ErrNoState):
		return tfhosts.Say("the server at this address is not a state server; correct http_backend.address or TF_HTTP_ADDRESS").
			Say("if that is right, check lock_address and lock_method")
	case errors.Is(err, api.ErrTLS):
		return tfhosts.Say("set http_backend.ca_file to the CA of the server")
	case errors.Is(err, api.ErrGone):
		return tfhosts.Advise("the server lost this state; restore it", tfhosts.Cmd("state restore"))
	}
	return nil
}

func unreachableHint(b tfhosts.HTTPBackend) string {
	if tfhosts.IsStore(b.Address) {
		return `check that the server is running, and check "state" in the setup file`
	}
	if b.Unconfigured {
		return "the setup has no address for the state server: set http_backend.address, or TF_HTTP_ADDRESS"
	}
	return fmt.Sprintf("check that a state server answers at %s, or set TF_HTTP_ADDRESS", b.Address)
}

// interrupted returns the error of a run that was interrupted.
func interrupted(during string) error {
	return tfhosts.WithExit(tfhosts.ExitInterrupted, "run the same command again; it continues from here", fmt.Errorf("interrupted while %s", during))
}

// stoppedError is returned if a node can be reached, but nothing listens at the port of its state server.
type stoppedError struct {
	node string
	err  error
}

func (e *stoppedError) Error() string {
	return fmt.Sprintf("the state server on %q is not running", e.node)
}

func (e *stoppedError) Unwrap() error { return e.err }

// StartHint returns how to start the state server on a node.
func StartHint(node string) tfhosts.Hint {
	return tfhosts.Advise("start it", tfhosts.Cmd("exec", "--on", node, "--sudo", "--", "systemctl", "start", tfhosts.StateServerUnit))
}

// unreachableError explains that no backend answers (exit code 5). known is set if this machine
// ever had a state.
func (c Config) unreachableError(err error, known bool) error {
	if down, ok := errors.AsType[*stoppedError](err); ok && (known || !c.Bootstrap) {
		hint := StartHint(down.node).Advise("if you have not deployed it yet, apply with", tfhosts.Variable("BOOTSTRAP"))
		if known {
			hint = StartHint(down.node).
				Advise("if that unit no longer exists", tfhosts.Cmd("state restore", "--local")).
				Advise("then", tfhosts.Cmd("apply").With("BOOTSTRAP", "1"))
		}
		return tfhosts.WithExit(tfhosts.ExitUnreachable, hint, down)
	}
	hint := tfhosts.Say(unreachableHint(c.Setup.Backend))
	if errors.Is(err, tfhosts.ErrNoMachine) {
		hint = tfhosts.Say("if the fleet exists, restore " + c.Setup.MachinesFile + " from version control")
	}
	if _, ok := errors.AsType[*forwardError](err); ok && c.Setup.Self != nil {
		hint = tfhosts.Advise("make sure that you can log in to the node that runs the state server", tfhosts.Cmd("ssh", c.Setup.Self.Node))
	}
	if c.SelfServed && !known && !c.Bootstrap {
		hint = hint.Advise("if you have not deployed the state server yet, apply with", tfhosts.Variable("BOOTSTRAP"))
	}
	if c.Bootstrap && c.Setup.Self == nil {
		hint = hint.Say("or set self_backend to the node that runs the state server, so that tf-hosts asks only this node")
	}
	if err == nil {
		err = api.ErrUnreachable
	}
	return tfhosts.WithExit(tfhosts.ExitUnreachable, hint, err)
}
