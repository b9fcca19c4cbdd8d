#!/bin/sh -e
# The only program of the boot that installs the boot loader on a new disk. The kernel passes $loader from its command line.
# shellcheck disable=SC2154
export PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root NIX_REMOTE=local
system=grub
case $loader in
systemd-boot)
	system=systemd-boot
	mount -t efivarfs efivarfs /sys/firmware/efi/efivars
	mkfs.vfat -F 32 /dev/vda2
	echo '/dev/vda2 /boot vfat umask=077' >/etc/fstab
	;;
grub-btrfs)
	mkfs.btrfs -q --mixed /dev/vda2
	echo '/dev/vda2 /boot btrfs defaults' >/etc/fstab
	;;
esac
mount -a
system=$(readlink -f "/usr/share/tf-hosts/$system")
rm /usr/share/tf-hosts/grub /usr/share/tf-hosts/systemd-boot
nix-env -p /nix/var/nix/profiles/system --set "$system"
NIXOS_INSTALL_BOOTLOADER=1 "$system/bin/switch-to-configuration" boot
! mountpoint -q /boot || umount /boot
mount -o remount,ro /dev/vda3 /
echo "the boot loader is installed"
exec busybox reboot -f
