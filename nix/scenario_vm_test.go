//go:build vmall

package nix_test

import (
	"path/filepath"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// TestVMScenario runs the scenario of the boot guard on a host that can reboot.
func TestVMScenario(t *testing.T) {
	fleet := fleettest.New(t, fleettest.Config{Hosts: []fleettest.HostConfig{{VM: fleettest.SystemdBoot}}})
	variables := map[string]string{"TF_HOSTS": filepath.Join(t.TempDir(), "tf-hosts"), "KEY": fleet.KeyFile(), "TF_HOSTS_TOFU": tofutest.Engine(t).Path}
	if res := run("..", nil, "go", "build", "-o", variables["TF_HOSTS"], "./cmd/tf-hosts"); res.code != 0 {
		t.Fatal(res.stderr)
	}
	for name, spec := range map[string]fleettest.ClosureSpec{
		"APP1_1":       {Boot: &fleettest.BootSpec{}},
		"APP1_AUDIT":   {Marker: "audit", Boot: &fleettest.BootSpec{Params: []string{"audit=0"}}},
		"APP1_OFFLINE": {Marker: "offline", Boot: &fleettest.BootSpec{Defect: fleettest.NoNetwork}},
	} {
		spec.Boot.Loader = fleettest.SystemdBoot
		c, err := fleettest.NewClosure(t.TempDir(), spec)
		if err == nil {
			err = c.Build(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
		variables[name] = c.Out
	}
	variables["STATE_1"] = variables["APP1_1"]
	script, err := filepath.Abs("../nixos-tests/scenarios/boot-guard.sh")
	if err != nil {
		t.Fatal(err)
	}
	play(t, []string{script}, fleet, map[string]int{script + "APP1": 0}, variables)
}
