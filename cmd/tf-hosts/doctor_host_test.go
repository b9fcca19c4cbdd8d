package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/cli/doctor"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Each host but one has a different problem. Every problem has a hint, and nothing changes.
func TestDoctorOnRealHosts(t *testing.T) {
	t.Parallel()
	const password = "sudo-secret-that-must-not-show"
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{
		{Name: "good"},
		{Name: "small", StoreMiB: 24},
		{Name: "broken"},
		{Name: "changed"},
		{Name: "powerless", Users: []fleettest.User{{Name: "nobody-special"}}},
		{Name: "unknown", Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoNoPassword}}},
		{Name: "careful", Users: []fleettest.User{{Name: "careful", Sudo: fleettest.SudoPassword, Password: password}}},
	}})
	good, broken := fleet.Host("good"), fleet.Host("broken")
	ctx := context.Background()
	if _, err := broken.Shell(ctx, "systemd-run --quiet --unit=bad.service false; while ! systemctl is-failed --quiet bad.service; do sleep 0.1; done; rm /etc/NIXOS"); err != nil {
		t.Fatal(err)
	}
	r := newRig(t, fleet)
	for _, h := range fleet.Hosts {
		r.onHost("prod."+h.Name, h)
	}
	r.writeFile("sudo-password", password+"\n")
	for node, fields := range map[string]map[string]any{
		"prod.powerless": {"username": "nobody-special"},
		"prod.careful":   {"username": "careful", "runner": map[string]any{"become_password_file": "sudo-password"}},
		"prod.unknown":   {"username": "deploy", "host_key": ""},
		"prod.changed":   {"host_key": good.HostKey()},
		"prod.away":      {"host": "127.0.0.1", "ssh_opts": []string{fmt.Sprintf("Port=%d", fleettest.FreePort(t))}, "key_file": fleet.KeyFile()},
		"prod.keyless":   {"host": "keyless.invalid", "key_file": "no-such-key"},
	} {
		if r.nodes[node] == nil {
			r.nodes[node] = map[string]any{}
		}
		maps.Copy(r.nodes[node], fields)
	}
	for _, n := range r.nodes {
		n["nixos_conf"] = "/nix/store/00000000000000000000000000000000-x"
	}

	// With only the good host, all checks pass over one connection, and nothing is left behind.
	all := r.nodes
	r.nodes = map[string]map[string]any{"prod.good": all["prod.good"]}
	before, err := good.System(ctx)
	if err != nil {
		t.Fatal(err)
	}
	res := r.want(0, "doctor", "--verbose")
	for line := range strings.Lines(res.stdout) {
		words := strings.Fields(line)
		if words[0] != "ok" && words[0] != "hint:" && words[1] != "nix" { // the Nix of Debian 12 is too old for nixpkgs
			t.Errorf("a line of a good setup is %q", line)
		}
	}
	if n := r.sshCount(good); n.Connections != 1 || n.Accepted != 1 {
		t.Errorf("host %q: %+v, want one connection and one authentication", good.Name, n)
	}
	if after, err := good.System(ctx); err != nil || after != before {
		t.Errorf("the host changed: %+v, was %+v (%v)", after, before, err)
	}
	if _, err := os.Stat(filepath.Join(r.dir, "work")); err == nil {
		t.Error("a working dir was made")
	}

	// With all hosts, each has its own problem.
	r.nodes = all
	res = r.want(tfhosts.ExitFailed, "doctor", "--json")
	if strings.Contains(res.stdout+res.stderr, password) {
		t.Error("the sudo password shows in the output")
	}
	var doc struct {
		OK     bool
		Checks []doctor.Result
	}
	if err := json.Unmarshal([]byte(res.stdout), &doc); err != nil || doc.OK {
		t.Fatalf("stdout of --json: ok is %v, %v\n%s", doc.OK, err, res.stdout)
	}
	if strings.Contains(res.stdout, `"check": "setup",
      "level": "fail"`) {
		t.Fatalf("the setup does not load:\n%s", res.stdout)
	}
	got := map[string]doctor.Result{}
	for _, c := range doc.Checks {
		got[c.Check] = c
		if (c.Level == doctor.OK) != (c.Hint == "") {
			t.Errorf("%s is %s with the hint %q", c.Check, c.Level, c.Hint)
		}
	}
	for check, want := range map[string]struct {
		level doctor.Level
		says  string
		hint  string
	}{
		"node prod.good units":       {level: doctor.OK, says: "running"},
		"node prod.good nix":         {level: doctor.OK, says: "nix-daemon"},
		"node prod.careful become":   {level: doctor.OK, says: "careful"},
		"node prod.unknown become":   {level: doctor.OK},
		"node prod.unknown pin":      {doctor.Warn, "", "tf-hosts init prod.unknown"},
		"node prod.small store":      {doctor.Warn, "1.0 GiB", "nix-collect-garbage"},
		"node prod.powerless become": {doctor.Fail, "become_password_file", "sudo -n /bin/sh -c id"},
		"node prod.powerless units":  {level: doctor.OK}, // these checks need no rights
		"node prod.away ssh":         {doctor.Fail, "", "ssh -i"},
		"node prod.changed ssh":      {doctor.Fail, "", fleet.Host("changed").HostKey()},
		"node prod.keyless key":      {doctor.Fail, "no-such-key", "ssh-keygen -t ed25519 -f"},
		"node prod.broken system":    {level: doctor.Fail},
		"node prod.broken units":     {doctor.Warn, "bad.service", "systemctl status bad.service"},
		"backend lock":               {level: doctor.OK},
	} {
		c, ok := got[check]
		hint := strings.ReplaceAll(c.Hint, `\"`, `"`)
		if !ok || c.Level != want.level || !strings.Contains(c.Message, want.says) || !strings.Contains(hint, want.hint) {
			t.Errorf("%s = %+v, want %+v", check, c, want)
		}
	}
	for _, check := range []string{"node prod.away system", "node prod.changed system", "node prod.keyless ssh"} {
		if c, ok := got[check]; ok {
			t.Errorf("%s = %+v without a connection", check, c)
		}
	}
	r.nodes = map[string]map[string]any{"prod.good": all["prod.good"]}
	r.system("prod.good", fleettest.ClosureSpec{Version: "1"})
	r.lockFree()
}

