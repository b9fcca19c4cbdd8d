package runner

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/runner/system"
)

// The files are named as the boot loaders of NixOS name them. "profile" is generation 5, and
// "default" is generation 6. The partition has 1 MiB left, and the new kernel is larger.
func TestRoomOnTheBootPartition(t *testing.T) {
	const grub, systemd = "boot/kernels/", "boot/EFI/nixos/"
	root := t.TempDir()
	for i, row := range []struct {
		name, limit string
		files       []string
		says        string
	}{
		{"GRUB", "", []string{grub + "profile-kernel"}, "need 3 MiB in"},
		{"GRUB has it already", "", []string{grub + "new-kernel"}, ""},
		{"GRUB removes old files last", "", []string{grub + "of-a-generation-that-is-gone"}, "where 1 MiB are free"},
		{"systemd-boot without a limit", "0", []string{systemd + "profile-kernel.efi", systemd + "default-kernel.efi"}, "need 3 MiB in"},
		{"systemd-boot removes the oldest generation", "2", []string{systemd + "profile-kernel.efi", systemd + "default-kernel.efi"}, ""},
		{"systemd-boot keeps both", "3", []string{systemd + "profile-kernel.efi", systemd + "default-kernel.efi"}, "where 1 MiB are free"},
		{"systemd-boot removes what no generation needs", "0", []string{systemd + "of-a-generation-that-is-gone.efi"}, ""},
		{"the boot loader reads the store", "", nil, ""},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Parallel()
			dir := fmt.Sprint(root, "/", i)
			// In a file, the paths of a host become paths below dir.
			write := func(path, text string) {
				t.Helper()
				text = strings.NewReplacer("/nix/var/nix/", dir+"/nix/var/nix/", "/nix/store/", dir+"/nix/store/", "/boot", dir+"/boot").Replace(text)
				err := os.MkdirAll(filepath.Dir(dir+"/"+path), 0o755)
				if err == nil {
					err = os.WriteFile(dir+"/"+path, []byte(text), 0o600)
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			kernel := strings.Repeat("k", 2<<20)
			for _, system := range []string{"profile", "default", "new"} {
				write("nix/store/"+system+"/kernel", kernel)
			}
			for n, system := range map[string]string{"-5-link": "profile", "-6-link": "default", "": "profile"} {
				link := dir + "/nix/var/nix/profiles/system" + n
				if err := os.MkdirAll(filepath.Dir(link), 0o755); err != nil {
					t.Fatal(err)
				}
				if err := os.Symlink(dir+"/nix/store/"+system, link); err != nil {
					t.Fatal(err)
				}
			}
			if err := os.MkdirAll(dir+"/"+systemd, 0o755); err != nil {
				t.Fatal(err)
			}
			write("nix/store/new/bin/switch-to-configuration", "")
			for _, file := range row.files {
				write(file, kernel)
			}
			if row.limit != "" {
				write("nix/store/new/bin/switch-to-configuration", "export INSTALL_BOOTLOADER='/nix/store/x-install-systemd-boot.sh'\n")
				write("nix/store/x-install-systemd-boot.sh", "/nix/store/y/bin/systemd-boot \"$@\"\n")
				write("nix/store/y/bin/systemd-boot", "BOOT_MOUNT_POINT = Path(\"/boot\")\nCONFIGURATION_LIMIT = int(\""+row.limit+"\")\n")
			}
			write("room", "df() { printf 'Filesystem\\nx 9 9 1024 9%% /boot\\n'; }\n"+system.BootDefault+bootSpaceScript)
			out, err := exec.Command("bash", "--posix", dir+"/room", dir+"/nix/store/new").CombinedOutput()
			if (err == nil) != (row.says == "") || !strings.Contains(string(out), row.says) || row.says == "" && len(out) > 0 {
				t.Errorf("%v: %s, want %q", err, out, row.says)
			}
		})
	}
}
