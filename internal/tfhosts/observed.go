package tfhosts

import "time"

// Observed describes what a node runs, and how that differs from the last deploy. It is a
// row of "tf-hosts status".
type Observed struct {
	Node string `json:"node"`
	// Wanted is the system that was deployed last, if the state contains it. Pending is the
	// system in the setup, if it is a different one: a store path or a derivation.
	Wanted  string `json:"wanted,omitempty"`
	Pending string `json:"pending,omitempty"`
	// Tainted means that the next apply deploys the node again: the last deploy failed, or
	// somebody rolled back or tainted the node. New means that the node is not in the state.
	Tainted bool `json:"tainted,omitempty"`
	New     bool `json:"new,omitempty"`
	// Running, Profile, Default and Booted are the store paths of the running system, the
	// profile, the boot default and the system that the host has booted. Default is empty if
	// there is no boot loader.
	Running    string `json:"running,omitempty"`
	Profile    string `json:"profile,omitempty"`
	Default    string `json:"default,omitempty"`
	Booted     string `json:"booted,omitempty"`
	Generation int    `json:"generation,omitempty"`
	// Since is when the running system was activated, BootedAt when the host started. Both
	// use the host's clock.
	Since    time.Time `json:"since,omitzero"`
	BootedAt time.Time `json:"booted_at,omitzero"`
	// NeedsReboot means that the kernel, initrd or init of the running system differs from the
	// one that the host has booted.
	NeedsReboot bool     `json:"needs_reboot,omitempty"`
	FailedUnits []string `json:"failed_units,omitempty"`
	// Drift lists what has changed since the last deploy: running, profile, default, units.
	Drift []string `json:"drift,omitempty"`
	// Status is the reason why the host could not be checked: unreachable, auth_failed,
	// host_key_changed or timeout. It is empty if the check worked.
	Status Status `json:"status,omitempty"`
	// Error and Hint explain Status.
	Error string `json:"error,omitempty"`
	Hint  string `json:"hint,omitempty"`
}

// ObservedStep describes how a host step differs from the last apply.
type ObservedStep struct {
	// Address is the address of the resource, such as conn3x_file.web__motd["web1"].
	Address string `json:"address"`
	// Host is the address of the host, with the port if it is not 22.
	Host string `json:"host"`
	// Drift lists the attributes that have changed, or "exists" if the step's file, package
	// and so on is missing.
	Drift []string `json:"drift,omitempty"`
	// Summary describes the drift, such as "/etc/motd: content has changed".
	Summary string `json:"summary,omitempty"`
	// Unobservable lists the attributes that cannot be read on the host.
	Unobservable []string `json:"unobservable,omitempty"`
	// Error explains why the step could not be checked.
	Error string `json:"error,omitempty"`
}
