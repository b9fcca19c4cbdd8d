package nix_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// everyOutput evaluates all outputs of the flake.
const everyOutput = `
let
  flake = builtins.getFlake %q;
  inherit (flake.inputs.nixpkgs) lib;
  derivations = builtins.mapAttrs (_: builtins.mapAttrs (_: d: d.drvPath));
  machine = modules: (lib.nixosSystem { system = "x86_64-linux"; inherit modules; }).config;
  whole = machine [
    flake.nixosModules.backend
    flake.nixosModules.node
    {
      services.tf-hosts-backend = { enable = true; usersFile = "/etc/users"; nginx.enable = true; nginx.hostName = "states.example.org"; openFirewall = true; };
      services.tf-hosts-node = { enable = true; keys = [ "ssh-ed25519 AAAA" ]; from = [ "192.0.2.0/24" ]; healthChecks.a.script = "true"; };
    }
  ];
in
builtins.deepSeq flake.lib {
  apps = builtins.mapAttrs (_: builtins.mapAttrs (_: a: a.program + a.meta.description)) flake.apps;
  packages = derivations flake.packages;
  checks = derivations flake.checks;
  shells = derivations flake.devShells;
  library = builtins.attrNames flake.lib;
  off = (machine [ flake.nixosModules.backend flake.nixosModules.node ]).system.build.toplevel.drvPath;
  whole = whole.system.build.toplevel.drvPath;
  firewall = whole.networking.firewall.allowedTCPPorts;
  templates = builtins.mapAttrs (_: t: [ t.description (builtins.readDir t.path) ]) flake.templates;
}`

// TestSlowEveryOutput requires that all outputs evaluate without warnings, and that two versions of Nix create the
// same derivations.
func TestSlowEveryOutput(t *testing.T) {
	t.Parallel()
	newScene(t).evaluateOutputs(t)
}

// evaluateOutputs saves the outputs in the scene. In a copy of the scene on a host, it compares them.
func (s *scene) evaluateOutputs(t *testing.T) {
	t.Helper()
	ref, file := "git+file://"+s.clone, filepath.Join(s.dir, "outputs.json")
	_, err := os.Stat(filepath.Join(s.clone, ".git"))
	elsewhere := err != nil
	if elsewhere {
		ref = "path:" + s.clone
	}
	got := must(t, s.clone, "nix", "eval", "--impure", "--json", "--option", "allow-import-from-derivation", "false", "--expr", fmt.Sprintf(everyOutput, ref))
	if !elsewhere {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(compact(t, json.RawMessage(want)), compact(t, json.RawMessage(got))); diff != "" {
		t.Errorf("the outputs under an older Nix and under this one (-older +this):\n%s", diff)
	}
}

// This test runs some tests again on a host with a newer Nix. It runs after TestSlowEveryOutput, to compare the
// results.
func TestSlowNewerNix(t *testing.T) {
	t.Parallel()
	fleettest.Require(t)
	s := newScene(t)
	s.evaluateOutputs(t)
	program, err := os.Executable()
	if err == nil {
		err = copyFile(program, filepath.Join(s.dir, "nix.test"))
	}
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("tar", "-C", s.dir, "-cf", "-", "--exclude=.git", ".")
	files, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	h := fleettest.New(t, fleettest.Config{}).Hosts[0]
	if err := h.WriteFile(t.Context(), "/root/scene.tar", string(files), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := h.Shell(t.Context(), fmt.Sprintf(`set -e
		nix --version
		mkdir -p %[1]s
		tar -C %[1]s -xf /root/scene.tar
		cd %[1]s/clone/nix
		CI=true %[2]s=%[1]s ../../nix.test -test.v -test.run '^(TestLibrary|TestSlowEveryOutput|TestSlowFlakeShowAndCheck)$' 2>&1`, s.dir, sceneVariable))
	for _, name := range []string{"TestLibrary", "TestSlowEveryOutput", "TestSlowFlakeShowAndCheck"} {
		if err != nil || !strings.Contains(out, "PASS: "+name+" ") {
			t.Fatalf("%s on the host: %v\n%s", name, err, out)
		}
	}
	if strings.Contains(out, "(Nix) 2.8.") {
		t.Error("the host's Nix is no newer one")
	}
}
