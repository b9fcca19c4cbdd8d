// Package install has the parts of an installation of NixOS: what a host is, what is on its disks, the call of the installer,
// and the files that the first boot needs. runner/install.go decides whether the disks may be erased.
package install

import (
	"context"
	_ "embed" // the script
	"errors"
	"reflect"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/runner/host"
)

// The kinds of hosts. A host without a kind could not be identified.
const (
	NixOS     = "nixos"     // an installed NixOS
	Installer = "installer" // the NixOS installer, from kexec or an ISO
	Other     = "other"     // another system
)

// Port is the SSH port of the NixOS installer, and of most images.
const Port = 22

// progressFile is in memory, so it ends with the boot in which it was true.
const progressFile = "/run/tf-hosts-install"

// UnknownAge is the age of a host that does not show when it has booted.
const UnknownAge time.Duration = -1

// Facts are what Survey has found.
type Facts struct {
	Kind, BootID string
	// Mounted: /mnt is a mount point. Below: it contains a NixOS.
	Mounted, Below bool
	// Age is the time since the boot, or UnknownAge.
	Age time.Duration
	// Layout identifies how tf-hosts has formatted the disks during this boot, and Finished is the system that it has
	// installed on them. Both are what the host claims: compare them, but pass them to nothing on this machine.
	Layout, Finished string
	// Stranger is why the login of the node does not work, if another one was used.
	Stranger error
}

// Installed reports whether the host is a NixOS on which no installation is under way.
func (f Facts) Installed() bool { return f.Kind == NixOS && f.Layout == "" }

//go:embed survey.sh
var surveyScript string

//go:embed age.sh
var ageScript string

// Survey returns the facts of a host that is connected.
func Survey(ctx context.Context, h *host.Host) (f Facts, err error) {
	err = h.Step(ctx, "install.survey", h.Limits.Command, func(ctx context.Context) error {
		answer, err := h.Ask(ctx, "echo boot \"$(\n"+remote.BootIDScript+")\"\n"+ageScript+surveyScript, nil, progressFile)
		if err != nil {
			return err
		}
		f, err = parseFacts([]byte(answer))
		return err
	})
	return f, err
}

// Age returns the time since a host has booted, or UnknownAge. It does not need root.
func Age(ctx context.Context, conn *remote.Conn) (time.Duration, error) {
	res, err := conn.Run(ctx, remote.Command{Script: ageScript})
	return parseAge(strings.TrimPrefix(strings.TrimSpace(string(res.Stdout)), "age ")), err
}

// Find logs in to a host and surveys it. Before the installation, the host may have other users than the node, and listen
// on Port. It may also be restarting, so Find waits for a host that does not answer.
func Find(ctx context.Context, h *host.Host, own remote.Target, wait time.Duration) (Facts, error) {
	own.RetryRefused = true // the host may have another system than at the last try
	logins := []remote.Target{own}
	for _, user := range []string{h.Settings.Install.Username, own.User, "root"} {
		t := own
		t.User = user
		t.Become = remote.Become{}
		if (user != "" || own.User == "") && !slices.ContainsFunc(logins, func(l remote.Target) bool { return reflect.DeepEqual(l, t) }) {
			logins = append(logins, t)
		}
	}
	var f Facts
	err := remote.Redial{While: remote.Temporary, Until: time.Now().Add(wait)}.Do(ctx, func() (first error) {
		f, first = tryLogins(ctx, h, logins, 0)
		if remote.Temporary(first) {
			if there, err := tryLogins(ctx, h, logins, Port); err == nil && !there.Installed() {
				f = there
				first = nil
			}
		}
		return first
	})
	return f, err
}

// tryLogins surveys the host with the first login that it accepts. The error is that of the first login.
func tryLogins(ctx context.Context, h *host.Host, logins []remote.Target, otherPort int) (f Facts, first error) {
	for _, t := range logins {
		t.OtherPort = otherPort
		err := h.ConnectTo(ctx, t)
		if err == nil {
			f, err = Survey(ctx, h)
		}
		f.Stranger = first
		if err == nil {
			return f, nil
		}
		if first == nil {
			first = err
		}
		if !IsWrongUser(err) {
			break
		}
	}
	return f, first
}

// IsWrongUser reports whether the right host has refused a login, so that another user may get in.
func IsWrongUser(err error) bool {
	return remote.Denied(err) && !errors.As(err, new(*remote.HostKeyError))
}
