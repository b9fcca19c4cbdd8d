package state

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/client"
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
	case errors.Is(err, api.ErrUnavailable) && c.Setup.Self != nil:
		return c.withDeployAdvice(StartHint(c.Setup.Self.Node))
	case isDown(err):
		return c.withDeployAdvice(tfhosts.Say(unreachableHint(c.Setup.Backend)))
	case tfhosts.IsStore(c.Setup.Backend.Address):
		return storeHint(err)
	case errors.Is(err, api.ErrGone):
		return tfhosts.Advise("the server lost this state; restore it", tfhosts.Cmd("state restore"))
	case errors.Is(err, api.ErrTLS):
		return c.withDeployAdvice(tlsHint(err).Say(siteAdvice(c.Setup)))
	case errors.Is(err, api.ErrNoState), errors.Is(err, api.ErrRedirect):
		return c.withDeployAdvice(answerHint(err).Say(siteAdvice(c.Setup)))
	case errors.As(err, new(*client.StatusError)):
		return c.withDeployAdvice(answerHint(err))
	}
	return answerHint(err)
}

// answerHint returns what to do about an answer of a state server or of a proxy, or nil.
func answerHint(err error) tfhosts.Hint {
	const (
		address   = "check http_backend.address or TF_HTTP_ADDRESS"
		login     = "set http_backend.username and http_backend.password_file, or TF_HTTP_USERNAME and TF_HTTP_PASSWORD"
		loginPage = "login pages are not supported, so put a token into http_backend.headers"
	)
	answer, hasStatus := errors.AsType[*client.StatusError](err)
	switch {
	case errors.Is(err, client.ErrProxy):
		return tfhosts.Say("check the address and the login in HTTPS_PROXY or HTTP_PROXY, or add the state server to NO_PROXY")
	case errors.Is(err, api.ErrTooLarge):
		return tfhosts.Say("raise the limit of the state server, or of a proxy in front of it (client_max_body_size in nginx)")
	case errors.Is(err, api.ErrNoLocks):
		return tfhosts.Say(address).
			Say("if it is right, set lock_address, lock_method, unlock_address and unlock_method in http_backend, or their TF_HTTP_ variables").
			Say("GitLab needs ADDRESS/lock for both, with POST and DELETE").
			Say("servers without locks are not supported, so keep the state elsewhere if yours has none")
	case errors.Is(err, client.ErrNoWrites):
		return tfhosts.Say("set http_backend.update_method or TF_HTTP_UPDATE_METHOD to the server's method, and check that a proxy passes it on")
	case errors.Is(err, api.ErrNoState):
		return tfhosts.Say(address).Say("if it is right, check lock_address and lock_method").Say(loginPage)
	case !hasStatus:
		return nil
	case errors.Is(err, api.ErrRedirect):
		return tfhosts.Say("set http_backend.address to the address that the server redirects to; a redirect would lose states").Say(loginPage)
	case errors.Is(err, api.ErrUnauthorized):
		return tfhosts.Say(login)
	case errors.Is(err, api.ErrForbidden) && answer.Method == http.MethodGet:
		return tfhosts.Say(login).Say(`for terraform-backend, the user name is "basic" or "jwt"`)
	case errors.Is(err, api.ErrForbidden):
		return tfhosts.Say("check that the user in http_backend.username or TF_HTTP_USERNAME may write this state, and that a proxy allows the method " + answer.Method)
	case answer.Status == http.StatusBadRequest && answer.Method == http.MethodGet:
		return tfhosts.Say(address + ": many servers need https, or the path /state/PROJECT/NAME").Say(clientCertificateAdvice)
	case errors.Is(err, api.ErrBadRequest):
		return tfhosts.Say(fmt.Sprintf("status %d is not supported as an answer to %s; look for the reason in the log of the server or its proxy", answer.Status, answer.Method))
	}
	return nil
}

const clientCertificateAdvice = "if the server requires a client certificate, set http_backend.cert_file and key_file"

// tlsHint returns what to do about an api.ErrTLS.
func tlsHint(err error) tfhosts.Hint {
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	switch {
	case errors.As(err, new(x509.HostnameError)):
		return tfhosts.Say("use a name from the server's certificate in http_backend.address, or give the server a certificate for this name")
	case isInvalid && invalid.Reason == x509.Expired:
		return tfhosts.Say("renew the server's certificate, or correct the clock of this machine")
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return tfhosts.Say("set http_backend.ca_file to the CA of the server, or to its self-signed certificate")
	}
	return tfhosts.Say("check that the server has HTTPS at the name and port in http_backend.address").Say(clientCertificateAdvice)
}

// siteAdvice returns how to reach the right site of a proxy on the self_backend node, or "". Unless the address is pinned, requests name
// the node's host.
func siteAdvice(s *tfhosts.Setup) string {
	switch {
	case s.Self == nil:
		return ""
	case s.Self.Scheme != "https":
		return `if a proxy on the node chooses the site by name, set "Host" in http_backend.headers`
	case !s.Backend.Pinned:
		return "to ask for the name in http_backend.address instead of the node's host, set http_backend.pinned"
	}
	return ""
}

// withDeployAdvice adds, for a bootstrap, how to get past a proxy that answers in place of the state server.
func (c Config) withDeployAdvice(hint tfhosts.Hint) tfhosts.Hint {
	if !c.Bootstrap || c.Setup.IsLocal() || tfhosts.IsStore(c.Setup.Backend.Address) {
		return hint
	}
	node := "NODE"
	if c.Setup.Self != nil {
		node = c.Setup.Self.Node
	}
	return hint.Advise("if the server's node needs its new system first, deploy it without the state", tfhosts.Cmd("run", node))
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

// PasswordHint returns what to check before the state at an address counts as lost, or nil. A restore with a mistyped password would create a
// second state on terraform-backend.
func PasswordHint(address string) tfhosts.Hint {
	if filepath.IsAbs(address) || tfhosts.IsStore(address) {
		return nil
	}
	return tfhosts.Say("check your password first, because some servers have a separate state for each password")
}

// StartHint returns how to start the state server on a node. The setup does not name the server's unit.
func StartHint(node string) tfhosts.Hint {
	return tfhosts.Advise("find the unit of the state server", tfhosts.Cmd("exec", "--on", node, "--", "systemctl", "list-units", "--type=service", "--state=failed,inactive,activating")).
		Advise("start it", tfhosts.Cmd("exec", "--on", node, "--sudo", "--", "systemctl", "start", "UNIT"))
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
