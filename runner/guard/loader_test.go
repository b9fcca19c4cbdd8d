package guard

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/runner/system"
)

type files = map[string]string

// printsWith runs a script after bootdefault.sh, on a host that has only these files.
func printsWith(t *testing.T, name, script, want string, layers ...files) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		s := &stand{t: t, root: t.TempDir()}
		for _, layer := range layers {
			for _, file := range slices.Sorted(maps.Keys(layer)) {
				s.must(os.MkdirAll(filepath.Dir(s.root+file), 0o755))
				s.write(file, layer[file])
			}
		}
		s.write("script", "set -u\n"+system.BootDefault+script)
		text, err := os.ReadFile(s.root + "/script")
		s.must(err)
		s.write("script", strings.ReplaceAll(string(text), "/sys/firmware/", s.root+"/sys/firmware/"))
		cmd := sh(s.root + "/script")
		cmd.Env = []string{"PATH=/usr/bin:/bin"}
		out, err := cmd.CombinedOutput()
		got := strings.Join(strings.Fields(strings.NewReplacer(s.store(""), "", s.root, "").Replace(string(out))), " ")
		if err != nil || got != want {
			t.Errorf("printed %q, %v; want %q", got, err, want)
		}
	})
}

func bootEntry(generation int, system string) string {
	return fmt.Sprintf("title NixOS\nversion Generation %d 26.11, built on 2026-07-01\nlinux /EFI/nixos/x.efi\noptions init=/nix/store/%s/init loglevel=4\n", generation, system)
}

// installs returns a profile whose switch names its installer, as the wrapper in switchable-system.nix of NixOS does.
func installs(installer string) files {
	return files{"/nix/var/nix/profiles/system/bin/switch-to-configuration": "#!/bin/sh\nexport INSTALL_BOOTLOADER='/nix/store/x-" + installer + "'\n"}
}

// TestBootDefault reads the files that the boot loaders of NixOS write.
func TestBootDefault(t *testing.T) {
	const conf, entries, grub = "/boot/loader/loader.conf", "/boot/loader/entries/", "/boot/grub/grub.cfg"
	check := func(name, want string, layers ...files) { printsWith(t, name, "boot_default", want, layers...) }
	check("no boot loader", "")
	check("an entry by its name", "a", files{conf: "timeout 5\ndefault nixos-7.conf\n", entries + "nixos-7.conf": bootEntry(7, "a"), entries + "nixos-8.conf": bootEntry(8, "b")})
	counting := files{conf: "preferred nixos-7.conf\ndefault nixos-*\n", entries + "nixos-9.conf": bootEntry(9, "b"), entries + "nixos-10+2-1.conf": bootEntry(10, "c")}
	check("boot counting", "a", counting, files{entries + "nixos-7+3.conf": bootEntry(7, "a")})
	check("boot counting without tries left", "c", counting, files{entries + "nixos-7+0-3.conf": bootEntry(7, "a")})
	check("no entry fits", "unknown", installs("install-systemd-boot.sh"), files{conf: "default nixos-7.conf\n", grub: "linux /x init=/nix/store/old/init\n"})
	check("GRUB", "a", files{grub: "linux /x init=/nix/store/a/init\nlinux /x init=/nix/store/b/init\n"})
	check("GRUB during a trial", "b", files{grub: "linux /x init=/nix/store/a/init\n# tf-hosts default /nix/store/b\n"})
	const limine = "/+NixOS default profile\n//+Generation 2\n///Default\ncmdline: init=/nix/store/a/init\n///work\ncmdline: init=/nix/store/b/init\n"
	check("Limine", "a", files{"/boot/limine/limine.conf": "default_entry: 3\n" + limine})
	check("Limine with an entry of the user", "b", files{"/boot/limine/limine.conf": "default_entry: 4\ndefault_entry: 3\n" + limine})
	check("extlinux", "b", files{"/boot/extlinux/extlinux.conf": "DEFAULT nixos-1\n\nLABEL nixos-12\n  APPEND init=/nix/store/a/init\n\nLABEL nixos-1\n  APPEND init=/nix/store/b/init\n"})
}

// grubMenu has the lines of install-grub.pl, with boot.loader.grub.default, extraEntries and extraPerEntryConfig.
func grubMenu(choice string) string {
	entry := func(title, system string) string {
		return "menuentry \"" + title + "\" --class nixos {\n  savedefault\n  insmod gzio\n  linux /k init=/nix/store/" + system + "/init quiet\n}\n\n"
	}
	return "    if [ \"${next_entry}\" ]; then\n      set default=\"${next_entry}\"\n    else\n      set default=" + choice + "\n    fi\n" +
		"    function savedefault {\n        save_env saved_entry\n    }\n" +
		entry("NixOS", "a") + entry("NixOS - work", "work") + "menuentry 'Reboot' { reboot }\nmenuentry 'Windows' {\n  chainloader +1\n}\n" +
		"submenu \"NixOS - All configurations\" --class submenu {\n" + entry("NixOS - Configuration 2", "a2") + entry("NixOS - Configuration 1", "a1") + "}\n" +
		entry("Last", "last")
}

