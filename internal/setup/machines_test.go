package setup_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const machineKey = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"

// withMachines returns the options for a setup with the nodes a, b and c, and this content of machines.json.
func withMachines(t *testing.T, machines string, env ...string) setup.Options {
	t.Helper()
	o := write(t, `{"version": 1, "machines": "machines.json", "nodes": {
		"a": {"nixos_conf": "x", "host": "old", "ssh_opts": ["Port=1"]}, "b": {"nixos_conf": "x"}, "c": {"nixos_conf": "x"}}}`, env...)
	if machines != "" {
		if err := os.WriteFile(filepath.Join(filepath.Dir(o.Path), "machines.json"), []byte(machines), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return o
}

func TestMachinesAreALayerOfSSHSettings(t *testing.T) {
	if s := load(t, withMachines(t, "")); s.Nodes["a"].AwaitsMachine || !s.Nodes["b"].AwaitsMachine {
		t.Errorf("without the file: %+v, want only the nodes without a host to await a machine", s.Nodes)
	}
	s := load(t, withMachines(t, `{
		"a": {"id": 7, "host": "10.0.0.1", "port": 2, "host_key": "`+machineKey+`"},
		"b": {"id": "pve/qemu 1", "host": "10.0.0.2", "port": 2},
		"other": {"id": "9", "host": "10.0.0.1", "port": 2}}`, `SSH_NODES={"b": {"host": "vpn", "ssh_opts": ["Port=3"]}}`))
	want := tfhosts.Node{NixosConf: "x", Username: "root", Host: "10.0.0.1", HostKey: machineKey, SSHOpts: `["Port=2","HostKeyAlias=7","Port=1"]`}
	if diff := cmp.Diff(want, s.Nodes["a"].Node); diff != "" {
		t.Errorf("a (-want +got):\n%s", diff)
	}
	if b := s.Nodes["b"]; b.Host != "vpn" || b.AwaitsMachine || !strings.HasPrefix(b.SSHOpts, `["Port=3","Port=2","HostKeyAlias=id-`) || strings.Contains(b.SSHOpts, " ") {
		t.Errorf("b = %+v, want SSH_NODES first, and a hashed alias", b)
	}
	if !s.Nodes["c"].AwaitsMachine || len(s.Nodes) != 3 || len(s.Machines) != 3 {
		t.Errorf("nodes = %+v, machines = %+v", s.Nodes, s.Machines)
	}
}

func TestInvalidMachines(t *testing.T) {
	for entry, path := range map[string]string{
		`{"id": "1", "host": "-oProxyCommand=x"}`:         ".b.host",
		`{"id": "1", "host": "h:22"}`:                     ".b.host",
		`{"id": "1", "host": null}`:                       ".b.host",
		`{"id": "", "host": "h"}`:                         ".b.id",
		`{"id": "1", "host": "h", "port": 70000}`:         ".b.port",
		`{"id": "1", "host": "h", "host_key": "rsa abc"}`: ".b.host_key",
		`{"id": "1", "host": "h", "username": "u"}`:       ".b.username",
		`"h"`: ".b",
	} {
		if got := problemsOf(t, withMachines(t, `{"b": `+entry+`}`)); len(got) != 1 || got[0].Path != "machines.json"+path {
			t.Errorf("Load with %s: %v, want one problem at %s", entry, got, path)
		}
		if _, err := setup.ParseMachine("b", []byte(entry)); err == nil || !strings.Contains(err.Error(), path) {
			t.Errorf("ParseMachine(%s) = %v, want an error at %s", entry, err, path)
		}
	}
	problemsOf(t, withMachines(t, `[]`))
	problemsOf(t, withMachines(t, `{"b": {"id": "1", "host": "h"}, "c": {"id": "2", "host": "h"}}`))
}

func TestMachinesSurviveTheFile(t *testing.T) {
	got, err := setup.ParseMachine("b", []byte(`{"id": 12345678901234567890, "host": "h", "port": "22", "host_key": "`+machineKey+` me\n", "values": {"z": "<", "a": [1.50, null]}}`))
	want := tfhosts.Machine{ID: "12345678901234567890", Host: "h", Port: 22, HostKey: machineKey, Values: []byte(`{"a":[1.50,null],"z":"<"}`)}
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Fatalf("ParseMachine: %v (-want +got):\n%s", err, diff)
	}
	o := withMachines(t, "")
	if err := setup.WriteMachines(load(t, o).MachinesFile, map[string]tfhosts.Machine{"b": got}, nil); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, load(t, o).Machines["b"]); diff != "" {
		t.Errorf("after WriteMachines and Load (-want +got):\n%s", diff)
	}
}

func TestMachinesAreCreatedAndTracked(t *testing.T) {
	o := withMachines(t, "")
	git := func(args ...string) string {
		out, err := exec.Command("git", append([]string{"-C", filepath.Dir(o.Path)}, args...)...).CombinedOutput()
		if err != nil {
			t.Fatalf("git %v: %v: %s", args, err, out)
		}
		return string(out)
	}
	git("init", "--quiet")
	if _, err := os.Stat(load(t, o).MachinesFile); err == nil {
		t.Error("a verb that only reads has created the file")
	}
	o.TrackMachines = true
	if text, err := os.ReadFile(load(t, o).MachinesFile); err != nil || string(text) != "{}\n" {
		t.Errorf("the new file has %q, %v", text, err)
	}
	if got := git("ls-files"); got != "machines.json\n" {
		t.Errorf("git tracks %q", got)
	}
}

func TestMachinesOfAHive(t *testing.T) {
	f := newFlake(t, `colmenaHive = let machines = builtins.fromJSON (builtins.readFile ./machines.json); in makeHive {
		byDefault = { };
		none.deployment.targetHost = null;
		reads.deployment = { targetHost = machines.reads.host; targetUser = "ops"; };
		behind.deployment = { targetHost = "10.0.0.8"; sshOptions = [ "-J" machines.none.host ]; };
		fixed.deployment.targetHost = "10.0.0.9";
	};`)
	const text = `{"version": 1, "nodes_from": ".#colmenaHive", "machines": "machines.json"}`
	want := func(s *tfhosts.Setup, hosts map[string]string) {
		t.Helper()
		for name, host := range hosts {
			if n, ok := s.Nodes[name]; !ok || n.Host != host || n.AwaitsMachine != (host == "") {
				t.Errorf("%s = %+v, want the host %q", name, n, host)
			}
		}
	}
	f.write("machines.json", "{}")
	want(f.mustPlan(text, "*"), map[string]string{"byDefault": "", "none": "", "reads": "", "behind": "", "fixed": "10.0.0.9"})

	f.write("machines.json", `{"byDefault": {"id": 1, "host": "a"}, "none": {"id": 2, "host": "b"}, "reads": {"id": 3, "host": "c"}}`)
	s := f.mustPlan(text, "*")
	want(s, map[string]string{"byDefault": "a", "none": "b", "reads": "c", "behind": "10.0.0.8", "fixed": "10.0.0.9"})
	if s.Nodes["reads"].Username != "ops" {
		t.Errorf("reads = %+v, want the user of the hive", s.Nodes["reads"])
	}

	f.write("machines.json", "{}") // the last good settings must not lead to a released address
	want(load(t, f.options(text, setup.Need{On: []string{"*"}})), map[string]string{"reads": "", "fixed": "10.0.0.9"})
}
