package nix

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

// The devices have the shape of lib/types in disko of March 2026. Each refers to its parent, so a walk must not follow everything.
func TestInstallationFindsEncryptedVolumes(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeFile(t, dir, "node.nix", `let
		luks = name: options: { type = "luks"; inherit name; askPassword = false; keyFile = null; passwordFile = null; settings = { }; content = null; _parent = devices; } // options;
		dataset = _name: options: { type = "zfs_fs"; inherit _name options; };
		devices = {
			disk.a = { device = "/dev/sda"; content.partitions.root.content = luks "asks" { askPassword = true; }; };
			disk.b = { device = "/dev/sdb"; content.partitions = [ { content = luks "listed" { passwordFile = "/1"; additionalKeyFiles = [ "/2" ]; }; } ]; };
			mdadm.raid.content = luks "raid" { settings.keyFile = "/3"; passwordFile = "/unused"; preCreateHook = "make /3"; };
			lvm_vg.pool.lvs.home.content = luks "lvm" { keyFile = "/4"; };
			zpool.tank.datasets = {
				a = dataset "plain" { };
				b = dataset "default" { keyformat = "passphrase"; };
				c = dataset "file" { keyformat = "raw"; keylocation = "file:///5"; };
				d = dataset "url" { keyformat = "raw"; keylocation = "https://keys.invalid"; };
			};
			bcachefs_filesystems.main = { type = "bcachefs_filesystem"; name = "bcachefs"; passwordFile = "/6"; };
		};
	in { config = { disko = { inherit devices; }; system.build.toplevel = { drvPath = ""; outPath = ""; }; }; }`)
	got, err := client(t).Installation(t.Context(), dir, "./node.nix", InstallOptions{})
	if err != nil {
		t.Fatal(err)
	}
	want := []EncryptedVolume{
		{"asks", true, []string{}},
		{"listed", false, []string{"/1", "/2"}},
		{"raid", false, []string{"/3"}},
		{"lvm", false, []string{"/4"}},
		{"default", true, []string{}},
		{"file", false, []string{"/5"}},
		{"url", false, []string{}},
		{"bcachefs", false, []string{"/6"}},
	}
	if diff := cmp.Diff(want, got.Encrypted) + cmp.Diff([]string{"make /3"}, got.Hooks); diff != "" {
		t.Error(diff)
	}
}
