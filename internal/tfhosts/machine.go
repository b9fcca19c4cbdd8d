package tfhosts

import (
	"encoding/json"
	"errors"
	"slices"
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

// InstallFlag is a flag of nixos-anywhere in Install.Args.
type InstallFlag struct {
	Index  int
	Name   string
	Values []string
	// Incomplete: Args ends before the last value.
	Incomplete bool
}

// Flags returns the flags in Args, as nixos-anywhere 1.13.0 reads them. A word that it does not know counts as a flag
// without values. Your own command has no flags.
func (in *Install) Flags() (flags []InstallFlag) {
	for i := 0; in.With != "" && i < len(in.Args); i++ {
		n := 0
		switch in.Args[i] {
		case "-f", "--flake", "--target-host", "-i", "-p", "--ssh-port", "--ssh-option", "--kexec", "--kexec-extra-flags",
			"--post-kexec-ssh-port", "--disko-mode", "--build-on", "--extra-files", "--phases", "--from":
			n = 1
		case "-s", "--store-paths", "--generate-hardware-config", "--ssh-store-setting", "--chown", "--disk-encryption-keys", "--option":
			n = 2
		}
		values := in.Args[i+1 : min(i+1+n, len(in.Args))]
		flags = append(flags, InstallFlag{Index: i, Name: in.Args[i], Values: values, Incomplete: len(values) < n})
		i += n
	}
	return flags
}

// InstallConsent is why a deploy may erase the disks of a host that is not an installed NixOS. The zero value forbids it.
type InstallConsent struct {
	// Requested: --install names the node.
	Requested bool
	OwnMachine
}

// OwnMachine is what a working directory knows about a machine that it has created. It is zero for other machines, and once the
// disks are formatted.
type OwnMachine struct {
	// Created is when the creation began.
	Created time.Time `json:"created,omitzero"`
	// Strangers are the keys of older hosts that have answered at its address. After a reboot, they would look new.
	Strangers []string `json:"strangers,omitempty"`
	// Image marks the disks from which the machine ran before kexec.
	Image []DiskMark `json:"image,omitempty"`
}

// IsRecent reports whether the machine is less than a day old. Later, somebody may have put it to use without NixOS.
func (m OwnMachine) IsRecent() bool { return time.Since(m.Created) <= 24*time.Hour }

// CanBe reports whether a host with this key, which has booted age ago, can be the machine. A negative age is unknown.
func (m OwnMachine) CanBe(hostKey string, age time.Duration) bool {
	return age >= 0 && age <= time.Since(m.Created) && !slices.Contains(m.Strangers, hostKey)
}

// DiskMark identifies a disk by its size and its file systems. Unlike the name of the device, it is the same after kexec, and
// changes if somebody formats the disk.
type DiskMark struct {
	Size  uint64   `json:"size"`
	UUIDs []string `json:"uuids"`
}
