//go:build nixos

package nix_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// TestRealNixOS runs the scenarios on containers with real NixOS systems. TF_HOSTS_NIXPKGS is the path of
// nixpkgs.
func TestRealNixOS(t *testing.T) {
	nixpkgs := os.Getenv("TF_HOSTS_NIXPKGS")
	if !filepath.IsAbs(nixpkgs) {
		t.Fatalf("TF_HOSTS_NIXPKGS=%q: set it to the absolute path of a nixpkgs", nixpkgs)
	}
	fleettest.Require(t)
	scripts, err := filepath.Glob("../nixos-tests/scenarios/*.sh")
	if err != nil || len(scripts) != 15 {
		t.Fatalf("scripts: %q, %v, want 14 scenarios and their library", scripts, err)
	}
	for i, script := range scripts {
		if scripts[i], err = filepath.Abs(script); err != nil {
			t.Fatal(err)
		}
	}
	// Use the Nix configuration of this machine for its binary caches.
	build := exec.Command("nix-build", "--no-out-link", "../nixos-tests/containers.nix", "--arg", "nixpkgs", nixpkgs)
	build.Stderr = os.Stderr
	file, err := build.Output()
	if err != nil {
		t.Fatalf("building the systems: %v", err)
	}
	variables := readVariables(t, string(file))

	key, err := os.ReadFile(variables["KEY"])
	if err != nil {
		t.Fatal(err)
	}
	variables["KEY"] = filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(variables["KEY"], key, 0o600); err != nil {
		t.Fatal(err)
	}
	tofu, err := exec.Command("../tools/deps", "engine").Output()
	if err != nil {
		t.Fatalf("finding tofu: %v", err)
	}
	variables["TF_HOSTS_TOFU"] = strings.TrimSpace(string(tofu))
	variables["TOFU"] = variables["TF_HOSTS_TOFU"]
	hosts, first := stage(t, scenarios(scripts))
	for i := range hosts {
		hosts[i].System = variables["FIRST"]
	}
	play(t, scripts, fleettest.New(t, fleettest.Config{Hosts: hosts}), first, variables)
}
