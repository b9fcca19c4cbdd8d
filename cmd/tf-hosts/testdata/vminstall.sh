#!/bin/sh -eu
# Installs a system on a virtual machine of fleettest, in the phases of nixos-anywhere. It runs on that machine.
#
# Like the image of nix-community/nixos-images, the installer is started by kexec, has its root in memory, keeps the host keys,
# and has VARIANT_ID=installer. Its programs are those of the old root, which it reads without a partition.
#
# $1 = the phase, $2 = the system
export PATH=/usr/sbin:/usr/bin NIX_REMOTE=local
case $1 in
kexec)
	boot=/usr/share/tf-hosts/boot
	mkdir /run/image && cd /run/image
	busybox cpio -i <$boot/initrd
	for module in loop overlay; do xz -dc "$(modinfo -n $module)" >modules/$module.ko; done
	sed -i 's|^mount -t ext4.*|. /live|' init
	cat >live <<-'END'
		insmod /modules/loop.ko && insmod /modules/overlay.ko && mkdir /run/medium /run/upper /run/work &&
			losetup -o $((256 << 20)) /dev/loop0 /dev/vda && mount -t ext4 -o ro /dev/loop0 /run/medium &&
			mount -t overlay -o lowerdir=/run/medium,upperdir=/run/upper,workdir=/run/work overlay /root || fail "found no medium"
		rm /root/etc/os-release
		printf 'ID=nixos\nVARIANT_ID=installer\n' >/root/etc/os-release
	END
	find . | busybox cpio -o -H newc >/run/initrd
	kexec --load $boot/kernel --initrd=/run/initrd --command-line="$(sed 's|init=[^ ]*|init=/usr/lib/systemd/systemd|' /proc/cmdline)"
	setsid sh -c 'while kill -0 "$0"; do sleep 1; done; sync; kexec --exec' $PPID </dev/null >/dev/null 2>&1 &
	;;
disko)
	sfdisk --quiet --force /dev/vda <<-END
		label: gpt
		start=1MiB, size=1MiB, type=21686148-6449-6E6F-744E-656564454649
		start=2MiB, size=1MiB, type=linux
		start=3328MiB, type=linux, name=installed
	END
	mkfs.ext4 -q -F -m 0 -E nodiscard /dev/vda3
	mkfs.ext4 -q -F -L formatted /dev/vdb
	mount /dev/vda3 /mnt
	;;
install)
	tar -c -C /run/medium --exclude='ssh_host_*' --exclude=usr/lib/modules --exclude=usr/lib/grub/x86_64-efi --exclude=usr/share/tf-hosts/boot \
		--exclude=usr/share/doc --exclude=usr/share/locale --exclude=usr/share/man --exclude=usr/share/perl --exclude=usr/share/zoneinfo \
		--exclude=gconv --exclude=usr/lib/x86_64-linux-gnu/perl bin etc lib lib64 root sbin usr | tar -x -C /mnt
	cd /mnt
	mkdir -p boot dev proc sys run var/log var/tmp && mkdir -p -m 1777 tmp
	touch etc/NIXOS
	unshare --mount sh -ec 'for dir in dev proc sys; do mount --rbind /$dir $dir; done
		chroot . nix-env -p /nix/var/nix/profiles/system --set "$0"
		NIXOS_INSTALL_BOOTLOADER=1 chroot . "$0/bin/switch-to-configuration" boot' "$2"
	;;
esac