// The backend listens only on the loopback interface of its node. It is reached through the same SSH
// connection as the checks of the node.
func TestSlowDoctorFindsTheGraphsOwnBackend(t *testing.T) {
	t.Parallel()
	st := buildStage(t)
	fleet := fleettest.New(t, fleettest.Config{Hosts: fleettest.Hosts(1)})
	s := newSelfRig(t, st, fleet, fleet.Hosts)
	s.nodes[stateNode]["nixos_conf"] = "/nix/store/00000000000000000000000000000000-x"
	s.address = fmt.Sprintf("http://127.0.0.1:%d%s", fleettest.FreePort(t), statePath)
	s.pin(false)

	// If no server runs, each address has its reason, and there is a hint.
	res := s.want(tfhosts.ExitFailed, "doctor", "--verbose")
	for _, text := range []string{"fail  state server ", "fail  state server on prod.state ", "through node prod.state: ", "apply with: BOOTSTRAP=1"} {
		if !strings.Contains(res.stdout, text) {
			t.Errorf("stdout does not say %q:\n%s", text, res.stdout)
		}
	}

	if _, err := s.state.Exec(t.Context(), "bash", "-euc", fmt.Sprintf(
		"systemd-run --quiet --unit=states tf-hosts backend serve --init --users %s --dir %s --listen 127.0.0.1:%d; until (exec 3<>/dev/tcp/127.0.0.1/%d) 2>/dev/null; do sleep 0.1; done",
		usersFile, statesDir, statePort, statePort)); err != nil {
		t.Fatal(err)
	}
	before := s.sshCount(s.state)
	res = s.want(0, "doctor", "--verbose")
	for _, text := range []string{"ok  state server on prod.state ", "through node prod.state", "ok  backend lock "} {
		if !strings.Contains(strings.ReplaceAll(res.stdout, "ok    ", "ok  "), text) {
			t.Errorf("stdout does not say %q:\n%s", text, res.stdout)
		}
	}
	if n := s.sshCount(s.state); n.Connections != before.Connections+1 {
		t.Errorf("%d SSH connections, want one", n.Connections-before.Connections)
	}
}
