package remote

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"time"
)

// The errors of this package wrap one of these if one of them applies.
var (
	// ErrUnreachable: the name was not found, there is no route, or the host refused the
	// connection or did not answer in time. Another try may succeed.
	ErrUnreachable = errors.New("host is unreachable")
	// ErrAuth: the host refused all keys, or there was no key to offer. Do not retry, because
	// OpenSSH locks out clients that are refused too often (PerSourcePenalties).
	ErrAuth = errors.New("authentication failed")
	// ErrDropped comes with ErrUnreachable. sshd refuses an expired account in this way, and
	// also a user who logs in while the host boots, so another attempt may work.
	ErrDropped = errors.New("the host closed the connection during authentication")
	// ErrLost: the connection, or the session of a command, was lost. The command may still
	// run on the host.
	ErrLost = errors.New("connection lost")
	// ErrTimeout: a command did not finish in time.
	ErrTimeout = errors.New("time limit exceeded")
	// ErrBecome: the host refused the become command, such as sudo.
	ErrBecome = errors.New("could not become root")
	// ErrForward: sshd does not allow connections from the host (AllowTcpForwarding,
	// PermitOpen).
	ErrForward = errors.New("the host's sshd forbids forwarding")
	// ErrShell: the login does not lead to a POSIX shell (nologin, a forced command).
	ErrShell = errors.New("no shell on the host")
)

// DialError is a login that has failed.
type DialError struct {
	// Name is that of the target, and Login is USER@HOST:PORT.
	Name, Login string
	Err         error
}

func (e *DialError) Error() string {
	return fmt.Sprintf("connecting to %q (%s): %v", e.Name, e.Login, e.Err)
}

func (e *DialError) Unwrap() error { return e.Err }

// unreachable is ErrUnreachable with only the text of its reason, such as "connection refused".
type unreachable struct{ reason error }

func (e unreachable) Error() string {
	if errno, ok := errors.AsType[syscall.Errno](e.reason); ok && errors.As(e.reason, new(*net.OpError)) {
		return errno.Error()
	}
	return e.reason.Error()
}

func (e unreachable) Unwrap() []error { return []error{ErrUnreachable, e.reason} }

func timeoutError(limit time.Duration) error {
	return fmt.Errorf("%w: it did not finish within %v", ErrTimeout, limit)
}

// HostKeyError is returned if a host does not have the expected key, or if it is unknown and
// only known hosts are allowed. Do not retry.
type HostKeyError struct {
	// Host is the "host:port" of the node or of a jump host.
	Host string
	// Want are the fingerprints of the expected keys, with their type and origin. It is empty
	// if the host is unknown.
	Want []string
	// Got is the fingerprint of the host's key. It is empty if the host has no key of the
	// expected type.
	Got string
	// GotKey is the host's key in the form of Target.HostKey ("ssh-ed25519 AAAA…").
	GotKey string
	// Revoked is true if the key is revoked.
	Revoked bool
	// Reason is why a host certificate is not valid.
	Reason string
	// Flag is the flag that pins a host key, or "" if a setting does.
	Flag string

	isPinned bool
}

func (e *HostKeyError) Error() string {
	switch {
	case e.Revoked:
		return fmt.Sprintf("the host key of %s is revoked: %s", e.Host, e.Got)
	case e.Reason != "":
		return fmt.Sprintf("the host certificate of %s is not valid: %s", e.Host, e.Reason)
	case len(e.Want) == 0:
		setting := fmt.Sprintf("set host_key = %q", e.GotKey)
		if e.Flag != "" {
			setting = fmt.Sprintf("use %s '%s'", e.Flag, e.GotKey)
		}
		return fmt.Sprintf("the host key of %s is unknown: %s. Compare it with the output of ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub on the host. If it is the same, log in once with ssh, which remembers the key, or %s", e.Host, e.Got, setting)
	case e.Got == "":
		return fmt.Sprintf("the host key of %s has changed: expected %s, but the host has no key of this type", e.Host, strings.Join(e.Want, " or "))
	}
	return fmt.Sprintf("the host key of %s has changed: expected %s, got %s", e.Host, strings.Join(e.Want, " or "), e.Got)
}

// OptionError is returned for an SSH option that is not valid or not supported, and for an
// OpenSSH configuration that cannot be read.
type OptionError struct {
	// Name is the option. It is empty if the error is about a whole configuration.
	Name string
	// Where is "ssh_opts", "target", "OpenSSH configuration" or a file.
	Where string
	// Reason explains the problem, with a solution if there is one.
	Reason string
}

func (e *OptionError) Error() string {
	if e.Name == "" {
		return e.Where + ": " + e.Reason
	}
	return fmt.Sprintf("%s: option %q: %s", e.Where, e.Name, e.Reason)
}
