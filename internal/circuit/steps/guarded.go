package steps

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"
)

// This file decides which changes run on trial, and what the host saves for them. It does not predict whether a change
// breaks the login: the guard tries that.

// item is one thing that the host saves: a kind of scripts/guard/items.sh, and its arguments.
type item []string

// loginPart is a part of a host that a login depends on.
type loginPart struct {
	// paths are patterns for its files and directories, separated by spaces.
	paths string
	// units load these files. A pattern only makes changes to such a unit run on trial.
	units string
	// more is saved together with any of them.
	more []item
}

func sshdPart() loginPart {
	return loginPart{
		paths: "/etc/ssh/sshd_config* /etc/ssh/ssh_host_* /etc/crypto-policies",
		units: "ssh.socket sshd.socket ssh.service sshd.service", more: []item{{"sshd"}},
	}
}

func ufwItems() []item {
	return []item{{"ufw"}, {"file", "/etc/ufw/ufw.conf"}, {"file", "/etc/ufw/user.rules"}, {"file", "/etc/ufw/user6.rules"}}
}

// loginParts returns the parts that are in the same place on all hosts. The first match counts.
func loginParts() []loginPart {
	network := []item{{"network"}}
	return []loginPart{
		{paths: "/etc/default/ssh /etc/sysconfig/sshd", units: sshdPart().units, more: []item{{"sshd", "restart"}}},
		sshdPart(),
		{paths: "/etc/ssh /etc/hosts.allow /etc/hosts.deny /etc/nologin /run/nologin /var/run/nologin"},
		{paths: "/etc/sudoers* /etc/sudo.conf /etc/doas.conf /etc/doas.d /usr/bin/sudo /usr/sbin/sshd"},
		{paths: "/etc/pam.d /etc/pam.conf /etc/security /etc/authselect /etc/nsswitch.conf /etc/passwd /etc/shadow /etc/group /etc/login.defs"},
		{paths: "/etc/shells /etc/environment /etc/bash.bashrc /etc/bashrc /etc/zshenv /etc/zsh/zshenv"},
		{paths: "/etc/sssd", units: "sssd.service"},

		{paths: "/etc/hosts /etc/resolv.conf"},
		{paths: "/etc/systemd/network /etc/systemd/networkd.conf*", units: "systemd-networkd.service", more: network},
		{paths: "/etc/network", units: "networking.service", more: network},
		{paths: "/etc/netplan", more: []item{{"network", "netplan"}}},
		{paths: "/etc/NetworkManager /etc/sysconfig/network*", units: "NetworkManager.service", more: network},
		{paths: "/etc/dhcpcd.conf", units: "dhcpcd.service", more: network},
		{paths: "/etc/wireguard", units: "wg-quick@*.service"},
		{paths: "/etc/default/tailscaled", units: "tailscaled.service"},

		{paths: "/etc/ufw /etc/default/ufw", units: "ufw.service", more: ufwItems()},
		{paths: "/etc/firewalld", units: "firewalld.service"},
		{paths: "/etc/nftables* /etc/sysconfig/nftables.conf", units: "nftables.service", more: []item{{"nft"}}},
		{paths: "/etc/iptables /etc/sysconfig/ip*tables", units: "netfilter-persistent.service iptables.service ip6tables.service", more: []item{{"iptables"}}},
		{paths: "/etc/fail2ban", units: "fail2ban.service"},
	}
}

// loginPaths returns the paths of all parts.
func loginPaths() string {
	var all []string
	for _, part := range loginParts() {
		all = append(all, part.paths)
	}
	return strings.Join(all, " ")
}

func (p loginPart) patterns() []string {
	all := strings.Fields(p.paths)
	for unit := range strings.FieldsSeq(p.units) {
		for _, dir := range []string{"/etc", "/run", "/lib", "/usr/lib"} {
			all = append(all, dir+"/systemd/system/"+unit+"*") // with its drop-ins
		}
	}
	return all
}

func (p loginPart) items() (all []item) {
	for unit := range strings.FieldsSeq(p.units) {
		if !strings.Contains(unit, "*") {
			all = append(all, item{"unit", unit})
		}
	}
	return append(all, p.more...)
}

// compare reports whether a file is at or below one of the patterns, and whether it is a directory above one.
func compare(patterns []string, file string) (within, above bool) {
	names := strings.Split(file, "/")
	for _, pattern := range patterns {
		parts := strings.Split(pattern, "/")
		n := min(len(parts), len(names))
		if ok, _ := path.Match(strings.Join(parts[:n], "/"), strings.Join(names[:n], "/")); ok && pattern != "" {
			within, above = within || n == len(parts), above || n < len(parts)
		}
	}
	return within, above
}

// loginFacts is what one login depends on: the output of scripts/guard/login.sh.
type loginFacts report

