# Exits with 5 and prints the reason if the boot partition has no room for the kernel and the initrd of the system $1.
# Otherwise only the last step of a switch would find out, after it has switched all services. bootdefault.sh comes before this text.
#
# It counts in the same way as the boot loaders of NixOS. Both copy only files that they do not have yet. The installer
# of systemd-boot first removes the files of generations beyond its limit; the one of GRUB removes them last.

profile=/nix/var/nix/profiles/system
[ "$1/kernel" -ef "$profile/kernel" ] && [ "$1/initrd" -ef "$profile/initrd" ] && exit 0
dir=/boot/kernels end='' limit=''
find_loader "$1"
if [ "$loader_wanted" = systemd-boot ]; then
	dir=$(installer_setting BOOT_MOUNT_POINT)/EFI/nixos end=.efi limit=$(installer_setting CONFIGURATION_LIMIT)
	[ -n "$limit" ] || exit 0 # an unknown version of the installer
fi
cd "$dir" 2>/dev/null || exit 0
name="s|^/nix/store/||; s|/.*/|/|; s|/|-|; s|\$|$end|"
need=0
for file in "$1/kernel" "$1/initrd"; do
	[ ! -e "$file" ] || [ -e "$(readlink -f "$file" | sed "$name")" ] || need=$((need + $(wc -c <"$file") / 1024 + 1))
done
free=$(df -Pk . | sed 1d | { read -r _ _ _ free _ && echo "$free"; })
if [ -n "$limit" ] && [ "$need" -gt "$free" ]; then
	stay=$(printf '%s\n' "$profile"-*-link | sort -t - -k 2n)
	[ "$limit" = 0 ] || stay=$(printf '%s\n' "$stay" | tail -n "$((limit - 1))") # and the new one
	stay=$(for system in $stay "$1"; do readlink -f "$system/kernel"; readlink -f "$system/initrd"; done | sed "$name")
	for file in *; do
		[ ! -f "$file" ] || printf '%s\n' "$stay" | grep -qxF "$file" || free=$((free + $(wc -c <"$file") / 1024))
	done
fi
[ "$need" -le "$free" ] || { echo "the new kernel and initrd need $((need / 1024 + 1)) MiB in $dir, where $((free / 1024)) MiB are free"; exit 5; }
