package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// diskoNix adds disko's options to a system. Like the diskoScript of disko 878ec37 (lib/default.nix, _legacyDestroy), its script
// wipes the disks that do not have destroy = false.
const diskoNix = `let
  disk = { main = { device = "/dev/sda"; destroy = true; }; data = { device = "/dev/disk/by-id/volume"; destroy = %t; }; };
  wiped = map (d: d.device) (builtins.filter (d: d.destroy) (builtins.attrValues disk));
in { config = {
  disko.devices = { inherit disk; };
  system.build.toplevel = import %s;
  system.build.diskoScript = derivation {
    name = "disko"; system = builtins.currentSystem; builder = "/bin/sh"; args = [ "-c" "echo wipefs --all ${toString wiped} >$out" ];
  };
}; }`

// useNixosAnywhere puts a stand-in on the PATH.
func (c *cloudRig) useNixosAnywhere(node string) {
	c.t.Helper()
	dir := filepath.Dir(fleettest.NixosAnywhere(c.t, filepath.Join(c.dir, "phases")))
	c.environ = append(c.environ, "PATH="+dir+":"+os.Getenv("PATH"))
	c.nodes[node]["install"] = map[string]any{"with": tfhosts.NixosAnywhere}
}

func (c *cloudRig) attach(node, disk, content string) {
	c.t.Helper()
	if err := c.cloud.Machine(node).AttachDisk(c.t.Context(), disk, content); err != nil {
		c.t.Error(err)
	}
}

// wantPrinted requires words in the output of a run.
func wantPrinted(t testing.TB, res result, words ...string) {
	t.Helper()
	for _, word := range words {
		if !strings.Contains(res.stdout+res.stderr, word) {
			t.Errorf("the output lacks %q:\n%s%s", word, res.stdout, res.stderr)
		}
	}
}

func TestSlowReplacedMachineKeepsItsVolume(t *testing.T) {
	t.Parallel()
	c := newCloudRig(t)
	system := c.add("db", cloudMachine{address: 11, image: "debian"})
	c.useNixosAnywhere("db")
	c.nodes["db"]["nixos_conf"] = "./db.nix"
	c.writeFile("db.nix", fmt.Sprintf(diskoNix, true, system.PlainFile))
	image, data := fleettest.FileSystem(t, "debian"), fleettest.FileSystem(t, "customers")
	createWith := func(volume string) {
		c.cloud.OnCreate = func(node string) {
			c.attach(node, "sda", image)
			c.attach(node, "sdb", volume)
			if _, err := c.cloud.Machine(node).Shell(t.Context(), "mkdir -p /dev/disk/by-id; ln -s ../../sdb /dev/disk/by-id/volume"); err != nil {
				t.Error(err)
			}
		}
	}
	wantData := func() {
		t.Helper()
		if got, err := c.host("db").ReadFile(t.Context(), "/var/disks/sdb"); got != data || err != nil {
			t.Fatalf("the volume has changed: %v", err)
		}
	}

	createWith(fleettest.EmptyDisk())
	first := c.want(0, "apply")
	c.wantVerdicts(map[string]tfhosts.Status{"db": tfhosts.Installed})

	createWith(data)
	c.writeFile("phases", "")
	refused := c.tfHosts("apply", "-replace="+machineAddress("db"))
	wantData()
	c.wantVerdicts(map[string]tfhosts.Status{"db": tfhosts.CheckRefused})
	if phases := readFile(t, filepath.Join(c.dir, "phases")); phases != "" {
		t.Errorf("the installer has run before the refusal: %q", phases)
	}

	c.writeFile("db.nix", fmt.Sprintf(diskoNix, false, system.PlainFile))
	kept := c.want(0, "apply")
	c.wantRuns(c.host("db"), system, "1")
	wantData()
	wantPrinted(t, first, "/dev/sda", "debian", "/dev/sdb", "2.0 MiB")
	wantPrinted(t, refused, "/dev/sda", "debian", "/dev/sdb", "2.0 MiB", "customers", "destroy = false")
	wantPrinted(t, kept, "/dev/sda", "debian", "/dev/sdb", "2.0 MiB", "customers")
}

// Our installation fails early. Somebody else then installs NixOS, and later boots a rescue system with the same host key.
func TestSlowRescueSystemIsNotErased(t *testing.T) {
	t.Parallel()
	c := newCloudRig(t)
	c.add("a", cloudMachine{address: 11, image: "debian"})
	image := fleettest.FileSystem(t, "debian")
	c.cloud.OnCreate = func(node string) { c.attach(node, "sda", image) }
	c.nodes["a"]["install"] = map[string]any{"command": []string{"false"}}
	c.want(tfhosts.ExitNodesFailed, "apply")
	c.wantVerdicts(map[string]tfhosts.Status{"a": tfhosts.InstallFailed})

	c.attach("a", "sda", fleettest.FileSystem(t, "nixos"))
	c.shell("a", "rm /sys/dev/block/*") // the system is in memory
	c.allowInstall("a")
	c.writeFile("phases", "")
	res := c.tfHosts("apply")
	c.wantErased(map[string]int{})
	c.wantVerdicts(map[string]tfhosts.Status{"a": tfhosts.CheckRefused})
	wantPrinted(t, res, "/dev/sda", "nixos", "--install a")

	wantPrinted(t, c.want(0, "apply", "--install", "a"), "/dev/sda", "nixos")
	c.wantErased(map[string]int{"a": 1})
}

// The output has the address of a host that was there before, and that accepts our key.
func TestSlowOlderHostIsNotTakenForANewMachine(t *testing.T) {
	t.Parallel()
	for _, image := range []string{"nixos", "debian"} {
		t.Run(image, func(t *testing.T) {
			t.Parallel()
			c := newCloudRig(t)
			if err := c.cloud.Create(t.Context(), "old", "stranger", 12, image); err != nil {
				t.Fatal(err)
			}
			stranger, system := c.host("stranger"), c.add("a", cloudMachine{address: 11, image: image})
			c.allowInstall("a")
			c.writeFile("phases", "")
			c.writeFile("infra/typo_override.tf", fmt.Sprintf(`output "machines" { value = { a = { id = module.server["a"].id, host = %q } } }`, stranger.Addr()))
			wantUntouched := func(res result) {
				t.Helper()
				c.wantErased(map[string]int{})
				c.shell("stranger", "test ! -e "+system.Out)
				if key := c.file().Get("a.host_key"); key.Exists() {
					t.Fatalf("the key %s was pinned", key)
				}
				c.wantVerdicts(map[string]tfhosts.Status{"a": tfhosts.CheckRefused})
				wantPrinted(t, res, stranger.Addr())
			}
			wantUntouched(c.tfHosts("apply"))

			err := stranger.Reboot(t.Context()) // now it looks new
			if err == nil && image == "debian" {
				err = stranger.RemoveNixOS(t.Context())
			}
			if err != nil {
				t.Fatal(err)
			}
			wantUntouched(c.tfHosts("apply"))
			c.want(0, "plan", "-out=saved")
			wantUntouched(c.tfHosts("apply", "saved"))

			c.writeFile("infra/typo_override.tf", "")
			c.want(0, "apply", allowMachines)
			c.wantInFile("a")
			c.wantRuns(c.host("a"), system, "1")
		})
	}
}
