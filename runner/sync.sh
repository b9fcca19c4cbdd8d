# Writes the store to the disk. Exits with 3 if the host has restarted since the boot $1.
#
# $2 = a system that the host will boot, or nothing. The installers of NixOS keep any copy of its kernel or initrd that
# they find, even one of a damaged file. This script writes such a copy again, and prints its name.

read -r boot </proc/sys/kernel/random/boot_id
[ "$boot" = "$1" ] || exit 3
sync -f /nix/store /nix/var/nix/db || exit 1
[ -z "$2" ] || for link in "$2"/kernel "$2"/initrd "$2"/specialisation/*/kernel "$2"/specialisation/*/initrd; do
	# shellcheck disable=SC3013 # POSIX has -ef since 2024, dash and BusyBox long before
	[ ! -e "$link" ] || [ "$link" -ef "/run/booted-system/${link##*/}" ] && continue
	file=$(readlink -f "$link")
	name=${file#/nix/store/}
	name=${name%%/*}-${file##*/}
	for copy in /boot*/kernels/"$name" /boot*/nixos/"$name" /boot*/EFI/nixos/"$name".efi /boot/*/EFI/nixos/"$name".efi /efi/EFI/nixos/"$name".efi; do
		# An installer may have appended secrets.
		[ ! -f "$copy" ] || head -c "$(wc -c <"$file")" "$copy" | cmp -s - "$file" && continue
		cat "$file" >"$copy" && sync -f "$copy" && echo "$copy" || exit 1
	done
done
