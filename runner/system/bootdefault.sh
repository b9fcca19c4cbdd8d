# What the boot loader starts next. observe.sh and activate.sh both use this.

# boot_default prints the system that the boot loader starts next: nothing if there is no boot loader whose configuration
# is plain text, "unknown" if there is one and it names no system.
boot_default() {
	if [ -d /sys/firmware/efi ] && command -v bootctl >/dev/null; then
		system=$(bootctl list --json=short 2>/dev/null | tr '{' '\n' |
			sed -n '/"isDefault":true/s|.*init=\(/nix/store/[^/]*\)/init.*|\1|p')
		if [ -n "$system" ]; then
			echo "$system"
			return
		fi
	fi
	for esp in /boot/ /efi/ /boot/efi/; do
		[ -e "${esp}loader/loader.conf" ] || continue
		for key in preferred default; do
			pattern=
			while read -r word value || [ -n "$word" ]; do
				[ "$word" != "$key" ] || pattern=${pattern:-$value}
			done <"${esp}loader/loader.conf"
			if [ -n "$pattern" ] && boot_entry "$esp" "$pattern"; then return; fi
		done
		echo unknown
		return
	done
	[ -f /boot/grub/grub.cfg ] || return 0
	system=$(sed -n 's|.*init=\(/nix/store/[^/]*\)/init.*|\1|p' /boot/grub/grub.cfg | head -n 1)
	echo "${system:-unknown}"
}

# boot_entry prints the system of the newest boot entry that the pattern $2 matches; $1 is the EFI partition. With boot
# counting, the name of an entry ends with the tries that are left: NAME+3.conf, NAME+0-3.conf.
boot_entry() {
	newest=-1 system=
	for file in "$1"loader/entries/*.conf /boot/loader/entries/*.conf; do
		[ -e "$file" ] || continue
		name=${file##*/}
		name=${name%.conf}
		case $name in *+0 | *+0-*) continue ;; esac
		# shellcheck disable=SC2254 # it is a pattern
		case ${name%%+*}.conf in $2 | $2.conf) ;; *) continue ;; esac
		number=0 init=
		while read -r key value; do
			case $key in
			version)
				number=${value#Generation }
				number=${number%%[!0-9]*}
				;;
			options)
				init=${value#*init=}
				init=${init%%/init*}
				;;
			esac
		done <"$file"
		[ -n "$init" ] && [ "${number:-0}" -gt "$newest" ] && newest=${number:-0} system=$init
	done
	[ -n "$system" ] && echo "$system"
}
