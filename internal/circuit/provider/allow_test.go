package provider

import (
	"errors"
	"maps"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// What a stored ssh block can do depends on the logins that the configuration has for its host.
func TestStateChoosesNoFileAndNoPassword(t *testing.T) {
	with := func(l steps.Values, more steps.Values) steps.Values {
		l = maps.Clone(l)
		maps.Copy(l, more)
		return l
	}
	deploy := steps.Values{"host": "h", "user": "deploy", "become": true, "private_key_file": "/key"}
	password := with(deploy, steps.Values{"become_password_file": "/password"})
	reader := steps.Values{"host": "h", "user": "reader", "agent": false}
	evil := steps.Values{
		"private_key_file": "/etc/shadow", "jump_hosts": []string{"evil"}, "ssh_config_file": "/tmp/evil",
		"become_password_file": "/proc/self/environ", "known_hosts_file": "/tmp/evil", "agent": true, "become_method": "doas",
	}
	node := func(host string, port int64, jumps []string) (Node, bool) {
		return Node{Target: remote.Target{User: "node"}}, host == "n" && port == 0 && len(jumps) == 0
	}
	for _, row := range []struct {
		what   string
		named  []steps.Values
		stored steps.Values
		want   steps.Values // nil: errNoLogin
	}{
		{"as configured", []steps.Values{deploy}, deploy, deploy},
		{"no login for the host", []steps.Values{deploy}, steps.Values{"host": "evil"}, nil},
		{"another port", []steps.Values{deploy}, with(deploy, steps.Values{"port": int64(2222)}), with(deploy, steps.Values{"port": int64(2222)})},
		{"no password for another port", []steps.Values{password}, with(password, steps.Values{"port": int64(2222)}), with(deploy, steps.Values{"port": int64(2222)})},
		{"one of two ports", []steps.Values{deploy, with(reader, steps.Values{"port": int64(2222)})}, with(deploy, steps.Values{"port": int64(2222)}), with(reader, steps.Values{"port": int64(2222), "user": "deploy"})},
		{"port 22 is the default", []steps.Values{password}, with(password, steps.Values{"port": int64(22)}), password},
		{"files of the state's own", []steps.Values{deploy}, with(deploy, evil), deploy},
		{"the stored user", []steps.Values{deploy}, with(deploy, steps.Values{"user": "alice"}), with(deploy, steps.Values{"user": "alice"})},
		{"the stored host key", []steps.Values{deploy}, with(deploy, steps.Values{"host_key": "k"}), with(deploy, steps.Values{"host_key": "k"})},
		{"no password for another user", []steps.Values{password}, with(password, steps.Values{"user": "alice", "host_key": "k"}), password},
		{"the closest of two", []steps.Values{deploy, reader}, with(reader, steps.Values{"timeout": "1s"}), reader},
		{"the other of two", []steps.Values{deploy, reader}, with(deploy, steps.Values{"timeout": "1s"}), deploy},
		{"a node", nil, with(evil, steps.Values{"host": "n", "user": "alice", "become": true, "jump_hosts": nil}), steps.Values{"host": "n", "become": true, "jump_hosts": nil}},
		{"a node through another jump host", nil, with(evil, steps.Values{"host": "n"}), nil},
		{"a node's password for another user", []steps.Values{{"host": "n"}}, steps.Values{"host": "n", "user": "alice"}, steps.Values{"host": "n"}},
		{"a node's password, by a jump host of the state's own", []steps.Values{{"host": "n"}}, steps.Values{"host": "n", "user": "alice", "host_key": "k", "jump_hosts": []string{"x"}}, steps.Values{"host": "n"}},
		{"a node's password, beside another login", []steps.Values{{"host": "n", "port": int64(2222)}}, steps.Values{"host": "n", "user": "alice", "host_key": "k"}, steps.Values{"host": "n"}},
	} {
		hosts := NewRuntime(RuntimeConfig{Node: node})
		for _, l := range row.named {
			hosts.Logins.nameLogin(login{values: l})
		}
		got, err := hosts.configured.allow(login{values: row.stored})
		if row.want == nil {
			if !errors.Is(err, errNoLogin) {
				t.Errorf("%s: %v, %v; want errNoLogin", row.what, got.values, err)
			}
			continue
		}
		if diff := cmp.Diff(row.want, got.values); diff != "" || err != nil {
			t.Errorf("%s: %v (-want +got)\n%s", row.what, err, diff)
		}
		isNamed := slices.ContainsFunc(row.named, func(l steps.Values) bool { return cmp.Equal(l, row.want) }) || row.want["host"] == "n"
		if _, target := hosts.Conns.reach(got); target.Untrusted == isNamed {
			t.Errorf("%s: Untrusted = %v, but only a login of the configuration may get a typed password", row.what, target.Untrusted)
		}
	}
}

// A check only runs if the configuration has exactly this check for this host.
func TestStateChoosesNoCommand(t *testing.T) {
	here, there := login{values: steps.Values{"host": "here"}}, login{values: steps.Values{"host": "there"}}
	command, err := steps.Lookup("command")
	if err != nil {
		t.Fatal(err)
	}
	wait, err := steps.Lookup("wait_for")
	if err != nil {
		t.Fatal(err)
	}
	hosts := NewRuntime(RuntimeConfig{})
	hosts.Logins.nameLogin(here)
	hosts.Logins.nameLogin(there)
	environment := map[string]string{"A": "a", "B": "b"}
	hosts.configured.addStep(here, command, steps.Values{"command": "make", "unless": "test -e /made", "environment": environment})
	hosts.configured.addStep(here, wait, steps.Values{"command": "true"})
	hosts.configured.addStep(here, wait, steps.Values{"url": "http://here/health", "status_codes": []int64{204}})
	hosts.configured.addStep(here, command, steps.Values{"command": "make", "unless": "late", "run_as": steps.Unknown{}})
	for _, row := range []struct {
		what string
		l    login
		kind *steps.Type
		args steps.Values
		want error
	}{
		{"as configured", here, command, steps.Values{"command": "other", "unless": "test -e /made", "environment": environment}, nil},
		{"on another host", there, command, steps.Values{"unless": "test -e /made", "environment": environment}, errNoCheck},
		{"another command", here, command, steps.Values{"unless": "id", "environment": environment}, errNoCheck},
		{"another environment", here, command, steps.Values{"unless": "test -e /made", "environment": map[string]string{"PATH": "/tmp"}}, errNoCheck},
		{"another user", here, command, steps.Values{"unless": "test -e /made", "environment": environment, "run_as": "root"}, errNoCheck},
		{"another folder", here, command, steps.Values{"unless": "test -e /made", "environment": environment, "working_dir": "/tmp"}, errNoCheck},
		{"partly unknown in the configuration", here, command, steps.Values{"unless": "late"}, errNoCheck},
		{"nothing to run", here, command, steps.Values{"command": "id", "creates": "/made"}, nil},
		{"a wait", here, wait, steps.Values{"command": "true"}, nil},
		{"a wait for another command", here, wait, steps.Values{"command": "id"}, errNoCheck},
		{"a wait for a URL", here, wait, steps.Values{"url": "http://here/health"}, nil},
		{"a wait for another URL", here, wait, steps.Values{"url": "http://here/stop"}, errNoCheck},
		{"a wait for a port", here, wait, steps.Values{"port": int64(22)}, nil},
	} {
		if _, err := hosts.configured.permit(row.l, &steps.Step{Type: row.kind, Args: row.args}); !errors.Is(err, row.want) || (err == nil) != (row.want == nil) {
			t.Errorf("%s: %v, want %v", row.what, err, row.want)
		}
	}
}

// The state chooses the host key. A text after the key must not make the login look like that of another port, because
// the steps of the configuration would then use its connection.
func TestStoredLoginPassesForAnother(t *testing.T) {
	configured := login{values: steps.Values{"host": "h", "host_key": "ssh-ed25519 AAAA", "port": int64(2222)}}
	stored := login{values: steps.Values{"host": "h", "host_key": "ssh-ed25519 AAAA port:2222"}}
	if hosts := NewRuntime(RuntimeConfig{}); hosts.Conns.host(stored) == hosts.Conns.host(configured) {
		t.Error("both have the same connection")
	}
}

// For a host that the configuration does not have, the state chooses only among the settings of other hosts.
func TestStateChoosesNothingForARemovedHost(t *testing.T) {
	node := func(host string, _ int64, jumps []string) (Node, bool) {
		return Node{Target: remote.Target{Become: remote.Become{PasswordFile: "/password"}}}, host == "n" && len(jumps) == 0
	}
	hosts := NewRuntime(RuntimeConfig{Node: node})
	hosts.Logins.nameLogin(login{values: steps.Values{"host": "a", "user": "deploy", "private_key_file": "/a", "become_password_file": "/password"}})
	hosts.Logins.nameLogin(login{values: steps.Values{"host": "b", "user": "deploy", "private_key_file": "/b", "jump_hosts": []string{"bastion"}}})
	for _, row := range []struct{ stored, want steps.Values }{
		{steps.Values{"host": "was-a-node"}, steps.Values{"host": "was-a-node", "user": "admin", "private_key_file": "/nodes"}},
		{
			steps.Values{"host": "h", "port": int64(2), "user": "u", "host_key": "k", "become": true, "private_key_file": "/a", "become_password_file": "/password"},
			steps.Values{"host": "h", "port": int64(2), "user": "u", "host_key": "k", "become": true, "private_key_file": "/a"},
		},
		{
			steps.Values{"host": "h", "user": "u", "private_key_file": "/elsewhere/b", "jump_hosts": []string{"bastion"}},
			steps.Values{"host": "h", "user": "u", "private_key_file": "/b", "jump_hosts": []string{"bastion"}},
		},
		{
			steps.Values{"host": "h", "user": "u", "proxy_command": []string{"evil"}, "ssh_config_file": "/evil", "known_hosts_file": "/evil", "guard": false, "legacy_algorithms": true},
			steps.Values{"host": "h", "user": "u", "ssh_config_file": sshDefaults},
		},
		{
			steps.Values{"host": "n", "user": "u", "host_key": "k", "become": true, "jump_hosts": []string{"evil"}},
			steps.Values{"host": "n", "user": "u", "host_key": "k", "become": true, "ssh_config_file": sshDefaults},
		},
	} {
		all := hosts.configured.departed(login{values: row.stored}, []tfhosts.Node{{Username: "admin", KeyFile: "/nodes"}})
		if diff := cmp.Diff(row.want, all[0].values); diff != "" {
			t.Errorf("%v (-want +got)\n%s", row.stored, diff)
		}
		for _, l := range all {
			if _, target := hosts.Conns.reach(l); !target.Untrusted || target.Become.PasswordFile != "" {
				t.Errorf("%v can get a password or the agent: %+v", row.stored, target)
			}
		}
	}
	if _, err := remote.Resolve(remote.Target{Host: "h", User: "evil.example id", Untrusted: true}, remote.Config{ConfigFile: "none"}); err == nil {
		t.Error("the stored user can add arguments to a ProxyCommand")
	}
}
