package fleettest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"al.essio.dev/pkg/shellescape"
)

// Loader is the way in which a virtual machine boots.
type Loader string

const (
	SystemdBoot Loader = "systemd-boot" // UEFI, with the EFI partition at /boot
	GRUB        Loader = "grub"         // BIOS, with /boot and the store on one ext4
	GRUBOnBtrfs Loader = "grub-btrfs"   // BIOS, with /boot on a btrfs of its own
)

// Defect is the reason why a system does not come up after a boot.
type Defect string

const (
	Panics        Defect = "panics"         // the kernel panics before it starts a program
	NoDisk        Defect = "no-disk"        // the initrd has no driver for the disk
	NoNetwork     Defect = "no-network"     // the system boots, without the driver of the network
	GarbageKernel Defect = "garbage-kernel" // the boot loader cannot load the kernel
)

// BootSpec gives a system a real kernel and initrd, and lets it write real boot entries. With only
// Loader set, these are the kernel, initrd and parameters with which a virtual machine first boots.
type BootSpec struct {
	Loader Loader
	// Kernel and Initrd choose among files that differ, but work alike.
	Kernel, Initrd int
	// Params are added to the kernel's parameters.
	Params []string
	Defect Defect
	// ConfigurationLimit is the number of generations that get a boot entry. The default is 100.
	ConfigurationLimit int
	// InitrdSecret is a file on the host that is appended to the initrd. After the boot, it is in
	// InitrdExtraDir under the name "secret".
	InitrdSecret string
	// ExtraInitrds are further initrds for systemd-boot, as paths in /boot. After the boot, the
	// files of their directory "extra" are in InitrdExtraDir.
	ExtraInitrds []string
}

// InitrdExtraDir has the files that a boot found in initrd secrets and further initrds.
const InitrdExtraDir = "/run/initrd-extra"

// kernelParams make a boot in an emulator quick. The last one keeps data in memory for an hour unless
// it is synced, so that a slow test does not hide what a power cut loses.
const kernelParams = "console=ttyS0 quiet mitigations=off nokaslr norandmaps cryptomgr.notests no_timer_check tsc=reliable " +
	"init_on_alloc=0 lsm=capability sysctl.vm.dirty_expire_centisecs=360000"

const appendSecretScript = `#!/bin/sh -e
dir=$(mktemp -d)
trap 'rm -r "$dir"' EXIT
mkdir "$dir/extra"
cp %s "$dir/extra/secret"
(cd "$dir" && find extra | busybox cpio -o -H newc) >>"$1"
`

// files returns what b adds to the files of a closure. The kernel and the initrds are in dir.
func (b BootSpec) files(dir, label string) (map[string]string, error) {
	params := append(strings.Fields(kernelParams), b.Params...)
	initrdName := "initrd"
	if b.Defect == NoDisk {
		initrdName = "initrd-without-disk"
	}
	kernel, err := os.ReadFile(filepath.Join(dir, "kernel"))
	if err != nil {
		return nil, fmt.Errorf("%w; boot a virtual machine first", err)
	}
	initrd, err := os.ReadFile(filepath.Join(dir, initrdName))
	if err != nil {
		return nil, err
	}
	switch b.Defect {
	case Panics:
		initrd = make([]byte, 512)
	case NoNetwork:
		params = append(params, "module_blacklist=virtio_net")
	case GarbageKernel:
		kernel = []byte(strings.Repeat("not a kernel\n", 1000))
	}
	installer, err := closureFiles.ReadFile("closure/install-loader")
	if err != nil {
		return nil, err
	}
	padding := func(n int) string { return strings.Repeat("\x00", 512*n) }
	files := map[string]string{
		"kernel/bzImage":               string(kernel) + padding(b.Kernel),
		"initrd/initrd":                string(initrd) + padding(b.Initrd),
		"files/system/kernel-params":   strings.Join(params, " "),
		"files/system/install-loader":  string(installer),
		"files/system/loader-settings": fmt.Sprintf("loader=%s limit=%d\n", strings.TrimSuffix(string(b.Loader), "-btrfs"), cmp.Or(b.ConfigurationLimit, 100)),
		"files/system/extra-initrds":   "",
	}
	for _, path := range b.ExtraInitrds {
		files["files/system/extra-initrds"] += path + "\n"
	}
	v1 := map[string]any{
		"system": nixSystem(), "label": "NixOS " + label, "toplevel": "@toplevel@", "init": "@toplevel@/init",
		"kernel": "@kernel@", "initrd": "@initrd@", "kernelParams": params,
	}
	if b.InitrdSecret != "" {
		files["files/system/append-initrd-secrets"] = fmt.Sprintf(appendSecretScript, shellescape.Quote(b.InitrdSecret))
		v1["initrdSecrets"] = "@toplevel@/append-initrd-secrets"
	}
	spec := map[string]any{
		"org.nixos.bootspec.v1":       v1,
		"org.nixos.specialisation.v1": struct{}{},
	}
	if len(b.ExtraInitrds) > 0 {
		spec["org.nixos.extra-initrd.v1"] = map[string]any{"paths": b.ExtraInitrds}
	}
	if b.Loader == SystemdBoot {
		spec["org.nixos.systemd-boot"] = map[string]any{"sortKey": "nixos"}
	}
	text, err := json.MarshalIndent(spec, "", "  ")
	files["files/system/boot.json"] = string(text) + "\n"
	return files, err
}
