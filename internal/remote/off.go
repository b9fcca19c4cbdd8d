package remote

import (
	"context"
	"errors"
	"net"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/crypto/ssh"
)

// IsOff reports whether an error of Dial means that nothing answers at the address of the host. That is not so if the host has
// accepted the connection, or if it was never tried because a setting, a jump host or a ProxyCommand does not work.
func IsOff(err error) bool { return errors.As(err, new(offError)) }

// IsSilence reports whether an error of Dial is a time-out. On the local network, that of ARP comes first.
func IsSilence(err error) bool {
	return errors.Is(err, errNoAnswer) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, syscall.EHOSTUNREACH)
}

// offError marks an error for IsOff.
type offError struct{ error }

func (e offError) Unwrap() error { return e.error }

// ofJumpHost returns the error of a jump host without that mark, because the host behind it may be running.
func ofJumpHost(err error) error {
	if off, ok := errors.AsType[offError](err); ok {
		return off.error
	}
	return err
}

// foundNobody reports whether a TCP connection from this machine or from a jump host has failed for lack of a listener. A closed port
// counts, because the end of a tunnel looks like that while its laptop is off. So does an unknown name, as with mDNS.
func foundNobody(err error) bool {
	if channel, ok := errors.AsType[*ssh.OpenChannelError](err); ok {
		return channel.Reason == ssh.ConnectionFailed
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return slices.Contains([]syscall.Errno{syscall.ECONNREFUSED, syscall.EHOSTUNREACH, syscall.EHOSTDOWN, syscall.ENETUNREACH}, errno)
	}
	return errors.As(err, new(*net.DNSError))
}

// nobodyThere matches how programs print the causes of foundNobody.
var nobodyThere = regexp.MustCompile(`(?i)connection refused|no route to host|host is down|unreachable|timed out|timeout|` +
	`not known|no such host|name resolution|open failed: connect failed`)

// proxyFoundNobody is foundNobody for the stderr of a ProxyCommand that has ended. Its exit code does not help: "ssh -W" has the same
// one for a host that is off and for a bastion that refuses the login. nc prints nothing.
func proxyFoundNobody(stderr string) bool {
	isAboutBastion := strings.Contains(stderr, "ssh: connect to host") || strings.Contains(stderr, "ssh: Could not resolve")
	return stderr == "" || nobodyThere.MatchString(stderr) && !isAboutBastion
}
