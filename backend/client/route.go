package client

import (
	"errors"
	"net"
	"net/url"
	"strings"
)

// ErrPlainHTTP means that an address is refused, because its Route is not trusted.
var ErrPlainHTTP = errors.New("the credentials and the state would be sent unencrypted")

// Route is the way to the server of a state: a state server, S3 or PostgreSQL.
type Route struct {
	// Host is a host name, an IP address, or the absolute path of a socket.
	Host string
	// VerifiedTLS means that the server must show a valid certificate for Host.
	VerifiedTLS bool
	// Allowed means that the user has chosen less protection, with allow_plain_http or sslmode.
	Allowed bool
}

// RouteTo returns the route of an http or https URL.
func RouteTo(u *url.URL, allowPlainHTTP bool) Route {
	return Route{Host: u.Hostname(), VerifiedTLS: u.Scheme == "https", Allowed: allowPlainHTTP}
}

// IsTrusted reports whether credentials and states may take the route. All stores follow this rule. It also applies
// without a password, because whoever is on the network path could read and forge the state.
func (r Route) IsTrusted() bool {
	isSocket := strings.HasPrefix(r.Host, "/")
	return r.VerifiedTLS || IsLoopback(r.Host) || isSocket || r.Allowed
}

// IsLoopback reports whether a host name or IP address is this machine's loopback.
func IsLoopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}
