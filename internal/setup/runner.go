package setup

import (
	"cmp"
	"net"
	"net/url"
	"slices"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// nodeSettings checks the settings at where, for all nodes or a single one.
func (l *loader) nodeSettings(where string, entry runnerEntry) tfhosts.NodeSettings {
	settings := entry.NodeSettings
	settings.BecomePasswordFile = l.path(where+".become_password_file", settings.BecomePasswordFile)
	l.health(where+".health", settings.Health)
	if len(settings.Become) > 0 && settings.Become[0] == "" {
		l.found.add(where+".become[0]", "must not be empty", "")
	}
	return settings
}

// install checks the setting "install" of a node. in may be nil.
func (l *loader) install(where string, in *tfhosts.Install) *tfhosts.Install {
	switch {
	case in == nil:
	case (in.With == "") == (len(in.Command) == 0):
		l.found.add(where, "set exactly one of with and command", "")
	case len(in.Command) > 0 && in.Command[0] == "":
		l.found.add(where+".command[0]", "must not be empty", "")
	default:
		for _, flag := range in.Flags() {
			at := element(where+".args", flag.Index)
			if hint := installFlagHint(flag.Name); hint != "" {
				l.found.add(at, "cannot pass "+flag.Name+" to "+in.With, hint)
			} else if flag.Incomplete {
				l.found.add(at, flag.Name+" lacks a value", "write each value as an element of its own")
			}
		}
	}
	return in
}

// installFlagHint returns what to do instead of passing a flag to nixos-anywhere, or "" if the flag works.
func installFlagHint(flag string) string {
	switch flag {
	case "--target-host", "-p", "--ssh-port", "--ssh-option", "-i":
		return "set the address and the login in the settings of the node"
	case "--post-kexec-ssh-port":
		return "let the installer listen on port 22, or on the port of the node"
	case "--env-password":
		return "tf-hosts logs in only with keys; add yours with ssh-copy-id first"
	case "-f", "--flake", "-s", "--store-paths":
		return "tf-hosts installs the system of nixos_conf"
	case "--build-on", "--build-on-remote":
		return `to build in the installer, set "build_on": "target" in the runner settings of the node`
	case "--phases", "--stop-after-disko", "--no-reboot":
		return "tf-hosts runs all phases; for others, use command"
	case "--disko-mode":
		return "tf-hosts always formats the disks; to repair a system, run nixos-anywhere by itself, then apply"
	case "--force-kexec":
		return "tf-hosts uses an installer that is already running; boot another system, or use command"
	case "--generate-hardware-config":
		return `run nixos-anywhere by itself with this flag and "--phases kexec", commit the file, then apply with --install`
	case "--vm-test", "--help":
		return "this flag installs nothing; run nixos-anywhere by itself"
	}
	return ""
}

// health checks the rules for health checks that the schema cannot express.
func (l *loader) health(where string, checks []tfhosts.HealthCheck) {
	seen := make(map[string]bool)
	for i := range checks {
		c := &checks[i]
		at := element(where, i)
		asks := 0
		for _, set := range []bool{len(c.Command) > 0, c.HTTP != nil, c.TCP != "", c.Unit != ""} {
			if set {
				asks++
			}
		}
		if asks != 1 {
			l.found.add(at, "set exactly one of command, http, tcp and unit", "")
		}
		if c.Name != "" && seen[c.Name] {
			l.found.addf(at+".name", "duplicate name %q", c.Name)
		}
		seen[c.Name] = true
		if c.From != "" && c.HTTP == nil && c.TCP == "" {
			l.found.add(at+".from", "works only with http and tcp", "")
		}
		if c.TCP != "" {
			if host, port, err := net.SplitHostPort(c.TCP); err != nil || host == "" || port == "" {
				l.found.addf(at+".tcp", "must be HOST:PORT, not %q", c.TCP)
			}
		}
		if c.HTTP != nil {
			u, err := url.Parse(c.HTTP.URL)
			if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
				l.found.add(at+".http.url", "must be an http or https URL", "")
			} else if u.User != nil {
				l.found.add(at+".http.url", "must not contain a user name or password", "")
			}
			c.HTTP.CAFile = l.path(at+".http.ca_file", c.HTTP.CAFile)
		}
	}
}