// file returns what to save before a change of a file, or nil if the login does not depend on it.
func (l loginFacts) file(name string) []item {
	own := slices.Concat(l["keys"], l["path"])
	for _, home := range l["home"] {
		for _, name := range []string{".ssh", ".bashrc", ".zshenv", ".config/fish", ".pam_environment"} {
			own = append(own, path.Join(home, name))
		}
	}
	if within, _ := compare(l["sshd"], name); within {
		return append(fileItems(name), sshdPart().items()...)
	}
	names := []string{name}
	for _, line := range l["link"] {
		if target, link, _ := strings.Cut(line, "\t"); target != "" && strings.HasPrefix(name+"/", target+"/") {
			names = append(names, link+strings.TrimPrefix(name, target))
		}
	}
	for _, part := range loginParts() {
		for _, known := range names {
			if within, _ := compare(part.patterns(), known); within {
				return append(fileItems(name), part.items()...)
			}
		}
		own = append(own, part.patterns()...)
	}
	if within, above := compare(own, name); within || above {
		return fileItems(name)
	}
	return nil
}

// fileItems save a file and, if it is a link, the file that it leads to.
func fileItems(name string) []item { return []item{{"file", name}, {"file", name, "follow"}} }

// The following functions are the field saves of types.

func savesUnit(s *Step, _ loginFacts, _ Reading) []item {
	unit := unitName(s.Args.Text("name"))
	for _, part := range loginParts() {
		if is, _ := compare(strings.Fields(part.units), unit); is {
			return append(part.items(), item{"unit", unit})
		}
	}
	return nil
}

// savesKeys leaves out the keys of other users, so that no rollback brings back a key that was revoked, unless they share
// a file with the login.
func savesKeys(s *Step, l loginFacts, before Reading) (all []item) {
	isOwn := slices.Contains(l["user"], s.Args.Text("user"))
	for _, file := range before.keyFiles {
		shared, _ := compare(l["keys"], file.path)
		all, isOwn = append(all, item{"file", file.path}), isOwn || shared
	}
	if !isOwn {
		return nil
	}
	return all
}

func savesUser(s *Step, l loginFacts, _ Reading) []item {
	if name := s.Args.Text("name"); name == "root" || slices.Contains(l["user"], name) {
		return []item{{"user", name}}
	}
	return nil
}

func savesGroup(s *Step, l loginFacts, _ Reading) []item {
	if name := s.Args.Text("name"); slices.Contains(l["group"], name) {
		return []item{{"group", name}}
	}
	return nil
}

func savesSysctl(s *Step, _ loginFacts, _ Reading) []item {
	if strings.HasPrefix(s.Target(), "net/") {
		return []item{{"sysctl", s.Target()}, {"file", sysctlFile(s.Args)}}
	}
	return nil
}

// items returns what the host saves before a change of the step, or nil if the change needs no trial. later reports that
// the change only takes effect when a service loads a file.
func (s *Step) items(l loginFacts, before Reading) (all []item, later bool) {
	switch {
	case s.Type.saves != nil:
		all = s.Type.saves(s, l, before)
	case s.Type.paths != nil:
		for _, name := range s.Type.paths(s.Args) {
			some := l.file(name)
			later = later || len(some) > len(fileItems(name))
			if some == nil && (s.Args.Has(attrConfirmAfter) || s.Args.Has(attrReload)) {
				some, later = fileItems(name), true
			}
			all = append(all, some...)
		}
	}
	if s.Args.Has(attrReload) {
		all, later = append(all, item{"reload", s.Args.Text(attrReload)}), false
		for _, program := range []string{"nft", "iptables"} {
			if strings.Contains(strings.ReplaceAll(s.Args.Text(attrReload), "ip6", "ip"), program) {
				all = append(all, item{program})
			}
		}
	}
	for _, key := range []string{s.receiptKey(), s.formerKey()} {
		if all != nil && key != "" {
			all = append(all, item{"receipt", key})
		}
	}
	return all, later
}

// formerKey returns the receipt of the target that an update gives up, such as the old one of two SSH keys, or "".
func (s *Step) formerKey() string {
	if s.Prior == nil || s.Type.Target(s.Prior) == s.Target() {
		return ""
	}
	return s.Type.New(s.Prior).receiptKey()
}

// mark identifies the change of a step in the Triggers of other steps.
func (s *Step) mark() string { return cmp.Or(s.Revision, sumOf(s.Name)) }

const (
	attrConfirmAfter = "confirm_after"
	attrReload       = "reload"
)

func confirmAfterAttribute() Attribute {
	return Attribute{
		Name: attrConfirmAfter, Type: String, Inert: true, check: func(v any) string { return CheckConfirmAfter(v.(string)) },
		Doc: `Run the change on trial, whatever it changes, and let the host undo it after this long without a new login: "10s" to "1h". The default is confirm_after of the ssh block.`,
	}
}

func reloadAttribute() Attribute {
	return Attribute{
		Name: attrReload, Type: String, WriteOnly: true, check: checkNotBlank,
		Doc: "A command line for /bin/sh that loads the file. It runs after each change, which is then on trial, and after a rollback. If it fails, the host rolls back at once. The command is not stored, so it does not run when the step is removed.",
	}
}

func checkNotBlank(v any) string {
	return flag(strings.TrimSpace(v.(string)) == "", "must not be empty")
}

// CheckConfirmAfter returns what is wrong with the time limit of a trial, or "". The range is Conn3x's.
func CheckConfirmAfter(text string) string {
	if d, err := time.ParseDuration(text); err != nil || d < 10*time.Second || d > time.Hour {
		return fmt.Sprintf(`invalid duration %q: must be "10s" to "1h"`, text)
	}
	return ""
}
