package main

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// A system whose name is a host in ~/.ssh/config needs no address. ssh finds this file by the user's
// entry in /etc/passwd, so the test puts another home over it, in a mount namespace of its own.
func TestInitUsesTheOpenSSHConfiguration(t *testing.T) {
	if testing.Short() || os.Getuid() != 0 {
		t.Skip("runs Nix, and needs root for a mount")
	}
	for _, program := range []string{"nix", "ssh", "unshare"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(err)
		}
	}
	me, err := user.Current()
	if err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	home, repo := t.TempDir(), t.TempDir()
	if err := os.Mkdir(filepath.Join(home, ".ssh"), 0o700); err != nil {
		t.Fatal(err)
	}
	for file, text := range map[string]string{
		filepath.Join(home, ".ssh/config"): "Host web1\n  HostName 127.0.0.1\n  Port 1\n  User admin\nHost db1\n  HostName 127.0.0.2\n  Port 1\n",
		filepath.Join(repo, "flake.nix"):   `{ outputs = _: { nixosConfigurations = { web1 = 1; db1 = 1; laptop = 1; }; }; }`,
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.Command("unshare", "--mount", "sh", "-c", `mount --bind "$1" "$2" && exec "$3" init --on '!laptop'`, "sh", home, me.HomeDir, self)
	cmd.Dir = repo
	cmd.Env = append(append(os.Environ(), fleettest.NixEnv()...), asMain+"=1", "TF_HOSTS_SETUP=", "BOOTSTRAP_STATE_DIR="+filepath.Join(home, "state"))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("init: %v\n%s", err, out)
	}
	text, err := os.ReadFile(filepath.Join(repo, "tf-hosts.json"))
	if err != nil {
		t.Fatal(err)
	}
	var got struct{ Nodes map[string]setup.DraftNode }
	if err := json.Unmarshal(text, &got); err != nil {
		t.Fatal(err)
	}
	want := map[string]setup.DraftNode{
		"db1":  {NixosConf: ".#nixosConfigurations.db1", Host: "db1"},
		"web1": {NixosConf: ".#nixosConfigurations.web1", Host: "web1", Username: "admin"},
	}
	if diff := cmp.Diff(want, got.Nodes, cmpopts.IgnoreUnexported(setup.DraftNode{})); diff != "" {
		t.Errorf("nodes (-want +got):\n%s", diff)
	}
}

// With a setup file, init adds the systems that are missing there, and leaves the rest as it is.
func TestInitAddsNewSystems(t *testing.T) {
	if testing.Short() {
		t.Skip("runs Nix")
	}
	if _, err := exec.LookPath("nix"); err != nil {
		t.Skip(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	path := filepath.Join(dir, "tf-hosts.json")
	const start, end = `{"version":1,"nodes":  {"a": {"nixos_conf": ".#nixosConfigurations.a", "host": "127.0.0.2", "ssh_opts": ["Port=1"]}`, "} }\n\n"
	for file, text := range map[string]string{
		path:                            start + end,
		filepath.Join(dir, "flake.nix"): `{ outputs = _: { nixosConfigurations = { a = 1; b = 1; c = 1; }; }; }`,
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	run := func(succeeds bool, want, wantOutput string, args ...string) {
		t.Helper()
		cmd := exec.Command(self, append([]string{"init"}, args...)...)
		cmd.Dir = dir
		cmd.Env = append(append(os.Environ(), fleettest.NixEnv()...), asMain+"=1", "TF_HOSTS_SETUP=", "BOOTSTRAP_STATE_DIR="+t.TempDir())
		out, err := cmd.CombinedOutput()
		if (err == nil) != succeeds || !strings.Contains(string(out), wantOutput) {
			t.Errorf("init %q: %v\n%s", args, err, out)
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != want {
			t.Errorf("after init %q: %v\n%s\nwant\n%s", args, err, got, want)
		}
	}
	run(false, start+end, "--host b=b --host c=c") // b and c have no address
	run(false, start+end, "add: --host c=c;", "--host", "b=192.0.2.2")
	run(false, start+end, "already", "--host", "a=192.0.2.2")
	added := start + `, "b": {"nixos_conf":".#nixosConfigurations.b","host":"127.0.0.1","ssh_opts":["Port=1"]}` + end
	run(true, added, "b", "--host", "b=127.0.0.1:1", "--on", "!c")
	run(true, added, "nothing", "--on", "!c")
}

// init names what it leaves out, and asks about the settings of the flake as Nix does.
func TestInitOnAFlakeWithMore(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("runs Nix")
	}
	r := newRig(t, nil)
	r.environ = append(r.environ, "TF_HOSTS_SETUP=new.json", "CI=", "XDG_DATA_HOME="+filepath.Join(r.dir, ".local/share"))
	r.writeFile("flake.nix", `{ nixConfig.extra-substituters = [ "file:///cache" ]; outputs = _: {
  nixosConfigurations.localhost = 1; darwinConfigurations.mac = 1; homeConfigurations.ann = 1; clanInternals.machines = 1;
}; }`)
	code, shown := r.onTerminal("y", "init", "--host", "localhost=127.0.0.1:1")
	for _, word := range []string{"extra-substituters", "nix-darwin", "home-manager", "clan"} {
		if code != 0 || !strings.Contains(shown, word) {
			t.Fatalf("exit %d, or nothing about %s:\n%s", code, word, shown)
		}
	}
	if answers := readFile(t, filepath.Join(r.dir, ".local/share/nix/trusted-settings.json")); answers != `{"extra-substituters":{"file:///cache":true}}` {
		t.Errorf("the answers of Nix: %s", answers)
	}
	if strings.Contains(shown, "ignoring untrusted") || !strings.Contains(readFile(t, filepath.Join(r.dir, "new.json")), `"redeploy_drifted": true`) {
		t.Errorf("Nix has not read the answer, or the setup leaves drifted hosts alone:\n%s", shown)
	}
}

func TestHintWithoutSystems(t *testing.T) {
	t.Parallel()
	for files, want := range map[string]string{
		"flake.nix":                                 "nixosConfigurations",
		"hive.nix":                                  "add your nodes",
		"configuration.nix":                         "echo 'import <nixpkgs/nixos>",
		"configuration.nix npins/default.nix":       "(import ./npins).nixpkgs",
		"configuration.nix system.nix":              "return your systems",
		"hosts/a/configuration.nix nix/sources.nix": `web1 = import "${(import ./nix/sources.nix)`,
	} {
		dir := t.TempDir()
		for name := range strings.FieldsSeq(files) {
			path := filepath.Join(dir, name)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600)); err != nil {
				t.Fatal(err)
			}
		}
		if got := hintWithoutSystems(newProgram(), dir).String(); !strings.Contains(got, want) {
			t.Errorf("%s: the hint %q lacks %q", files, got, want)
		}
	}
}