// mergeHealth adds a node's checks to those for all nodes. A check with the same name is
// replaced.
func mergeHealth(fleet, node []tfhosts.HealthCheck) []tfhosts.HealthCheck {
	all := slices.Clone(fleet)
	for _, c := range node {
		i := slices.IndexFunc(all, func(other tfhosts.HealthCheck) bool { return other.Name == c.Name })
		if i < 0 {
			all = append(all, c)
			continue
		}
		all[i] = c
	}
	return all
}

// mergeSettings returns the settings for all nodes, overridden by those of a node.
func mergeSettings(fleet, node tfhosts.NodeSettings) tfhosts.NodeSettings {
	become := fleet.Become
	if len(node.Become) > 0 {
		become = node.Become
	}
	allow := fleet.Allow
	if node.Allow != nil {
		allow = node.Allow
	}
	return tfhosts.NodeSettings{
		Guard:              cmp.Or(node.Guard, fleet.Guard),
		OnDegraded:         cmp.Or(node.OnDegraded, fleet.OnDegraded),
		BuildOn:            cmp.Or(node.BuildOn, fleet.BuildOn),
		Become:             become,
		BecomePasswordFile: cmp.Or(node.BecomePasswordFile, fleet.BecomePasswordFile),
		Substitute:         cmp.Or(node.Substitute, fleet.Substitute),
		Goal:               cmp.Or(node.Goal, fleet.Goal),
		OnInhibitor:        cmp.Or(node.OnInhibitor, fleet.OnInhibitor),
		RebootIfNeeded:     cmp.Or(node.RebootIfNeeded, fleet.RebootIfNeeded),
		Allow:              allow,
		ReplaceUnknown:     cmp.Or(node.ReplaceUnknown, fleet.ReplaceUnknown),
		Health:             mergeHealth(fleet.Health, node.Health),
		Limits: tfhosts.Limits{
			Connect:      cmp.Or(node.Limits.Connect, fleet.Limits.Connect),
			Copy:         cmp.Or(node.Limits.Copy, fleet.Limits.Copy),
			Activate:     cmp.Or(node.Limits.Activate, fleet.Limits.Activate),
			Command:      cmp.Or(node.Limits.Command, fleet.Limits.Command),
			Build:        cmp.Or(node.Limits.Build, fleet.Limits.Build),
			Guard:        cmp.Or(node.Limits.Guard, fleet.Limits.Guard),
			BootGuard:    cmp.Or(node.Limits.BootGuard, fleet.Limits.BootGuard),
			Reboot:       cmp.Or(node.Limits.Reboot, fleet.Limits.Reboot),
			Units:        cmp.Or(node.Limits.Units, fleet.Limits.Units),
			FirstContact: cmp.Or(node.Limits.FirstContact, fleet.Limits.FirstContact),
			Install:      cmp.Or(node.Limits.Install, fleet.Limits.Install),
			Steady:       cmp.Or(node.Limits.Steady, fleet.Limits.Steady),
		},
	}
}

// NodeSettings parses the value of TF_HOSTS_NODE_SETTINGS, which has the same form as a node's
// "runner" in the setup file. Relative paths in it start at dir.
func NodeSettings(text, dir string) (tfhosts.NodeSettings, error) {
	const where = "TF_HOSTS_NODE_SETTINGS"
	if text == "" {
		return tfhosts.NodeSettings{}, nil
	}
	checker, err := newChecker()
	if err != nil {
		return tfhosts.NodeSettings{}, err
	}
	l := loader{checker: checker, setup: &tfhosts.Setup{Dir: dir}}
	var entry runnerEntry
	if err := l.embedded(where, "/$defs/node_settings", text, &entry); err != nil {
		return tfhosts.NodeSettings{}, err
	}
	settings := l.nodeSettings(where, entry)
	if err := l.found.err(where); err != nil {
		return tfhosts.NodeSettings{}, err
	}
	return settings, nil
}
