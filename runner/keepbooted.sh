# Keeps the system that the host has booted in the boot menu when the system $1 is installed: it is the only one that is known
# to boot. systemd-boot, GRUB and Limine apply their limit to each profile, so it gets a profile of its own for as long as it
# needs one. If that is not possible, this prints "loses SYSTEM". systems.sh and bootdefault.sh come before this text.

# menu_limit prints how many generations the installer lists: 0 or nothing for all.
menu_limit() {
	case $loader in
	systemd-boot) installer_setting CONFIGURATION_LIMIT ;;
	grub) grub_setting configurationLimit ;;
	limine) sed -n 's/.*"maxGenerations": *\([0-9]*\).*/\1/p' "$(named_in "$(named_in "$installer" limine-install.py)" limine-install.json)" ;;
	*) sed -En 's/.* (-g|--configuration-limit) ([0-9]+).*/\2/p' "$installer" | head -n 1 ;;
	esac 2>/dev/null
}

# in_menu reports whether the booted system is one of the last $1 generations.
in_menu() {
	for link in $(cd "${kept%/*/*}" && printf '%s\n' system-*-link | sort -t - -k 2n | tail -n "$1"); do
		[ ! "${kept%/*/*}/$link" -ef "$base" ] || return 0
	done
	return 1
}

# can_keep reports whether the boot partition has room for the system $1 and for the next one, without removing anything.
can_keep() {
	case $loader in lanzaboote | extlinux) return 1 ;; esac # they list only one profile
	[ -e /run/booted-system/boot.json ] && df -Pk "${loader_entries:-$loader_file}" | sed 1d | {
		read -r _ _ _ free _ && [ "$free" -ge $(($(cat "$1/kernel" "$1/initrd" 2>/dev/null | wc -c) / 512)) ]
	}
}

kept=/nix/var/nix/profiles/system-profiles/last_booted keep=''
find_loader "$1"
if [ -n "$installer" ] && [ -n "$loader_file" ] && find_system /run/booted-system "$1" && [ "$base" != "$1" ]; then
	limit=$(menu_limit)
	[ "${limit:-0}" != 0 ] || limit=999999
	if in_menu $((limit - 1)); then
		: # the new system takes the remaining place
	elif can_keep "$1" && mkdir -p "${kept%/*}" && ln -sfn "$(readlink -f /run/booted-system)" "$kept-1-link" && ln -sfn last_booted-1-link "$kept"; then
		keep=yes
	elif [ "$kept" -ef /run/booted-system ] || in_menu "$limit"; then
		echo "loses $base"
	fi
fi
[ -n "$keep" ] || [ ! -h "$kept-1-link" ] || rm -f "$kept" "$kept-1-link"
