package tfhosts

import (
	"cmp"
	"net/url"
	"slices"
	"strings"
)

// When a health check runs.
const (
	HealthAfter  = "after"  // after the activation (the default)
	HealthBefore = "before" // before anything is changed on the host
	HealthBoth   = "both"
)

// HealthCheck decides whether a deploy worked. Exactly one of Command, HTTP, TCP and Unit
// is set.
//
// A check that fails before the deploy refuses it. A check that fails after the activation
// makes the host roll back.
type HealthCheck struct {
	// Name identifies the check. A node's check replaces the check of the same name that
	// all nodes have.
	Name string `json:"name"`
	// Command runs on the host as root and must exit with 0.
	Command []string   `json:"command,omitempty"`
	HTTP    *HTTPCheck `json:"http,omitempty"`
	// TCP is a HOST:PORT that must accept a connection.
	TCP string `json:"tcp,omitempty"`
	// Unit is a systemd unit that must be active.
	Unit string `json:"unit,omitempty"`
	// ServedBy is the systemd unit that answers HTTP or TCP, if it is known. It cannot be set in the
	// setup file.
	ServedBy string `json:"-"`
	// From is where HTTP and TCP connect from: "node" (default) or "deployer".
	From string `json:"from,omitempty"`
	// When is HealthAfter (default), HealthBefore or HealthBoth.
	When string `json:"when,omitempty"`
	// Timeout (10), Interval (2) and Total (60) are seconds: for one try, between two
	// tries, and for all tries. Retries (10) counts the tries after the first one.
	Timeout  int  `json:"timeout,omitempty"`
	Retries  *int `json:"retries,omitempty"`
	Interval int  `json:"interval,omitempty"`
	Total    int  `json:"total,omitempty"`
}

// HTTPCheck is a GET request that does not follow redirects.
type HTTPCheck struct {
	URL string `json:"url"`
	// StateServer is set only in the built-in check of the state server.
	StateServer *StateServerCheck `json:"-"`
	// Status lists the accepted status codes. The default is 200 to 399.
	Status []int `json:"status,omitempty"`
	// Contains must appear in the first MiB of the body.
	Contains string `json:"contains,omitempty"`
	// Insecure accepts any certificate. CAFile names a PEM file with more authorities.
	Insecure bool   `json:"insecure,omitempty"`
	CAFile   string `json:"ca_file,omitempty"`
}

// StateServerCheck lets an HTTPCheck reach any state server, also behind a proxy. The check sends no password, and servers differ in
// their answer to that: terraform-backend returns 403, and a proxy may redirect to a login page. So every status below 500 passes.
type StateServerCheck struct {
	// OrURL is tried if nothing answers at the check's URL.
	OrURL string
	// Host is the HOST[:PORT] by which a proxy chooses the site and its certificate.
	Host string
	// CertPEM and KeyPEM are the client certificate and its key, or empty.
	CertPEM, KeyPEM string
}

// HealthResult is the result of a health check.
type HealthResult struct {
	Name string `json:"name"`
	// When is "before" or "after", relative to the activation.
	When string `json:"when"`
	OK   bool   `json:"ok"`
	// Message describes the result in one line.
	Message string  `json:"message,omitempty"`
	Tries   int     `json:"tries"`
	Seconds float64 `json:"seconds"`
}

// stateServerCheckName is the name of the check that the state server still works after a deploy
// of its own node. A check with this name in the setup replaces it.
const stateServerCheckName = "state server"

// StateServerUnit is the systemd unit of the NixOS module for the state server. Other state servers have
// other units, so a message names it only after the host has reported that it has failed.
const StateServerUnit = "tf-hosts-backend.service"

// DeploySettings returns the settings for deploying a node. For the node with the state
// server, they include a check of that server.
func (s *Setup) DeploySettings(name string) NodeSettings {
	settings := s.Nodes[name].Runner
	if s.Self == nil || s.Self.Node != name ||
		slices.ContainsFunc(settings.Health, func(c HealthCheck) bool { return c.Name == stateServerCheckName }) {
		return settings
	}
	settings.Health = append(slices.Clone(settings.Health), s.stateServerCheck())
	return settings
}

// stateServerCheck returns a check that connects to the state server on the node's loopback, or on
// the node's address if nothing listens there.
func (s *Setup) stateServerCheck() HealthCheck {
	// Some servers migrate their data when they start, so give them nearly all the time
	// until the host rolls back.
	limits := s.Nodes[s.Self.Node].Runner.Limits
	total := 80
	if limits.Guard > 0 {
		total = max(1, limits.Guard-10, limits.Guard/2)
	}
	self := *s.Self
	self.Path, _, _ = strings.Cut(self.Path, "?") // the query may have a token
	server := &StateServerCheck{OrURL: self.Address(s.Nodes[self.Node].Host), CertPEM: s.Backend.CertPEM, KeyPEM: s.Backend.KeyPEM}
	address := server.OrURL
	if s.Backend.Pinned {
		address = s.Backend.Address
	}
	if u, err := url.Parse(address); err == nil { // a run refuses an invalid address
		server.Host = cmp.Or(s.Backend.HostHeader(), u.Host)
	}
	return HealthCheck{
		Name: stateServerCheckName, When: HealthAfter, ServedBy: StateServerUnit, Retries: &total, Interval: 1, Total: total,
		HTTP: &HTTPCheck{URL: self.Address("127.0.0.1"), Insecure: true, StateServer: server},
	}
}