func TestEntryThatGRUBChooses(t *testing.T) {
	const saved = `"${saved_entry}"`
	for i, row := range []struct{ choice, saved, want string }{
		{"0", "NixOS - work", "a"},
		{"1", "", "work"},
		{"3", "", "unknown"},
		{"4", "", "a2"},
		{"5", "", "last"},
		{"9", "", "a"},
		{`"4>1"`, "", "a1"},
		{saved, "", "a"},
		{saved, "NixOS - All configurations>NixOS - Configuration 1", "a1"},
		{saved, "NixOS - All configurations>a deleted one", "a"},
	} {
		host := files{"/boot/grub/grub.cfg": grubMenu(row.choice), "/boot/grub/grubenv": "# GRUB Environment Block\nsaved_entry=" + row.saved + "\n###"}
		printsWith(t, fmt.Sprint(i), "find_loader ''; read_chosen; read_default", row.want+" a", host)
	}
}

func TestFilesOfEarlierLoadersDoNotCount(t *testing.T) {
	all := files{
		"/boot/loader/loader.conf": "default x.conf\n", "/boot/loader/entries/x.conf": bootEntry(1, "s"),
		"/boot/grub/grub.cfg":          "linux /x init=/nix/store/g/init\n",
		"/boot/limine/limine.conf":     "/NixOS\ncmdline: init=/nix/store/l/init\n",
		"/boot/extlinux/extlinux.conf": "DEFAULT x\nLABEL x\n  APPEND init=/nix/store/e/init\n",
	}
	check := func(name, want string, layers ...files) {
		printsWith(t, name, "find_loader; echo $loader $loader_file $loader_entries; boot_default", want, append([]files{all}, layers...)...)
	}
	const systemdBoot, grub = "systemd-boot /boot/loader/loader.conf /boot/loader/entries s", "grub /boot/grub/grub.cfg g"
	check("systemd-boot", systemdBoot, installs("install-systemd-boot.sh"))
	check("GRUB", grub, installs("install-grub.sh"))
	check("GRUB with mirroredBoots", "grub /mirror/grub/grub.cfg m", installs("install-grub.sh"), files{
		"/nix/store/x-install-grub.sh": "perl /nix/store/x-install-grub.pl /nix/store/x-grub-config.xml $@\n",
		"/nix/store/x-grub-config.xml": "<attr name=\"bootPath\">\n  <string value=\"@root@/mirror\" />\n</attr>\n",
	}, files{"/mirror/grub/grub.cfg": "linux /x init=/nix/store/m/init\n"})
	check("Limine", "limine /boot/limine/limine.conf l", installs("limine-install.sh"))
	check("extlinux", "extlinux /boot/extlinux/extlinux.conf e", installs("install-extlinux-conf.sh"))
	check("an unknown loader", "", installs("refind-install.py"))
	check("lanzaboote", "lanzaboote /boot/loader/loader.conf unknown", installs("bootinstall"), files{"/boot/EFI/Linux/nixos-generation-1-x.efi": ""})
	check("XBOOTLDR", "systemd-boot /esp/loader/loader.conf /xboot/loader/entries x", installs("install-systemd-boot.sh"), files{
		"/nix/store/x-install-systemd-boot.sh": "/nix/store/y/bin/systemd-boot \"$@\"\n",
		"/nix/store/y/bin/systemd-boot":        "EFI_SYS_MOUNT_POINT = Path(\"@root@/esp\")\nBOOT_MOUNT_POINT = Path(\"@root@/xboot\")\n",
		"/esp/loader/loader.conf":              "default x.conf\n", "/xboot/loader/entries/x.conf": bootEntry(1, "x"),
	})

	const variable = "/sys/firmware/efi/efivars/Boot%s-8be4df61-93ca-11d2-aa0d-00e098032b8c"
	firmware := files{
		fmt.Sprintf(variable, "Order"): "\x07\x00\x00\x00\x0a\x00\x01\x00",
		fmt.Sprintf(variable, "000A"):  "\x07\x00\xff\x04" + strings.Join(strings.Split(`Linux\EFI\NixOS-boot\grubx64.efi`, ""), "\x00") + "\x00\x7f\xff",
	}
	check("the firmware prefers the earlier loader", grub, installs("install-systemd-boot.sh"), firmware, files{"/boot/EFI/NixOS-boot/grubx64.efi": ""})
	check("the firmware prefers a removed loader", "limine /boot/limine/limine.conf l", installs("limine-install.sh"), firmware)
}

func TestPartsThatOnlyABootStarts(t *testing.T) {
	spec := func(tree, initrd, nested string) string {
		return fmt.Sprintf(`{
  "org.nixos.extra-initrd.v1": {
    "paths": [
      %q
    ]
  },
  "org.nixos.specialisation.v1": {
    "work": {
      "org.nixos.systemd-boot": {
        "devicetree": %q
      }
    }
  },
  "org.nixos.systemd-boot": {
    "devicetree": %q
  }
}`, initrd, nested, tree)
	}
	both := files{"/run/booted-system/kernel-params": "quiet", "/nix/store/new/kernel-params": "quiet", "/run/booted-system/boot.json": spec("a", "a", "a")}
	const script = "differs_from_boot /nix/store/new"
	printsWith(t, "nothing", script, "", both, files{"/nix/store/new/boot.json": spec("a", "a", "b")})
	printsWith(t, "parameters", script, "kernel-params", both, files{"/nix/store/new/kernel-params": "quiet audit=0"})
	printsWith(t, "the others", script, "dtbs devicetree extra-initrd", both, files{"/nix/store/new/dtbs/x": "", "/nix/store/new/boot.json": spec("b", "b", "a")})
}
