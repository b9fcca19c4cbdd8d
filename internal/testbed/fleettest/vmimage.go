package fleettest

import (
	"context"
	"embed"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

//go:embed vm
var vmFiles embed.FS

const (
	vmPackages = "kmod xz-utils busybox-static systemd-boot-efi systemd-boot-tools grub-pc-bin grub-efi-amd64-bin grub2-common efibootmgr " +
		"kexec-tools fdisk dosfstools e2fsprogs btrfs-progs"
	// vmShare has the files of fleettest in the root of a virtual machine.
	vmShare = "usr/share/tf-hosts"
)

func vmFile(name string) string {
	b, _ := vmFiles.ReadFile("vm/" + name) // it is embedded
	return string(b)
}

// vmPackagesIn returns the layer with the kernel and the packages of virtual machines.
func vmPackagesIn(cache string) string {
	return filepath.Join(cache, "image", "vm-packages-"+hashOf(recipes()[Plain].suite, imagePackages, vmPackages, vmFile("packages.sh"), vmFile("stage1.sh")))
}

// bootFilesIn returns the directory with the kernel and the initrds.
func bootFilesIn(cache string) string { return filepath.Join(vmPackagesIn(cache), vmShare, "boot") }

// vmRootIn returns the directory of the disk without a boot loader.
func vmRootIn(cache string, img image) string {
	installer, _ := closureFiles.ReadFile("closure/install-loader") // it is embedded
	return filepath.Join(cache, "image", "vm-root-"+hashOf(img.lower(), vmPackagesIn(cache), kernelParams, string(installer),
		vmFile("layer.sh"), vmFile("disk.sh"), vmFile("install.sh"), vmFile("agent.pl")))
}

// diskIn returns the directory with the files "disk" and, for UEFI, "variables".
func diskIn(root string, loader Loader) string { return root + "-" + string(loader) }

// diskParts returns what a disk with this loader needs in addition to the image of containers.
func diskParts(cache string, img image, loader Loader) []part {
	root := vmRootIn(cache, img)
	img.packages = vmPackagesIn(cache)
	return []part{
		{img.packages, "installing a kernel and boot loaders", func(ctx context.Context, dir string) error {
			script := "stage1=$1; shift\n" + packagesScript + "\nset -- \"$stage1\"\n" + vmFile("packages.sh")
			return inOverlay(ctx, img.base, dir, script, append([]string{vmFile("stage1.sh")}, strings.Fields(vmPackages)...)...)
		}},
		{root, "writing the root file system of virtual machines", func(ctx context.Context, dir string) error { return buildRoot(ctx, cache, img, dir) }},
		{diskIn(root, loader), "installing " + string(loader), func(ctx context.Context, dir string) error { return installLoader(ctx, cache, root, loader, dir) }},
	}
}

// buildRoot writes a disk without a boot loader to dir.
func buildRoot(ctx context.Context, cache string, img image, dir string) error {
	layer := filepath.Join(dir, "layer")
	for _, loader := range []Loader{SystemdBoot, GRUB} {
		spec := baseClosure()
		spec.Boot = &BootSpec{Loader: loader}
		if _, err := newClosure(filepath.Join(layer, vmShare, "systems", string(loader)), spec, cache); err != nil {
			return err
		}
	}
	for _, name := range []string{"agent.pl", "install.sh"} {
		if err := os.WriteFile(filepath.Join(layer, vmShare, name), []byte(vmFile(name)), 0o755); err != nil {
			return err
		}
	}
	if err := inOverlay(ctx, img.lower(), layer, vmFile("layer.sh")); err != nil {
		return err
	}
	if _, err := isolated(ctx, "sh", "-ec", vmFile("disk.sh"), "sh", layer+":"+img.lower(), dir); err != nil {
		return err
	}
	return os.RemoveAll(layer)
}

// installLoader boots a copy of the disk in root once, without a boot loader, to install one.
func installLoader(ctx context.Context, cache, root string, loader Loader, dir string) error {
	if err := copyDisk(ctx, filepath.Join(root, "disk"), "raw", firmwareVariables, dir); err != nil {
		return err
	}
	boot := bootFilesIn(cache)
	console, err := isolated(ctx, append(qemuCommand(loader, dir), "-kernel", filepath.Join(boot, "kernel"), "-initrd", filepath.Join(boot, "initrd"),
		"-append", fmt.Sprintf("%s panic=-1 boot.panic_on_fail init=/%s/install.sh loader=%s", kernelParams, vmShare, loader))...)
	if err == nil && !strings.Contains(console, "the boot loader is installed") {
		err = fmt.Errorf("the installation failed:\n%s", lastLines(console, 50))
	}
	return err
}

// copyDisk writes the files "disk" and "variables" to dir. The new disk stores only its differences from the old one.
func copyDisk(ctx context.Context, disk, format, variables, dir string) error {
	if _, err := command(ctx, "qemu-img", "create", "-q", "-f", "qcow2", "-b", disk, "-F", format, filepath.Join(dir, "disk")); err != nil {
		return err
	}
	_, err := command(ctx, "cp", variables, filepath.Join(dir, "variables"))
	return err
}
