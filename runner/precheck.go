package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// oldName returns the host name that the host loses if it gets a system with this name, or "" if it loses none. It
// compares what the systems declare, because the name of the kernel may come from DHCP or a cloud.
func oldName(names []string, name string) string {
	old := ""
	for _, own := range names {
		if strings.EqualFold(own, name) {
			return ""
		}
		if !slices.Contains([]string{"nixos", "localhost", "installer", "nixos-installer"}, strings.ToLower(own)) { // generic images
			old = cmp.Or(old, own)
		}
	}
	return old
}

// Renames returns the name that a host loses with a system, and the one that it gets. old is "" if it loses none, or if this machine
// does not have the system.
func Renames(seen tfhosts.Observed, path string) (old, name string) {
	text, err := os.ReadFile(path + "/etc/hostname")
	isNameless := errors.Is(err, fs.ErrNotExist) && len(NotInStore(path)) == 0
	if err != nil && !isNameless || path == "" {
		return "", ""
	}
	name = strings.TrimSpace(string(text))
	return oldName(seen.HostNames, name), name
}

// checkName refuses a system with another host name. It is probably for another host, and the guard would not notice.
func checkName(h *host.Host, before system.State, name string) error {
	old := oldName(before.HostNames, name)
	if old == "" || h.Settings.Allows(tfhosts.AllowRename) {
		return nil
	}
	return &failure{
		status: tfhosts.CheckRefused,
		err:    fmt.Errorf("the host is named %q, but the system has networking.hostName = %q; nothing was changed", old, name),
		hint:   tfhosts.Advise("check whether the node has the address or the system of another host; to rename the host, add", tfhosts.Allow(tfhosts.AllowRename, h.Name)),
	}
}

// checkLocalName is checkName before the copy, if this machine has the system.
func checkLocalName(h *host.Host, before system.State, path string) error {
	if name, err := os.ReadFile(path + "/etc/hostname"); err == nil {
		return checkName(h, before, strings.TrimSpace(string(name)))
	}
	return nil // syncAndCheck asks the host
}

// fitScript prints the host name of the system $1, and which of the specialisations in the other arguments it lacks.
const fitScript = `
name=
[ ! -e "$1/etc/hostname" ] || read -r name <"$1/etc/hostname"
printf 'name %s\n' "$name"
for name in "$2" "$3"; do [ -z "$name" ] || [ -e "$1/specialisation/$name" ] || printf 'lacks %s\n' "$name"; done
`

// checkFit checks the output of fitScript, and warns about what the host loses.
func checkFit(h *host.Host, before system.State, output string) error {
	for _, line := range slices.Compact(strings.Split(output, "\n")) {
		switch key, name, _ := strings.Cut(line, " "); key {
		case "name":
			if err := checkName(h, before, name); err != nil {
				return err
			}
			if old := oldName(before.HostNames, name); old != "" {
				h.Warn("copy.check", fmt.Sprintf("this system changes the host name from %q to %q", old, name))
			}
		case "loses":
			h.Warn("copy.check", "this deploy removes the last system that has booted from the boot menu: "+name+
				"; reboot the host while you can reach its console, or allow more entries with configurationLimit")
		case "lacks":
			h.Warn("copy.check", fmt.Sprintf("the host uses the specialisation %q, but this system has none of that name, so the host leaves it", name))
		}
	}
	return nil
}

// knownScript records $1 as deployed, unless it is empty. It prints the other arguments that were never deployed.
const knownScript = `
umask 022
[ -z "$1" ] || grep -qsxF "$1" "$DEPLOYED" || echo "$1" >>"$DEPLOYED" || code=1
shift
for system; do grep -qsxF "$system" "$DEPLOYED" || echo "$system"; done
exit "${code:-0}"`

// refusesUnknown reports whether the settings of a node protect the systems that somebody else has made.
func refusesUnknown(h *host.Host) bool {
	return h.Settings.ReplaceUnknown != nil && !*h.Settings.ReplaceUnknown
}

// NotInStore returns the paths that this machine does not have.
func NotInStore(paths ...string) []string {
	return slices.DeleteFunc(slices.Compact(slices.Clone(paths)), func(path string) bool {
		_, err := os.Stat(path)
		return err == nil || path == ""
	})
}

// unknownSystems returns the systems of a host that this machine does not have and tf-hosts did not deploy, if the settings of the node
// protect those. It records the system deployed, unless that is "".
func unknownSystems(ctx context.Context, h *host.Host, s system.State, deployed string) (unknown []string, err error) {
	var asked []string
	if refusesUnknown(h) {
		asked = NotInStore(s.Running, s.Profile)
	}
	if len(asked) == 0 && deployed == "" {
		return nil, nil
	}
	err = h.Step(ctx, "observe.known", h.Limits.Command, func(ctx context.Context) error {
		answer, err := h.Ask(ctx, system.RecordFunctions+knownScript, nil, append([]string{deployed}, asked...)...)
		unknown = slices.DeleteFunc(asked, func(path string) bool { return !slices.Contains(answer.Words(), path) })
		if host.ExitCode(err) != 0 {
			h.Warn("observe.known", "cannot record the system on the host: "+err.Error())
			return nil
		}
		return err
	})
	return unknown, err
}

// checkKnown refuses to replace an unknown system with another one.
func checkKnown(ctx context.Context, h *host.Host, want system.Wanted, before system.State) error {
	if h.Settings.ReplaceUnknown == nil {
		return nil
	}
	deployed := ""
	if before.Has(want) { // there may be no activation that records it
		deployed = want.Path
	}
	unknown, err := unknownSystems(ctx, h, before, deployed)
	unknown = slices.DeleteFunc(unknown, func(path string) bool { return path == want.Path })
	if err != nil || len(unknown) == 0 {
		return err
	}
	return &failure{
		status: tfhosts.CheckRefused,
		err:    fmt.Errorf("the host has %s, which tf-hosts did not deploy and this machine does not have; nothing was changed", strings.Join(unknown, " and ")),
		hint:   tfhosts.Advise("find out who deployed it; replace_unknown is false, so to replace it anyway, add", tfhosts.Allow("replace-unknown", h.Name)),
	}
}
