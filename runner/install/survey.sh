# Prints whether a host may be installed, in lines of the form "KEY VALUE". It changes nothing. The last line is "end yes".
#
# $1 = the file with the progress of an installation

exists() { for path; do [ -e "$path" ] || [ -L "$path" ] && return; done; }
release() { cat /etc/os-release /usr/lib/os-release 2>/dev/null | tr -d "\"'" | grep -Eqx "$1"; }
# mounted prints the types of the file systems at a directory.
mounted() { while read -r _ at type _; do [ "$at" != "$1" ] || echo "$type"; done </proc/mounts; }

# A system on a disk may call itself an installer, as the images for SD cards do.
store=$({ mounted / && mounted /nix && mounted /nix/store; } | tail -n 1)
case $store in overlay | squashfs | tmpfs | ramfs | rootfs) in_memory=yes ;; *) in_memory= ;; esac

if exists /etc/initrd-release; then
	: # an initrd can have any system below it
elif [ -n "$in_memory" ] && release VARIANT_ID=installer && ! grep -qs /nix/store/ /nix/var/tf-hosts-history; then
	echo kind installer
elif release 'ID(_LIKE)?=nixos' || exists /etc/NIXOS /run/current-system /run/booted-system /nix/var/nix/profiles/system; then
	echo kind nixos
elif release 'ID=.+' && [ -n "$store" ]; then
	echo kind other
fi
[ -z "$(mounted /mnt)" ] || echo mounted yes
! exists /mnt/etc/NIXOS /mnt/nix/var/nix/profiles/system || echo below yes
[ ! -e "$1" ] || sed '/^erasing /d' "$1" || exit
echo end yes
