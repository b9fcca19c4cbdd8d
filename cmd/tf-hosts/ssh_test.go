package main

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/remote"
)

func TestSSHArgv(t *testing.T) {
	pinned := "GlobalKnownHostsFile=none HostKeyAlias=prod.app1 StrictHostKeyChecking=yes UpdateHostKeys=no VerifyHostKeyDNS=no"
	for _, row := range []struct {
		name    string
		target  remote.Target
		strict  bool
		trusted []string
		options string // the values of -o, in order
		rest    []string
	}{
		{
			name:   "pinned",
			target: remote.Target{Name: "prod.app1", Host: "app1.example.org", User: "root", KeyFile: "/k", HostKey: "ssh-ed25519 AAAA"}, trusted: []string{"/p"},
			options: `UserKnownHostsFile="/p" ` + pinned + ` IdentityFile="/k" IdentitiesOnly=yes`,
			rest:    []string{"-l", "root", "--", "app1.example.org"},
		},
		{
			name:   "a pin comes before what ssh_opts say of host keys",
			target: remote.Target{Name: "prod.app1", Host: "h", HostKey: "ssh-ed25519 AAAA", Options: []string{"HostKeyAlias=x", "Port=2222"}}, trusted: []string{"/p"},
			options: `UserKnownHostsFile="/p" ` + pinned + ` HostKeyAlias=x Port=2222`,
			rest:    []string{"--", "h"},
		},
		{
			name:   "not pinned",
			target: remote.Target{Name: "prod.app1", Host: "h", User: "deploy"}, trusted: []string{"/w/known_hosts", "/home/me/.ssh/known_hosts"},
			options: `UserKnownHostsFile="/w/known_hosts" "/home/me/.ssh/known_hosts" StrictHostKeyChecking=accept-new`,
			rest:    []string{"-l", "deploy", "--", "h"},
		},
		{
			name:   "not pinned and strict",
			target: remote.Target{Name: "prod.app1", Host: "h"}, strict: true, trusted: []string{"/w"},
			options: `UserKnownHostsFile="/w" StrictHostKeyChecking=yes`,
			rest:    []string{"--", "h"},
		},
		{
			name:   "an address in brackets, and awkward paths",
			target: remote.Target{Name: "prod.app1", Host: "[fe80::1%eth0]", KeyFile: `/a b/%h"k`}, trusted: []string{"/w"},
			options: `UserKnownHostsFile="/w" StrictHostKeyChecking=accept-new IdentityFile="/a b/%%h\"k" IdentitiesOnly=yes`,
			rest:    []string{"--", "fe80::1%eth0"},
		},
	} {
		argv := sshArgv(row.target, row.strict, row.trusted)
		var options []string
		rest := argv[1:]
		for len(rest) > 1 && rest[0] == "-o" {
			options, rest = append(options, rest[1]), rest[2:]
		}
		if diff := cmp.Diff(row.options, strings.Join(options, " ")); diff != "" {
			t.Errorf("%s: options (-want +got):\n%s", row.name, diff)
		}
		if diff := cmp.Diff(row.rest, rest); diff != "" {
			t.Errorf("%s: behind the options (-want +got):\n%s", row.name, diff)
		}
	}
}
