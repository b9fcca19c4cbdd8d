package nix_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/testbed/rotation"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// TestSlowNixOSScenario runs the scripts of the NixOS VM tests on other hosts, to find mistakes without VMs.
func TestSlowNixOSScenario(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	scripts, err := filepath.Glob(filepath.Join(s.clone, "nixos-tests/scenarios/*.sh"))
	if err != nil || len(scripts) != 15 {
		t.Fatalf("scripts: %q, %v, want 14 scenarios and their library", scripts, err)
	}
	fleettest.Require(t)
	systems := buildSystems(t, s)
	scripts = rotation.Due(scenarios(scripts))
	hosts, first := stage(t, scripts)
	fleet := fleettest.New(t, fleettest.Config{Hosts: hosts})
	link := filepath.Join(t.TempDir(), "result")
	must(t, s.clone, "nix", "build", "--impure", "--out-link", link, "--expr", fmt.Sprintf(
		`let flake = builtins.getFlake "git+file://%s"; in flake.lib.programFor flake.inputs.nixpkgs.legacyPackages.x86_64-linux`, s.clone))
	built, err := os.Readlink(link) // a scenario copies it to its host
	if err != nil {
		t.Fatal(err)
	}
	systems["TF_HOSTS"] = filepath.Join(built, "bin/tf-hosts")
	systems["KEY"], systems["TOFU"] = fleet.KeyFile(), tofutest.Engine(t).Path
	play(t, scripts, fleet, first, systems)
}

// stage returns a host for each role of each scenario, and the index of each host by script and role.
func stage(t *testing.T, scripts []string) (hosts []fleettest.HostConfig, first map[string]int) {
	t.Helper()
	first = map[string]int{}
	for _, script := range scripts {
		for _, role := range roles(t, script) {
			first[script+role] = len(hosts)
			hosts = append(hosts, fleettest.HostConfig{NetAdmin: true})
		}
	}
	return hosts, first
}

// play runs the scenarios, each on its own hosts.
func play(t *testing.T, scripts []string, fleet *fleettest.Fleet, first map[string]int, variables map[string]string) {
	t.Helper()
	lib := filepath.Join(filepath.Dir(scripts[0]), "lib.sh")
	var wg sync.WaitGroup
	defer wg.Wait()
	free := make(chan struct{}, 4) // more would not be faster on two cores
	for _, script := range scenarios(scripts) {
		work := t.TempDir()
		environ := []string{"WORK=" + work, fmt.Sprintf("PORT=%d", fleettest.FreePort(t))}
		for _, role := range []string{"STATE", "APP1", "APP2"} {
			addr, key := "192.0.2.1", "" // for hosts that the scenario does not need
			if i, ok := first[script+role]; ok {
				addr, key = fleet.Hosts[i].Addr(), fleet.Hosts[i].HostKey()
			}
			environ = append(environ, role+"_HOST="+addr, role+"_KEY="+key)
		}
		for name, value := range variables {
			environ = append(environ, name+"="+value)
		}
		wg.Go(func() {
			free <- struct{}{}
			defer func() { <-free }()
			t.Run(strings.TrimSuffix(filepath.Base(script), ".sh"), func(t *testing.T) {
				if res := run(work, environ, "sh", "-c", `. "$1"; . "$2"`, "sh", lib, script); res.code != 0 {
					t.Errorf("exit %d\n%s%s", res.code, res.stdout, res.stderr)
				}
			})
		})
	}
}

// roles returns the hosts that a scenario needs.
func roles(t *testing.T, script string) []string {
	t.Helper()
	b, err := os.ReadFile(script)
	if err != nil {
		t.Fatal(err)
	}
	all := []string{"APP1"}
	if strings.Contains(string(b), "APP2_HOST") {
		all = append(all, "APP2")
	}
	if strings.Contains(string(b), "selfServed") {
		all = append(all, "STATE")
	}
	return all
}

// scenarios returns all scripts except for lib.sh.
func scenarios(scripts []string) []string {
	var all []string
	for _, s := range scripts {
		if filepath.Base(s) != "lib.sh" {
			all = append(all, s)
		}
	}
	return all
}

// buildSystems builds the systems for the scenarios, and returns their paths by variable.
func buildSystems(t *testing.T, s *scene) map[string]string {
	t.Helper()
	expr := fmt.Sprintf(`(import %[1]s { system = "x86_64-linux"; }).writeText "systems.json"
		(builtins.toJSON (import %[2]s/nixos-tests/scenario-systems.nix { nixpkgs = %[1]s; }))`, s.nixpkgs, s.clone)
	return readVariables(t, must(t, s.dir, "nix-build", "--no-out-link", "-E", expr))
}

// readVariables reads the variables of the scenarios from a JSON file.
func readVariables(t *testing.T, file string) map[string]string {
	t.Helper()
	b, err := os.ReadFile(strings.TrimSpace(file))
	if err != nil {
		t.Fatal(err)
	}
	var variables map[string]string
	if err := json.Unmarshal(b, &variables); err != nil {
		t.Fatal(err)
	}
	return variables
}
