// Package resolve finds hosts as ssh does. A static Go program reads only /etc/hosts and DNS, so it asks the C library, through getent, for
// the names that only mDNS, LDAP or libvirt know.
package resolve

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
)

// Dialer is a net.Dialer that falls back to the system's resolver. The zero value works.
type Dialer struct{ net.Dialer }

// DialContext connects to "host:port". If no resolver knows the host, the error wraps a *net.DNSError.
func (d Dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := d.Dialer.DialContext(ctx, network, address)
	if !errors.As(err, new(*net.DNSError)) {
		return conn, err
	}
	host, port, _ := net.SplitHostPort(address) // the first try has parsed it
	for _, ip := range askSystem(ctx, host) {
		if conn, err = d.Dialer.DialContext(ctx, network, net.JoinHostPort(ip, port)); err == nil {
			break
		}
	}
	return conn, err
}

// LookupHost is net.LookupHost with the same fallback.
func LookupHost(ctx context.Context, host string) ([]string, error) {
	addresses, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		if found := askSystem(ctx, host); len(found) > 0 {
			return found, nil
		}
	}
	return addresses, err
}

// askSystem returns the addresses of a host in the order of getaddrinfo. It returns none if the host is unknown, or if there is no getent.
func askSystem(ctx context.Context, host string) (addresses []string) {
	if strings.HasPrefix(host, "-") {
		return nil
	}
	out, _ := exec.CommandContext(ctx, "getent", "ahosts", host).Output() // the caller has the error of DNS
	for line := range strings.Lines(string(out)) {
		address, _, _ := strings.Cut(line, " ")
		if _, err := netip.ParseAddr(address); err == nil && !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	return addresses
}
