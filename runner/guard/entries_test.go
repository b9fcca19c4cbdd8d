package guard

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/runner/system"
)

// trialScript puts the functions of a trial before a script. The programs in /run/bin describe the machine.
func trialScript(script string) string {
	return "PATH=/run/bin:$PATH\nrecord=r\nsync() { :; }\nbootctl() { [ ! -e /boot/read-only ]; }\n" + entryFunctions + "find_entries\n" + script
}

func trialHost() files {
	return files{
		"/run/bin/systemd-detect-virt": "#!/bin/sh\n[ -e /run/container ]\n",
		"/run/bin/findmnt":             "#!/bin/sh\ncat /run/mount\n", "/run/mount": "ext4 /dev/sda1\n",
		"/run/bin/lsblk": "#!/bin/sh\ncat /run/devices\n", "/run/devices": "part\ndisk\n",
		"/nix/store/old/kernel": "old", "/nix/store/new/kernel": "new", "/nix/store/new/initrd": "initrd", "/nix/store/new/kernel-params": "quiet",
		"/nix/store/new/systemd/bin/systemctl": "#!/bin/sh\necho 'systemd 257 (257.8)'\n",
	}
}

func withSystemdBoot() files {
	return files{
		"/boot/loader/loader.conf": "timeout 5\npreferred nixos-1.conf\ndefault nixos-*\n", "/boot/EFI/nixos/x.efi": "old",
		"/boot/loader/entries/nixos-1.conf": bootEntry(1, "old"),
	}
}

func withGRUB() files {
	return files{"/boot/grub/grub.cfg": "set default=0\nmenuentry \"NixOS\" {\n  savedefault\nsearch --set=drive1 x\n  linux ($drive1)/k init=/nix/store/old/init\n  initrd ($drive1)/i\n}\n"}
}

func TestObstaclesOfATrial(t *testing.T) {
	// check wants a reason that contains word, or no reason if word is empty.
	check := func(name, word string, layers ...files) {
		script := trialScript(`why=$(obstacle /nix/store/new /nix/store/old); case $why in *'` + word + `'*) echo "${why:+found}" ;; *) echo "$why" ;; esac`)
		want := "found"
		if word == "" {
			want = ""
		}
		printsWith(t, name, script, want, append([]files{trialHost()}, layers...)...)
	}
	const variables = "/sys/firmware/efi/efivars/"
	check("systemd-boot", "", withSystemdBoot(), files{variables + "SecureBoot-x": "\x06\x00\x00\x00\x00"})
	check("GRUB", "", withGRUB())
	check("container", "container", withGRUB(), files{"/run/container": ""})
	check("extlinux", "extlinux", files{"/boot/extlinux/extlinux.conf": "DEFAULT x\n"})
	check("no grub.cfg", "not found", installs("install-grub.sh"))
	check("Secure Boot", "Secure Boot", withSystemdBoot(), files{variables + "SecureBoot-x": "\x06\x00\x00\x00\x01"})
	check("old systemd", "255", withGRUB(), files{"/nix/store/new/systemd/bin/systemctl": "#!/bin/sh\necho 'systemd 255 (255.9)'\n"})
	check("a default in the firmware", "set-default", withSystemdBoot(), files{variables + "LoaderEntryDefault-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f": "x"})
	check("ZFS", "zfs", withGRUB(), files{"/run/mount": "zfs boot/nixos\n"})
	check("LVM", "lvm", withGRUB(), files{"/run/devices": "lvm\npart\ndisk\n"})
	check("RAID", "raid1", withGRUB(), files{"/run/devices": "part\nraid1\ndisk\ndisk\n"})
	check("long parameters", "parameters", withGRUB(), files{"/nix/store/new/kernel-params": strings.Repeat("x", 1000)})
	printsWith(t, "full", trialScript(`room() { echo 100; }; obstacle /nix/store/new /nix/store/old | grep -c "is full"`),
		"1", trialHost(), withSystemdBoot())
}

func TestEntriesOfATrial(t *testing.T) {
	const write = `cp "$loader_file" /run/before; write_fallback /nix/store/old F && write_trial /nix/store/new T; `
	const remove = `; remove_entries; cmp "$loader_file" /run/before; find /boot/ | grep tf-hosts; boot_default`
	run := func(name, script, want string, layers ...files) {
		script = trialScript(write + script + remove)
		printsWith(t, name, script, want+" old", append([]files{trialHost()}, layers...)...)
	}
	run("the fallback is NixOS's entry", `tail -n 2 "$loader_entries/tf-hosts-fallback.conf"; cat "$loader_file"`,
		"linux /EFI/nixos/x.efi options init=old/init loglevel=4 F timeout 5 #tf-hosts preferred nixos-1.conf #tf-hosts default nixos-* default tf-hosts-fallback.conf",
		withSystemdBoot())
	run("the same with GRUB", `sed -n '/--id tf-hosts-fallback/,/}/p' "$loader_file" | sed 1d`,
		"search --set=drive1 x linux ($drive1)/k init=old/init F initrd ($drive1)/i }", withGRUB())
	const installed = `D=/run/bin; write_fallback /nix/store/new F; boot_default; (installed_default)`
	for name, loader := range map[string]files{"systemd-boot": withSystemdBoot(), "GRUB": withGRUB()} {
		run("the fallback hides the default of "+name, installed, "new old", loader)
	}
	run("firmware without variables", `ls "$loader_entries"; tail -n 1 "$loader_file"`,
		"nixos-1.conf tf-hosts-fallback.conf tf-hosts-trial+1.conf default tf-hosts-*", withSystemdBoot(), files{"/boot/read-only": ""})
	run("boot.json", `sed 1,2d "$loader_entries/tf-hosts-trial.conf"; cat "$files"/*; echo`,
		"linux /tf-hosts/new-kernel initrd /tf-hosts/new-initrd options init=new/init quiet T initrd /a.img initrd /b.img devicetree /tf-hosts/new-devicetree tree initrd+secret new",
		withSystemdBoot(), files{
			"/run/bin/nix-instantiate": "#!/bin/sh\nHOME=/run/home exec /usr/bin/nix-instantiate --store dummy:// \"$@\"\n",
			"/nix/store/tree":          "tree\n", "/nix/store/append": "#!/bin/sh\necho +secret >>\"$1\"\n",
			"/nix/store/new/boot.json": `{
				"org.nixos.bootspec.v1": {"kernel": "/nix/store/new/kernel", "initrd": "/nix/store/new/initrd", "initrdSecrets": "/nix/store/append"},
				"org.nixos.extra-initrd.v1": {"paths": ["a.img", "b.img"]}, "org.nixos.systemd-boot": {"devicetree": "/nix/store/tree"}}`,
		})
}

func TestHomeAfterAFailedTrial(t *testing.T) {
	host := files{"/run/booted-system/kernel": "1", "/nix/store/ran/kernel": "1", "/nix/store/unbooted/kernel": "2", "/nix/store/new/kernel": "3"}
	check := func(name, old, oldDefault, generation, want string) {
		script := system.Systems + bootFunctions + "P=/run/booted-system/p fallback=booted new=/nix/store/new old=/nix/store/" + old +
			"\noldbase=$old olddefault=/nix/store/" + oldDefault + "\nln -s /nix/store/" + generation + " $P-1-link; choose_home"
		printsWith(t, name, script, want, host)
	}
	check("a switch", "ran", "ran", "ran", "ran")
	check("a kernel that never booted", "unbooted", "unbooted", "unbooted", "booted")
	check("after the goal boot", "ran", "new", "ran", "ran")
	check("after the goal test", "ran", "new", "new", "booted")
}
