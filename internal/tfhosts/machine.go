package tfhosts

import (
	"encoding/json"
	"errors"
	"time"
)

// Machine is an entry of the output "machines" of the user's configuration, and of the file that the setting "machines"
// names. Both are objects with the names of nodes as their keys.
type Machine struct {
	// ID changes if and only if the machine is replaced.
	ID   string `json:"id"`
	Host string `json:"host"`
	// Port is that of SSH, or 0 to leave it to the other settings.
	Port int `json:"port,omitempty"`
	// HostKey comes from the output or, if that has none, from the first contact.
	HostKey string `json:"host_key,omitempty"`
	// Values is any JSON, for the NixOS configuration.
	Values json.RawMessage `json:"values,omitempty"`
}

// ErrNoMachine is returned in place of the address of a node whose machine does not exist yet.
var ErrNoMachine = errors.New("its machine does not exist yet")

// Install is how NixOS gets onto a host that does not have it. Either With or Command is set.
type Install struct {
	// With names the installer, which is NixosAnywhere.
	With string `json:"with"`
	// Command is an installer of the user's.
	Command []string `json:"command"`
	// Username is the login before the installation, or "" for the login of the node.
	Username string `json:"username"`
	// Args are further arguments of the installer.
	Args []string `json:"args"`
}

// NixosAnywhere is the value of Install.With, and the name of that program.
const NixosAnywhere = "nixos-anywhere"

// InstallConsent is why a deploy may erase the disks of a host that is not an installed NixOS. The zero value forbids it.
type InstallConsent struct {
	// Requested: --install names the node.
	Requested bool
	// Created is when this working directory began to create the machine, or zero if it has not created it.
	Created time.Time
}
