# Which boot loader a host has, what it starts next, and what only a boot starts. observe.sh and activate.sh both use this.

# find_loader sets loader to systemd-boot, lanzaboote, grub, limine or extlinux, or to nothing for any other loader.
# loader_file is its configuration, or empty if it has none yet. For systemd-boot, loader_entries is the directory of its
# entries. installer is the program with which the system installs its loader.
#
# With $1, this is the loader of that system. Otherwise it is the one that starts next: the one that the firmware prefers,
# or else that of the profile, which is in loader_wanted. Files alone prove nothing, because no loader removes those of
# an earlier one.
find_loader() {
	loader='' installer='' loader_file='' loader_entries='' loader_dirs='/boot/ /efi/ /boot/efi/'
	set -- "${1:-/nix/var/nix/profiles/system}/bin/switch-to-configuration" "${1-}"
	[ ! -e "$1" ] || while read -r loader_line; do
		case $loader_line in
		'export INSTALL_BOOTLOADER='*) installer=${loader_line#*\'} installer=${installer%\'} && break ;;
		/nix/store/*-install-*.sh) installer=$loader_line && break ;; # NixOS before 24.11
		esac
	done <"$1"
	case $installer in
	*install-systemd-boot.sh) loader=systemd-boot ;;
	*install-grub.sh) loader=grub ;;
	*limine-install.sh) loader=limine ;;
	*install-extlinux-conf.sh) loader=extlinux ;;
	?*) loader=lanzaboote ;; # if it has its files; the name of an external installer means nothing
	esac
	[ "$loader" != systemd-boot ] || loader_dirs="$(installer_setting EFI_SYS_MOUNT_POINT)/ $loader_dirs"
	grub_dir=
	[ "$loader" != grub ] || grub_dir=$(grub_setting bootPath) # the first of mirroredBoots
	loader_dirs="${grub_dir:+$grub_dir/ }$loader_dirs"
	# shellcheck disable=SC2034 # not every script needs it
	loader_wanted=$loader
	[ -n "$2" ] || prefer_firmware
	for loader_dir in ${loader_dirs#/ }; do
		set -- "$loader_dir"EFI/Linux/nixos-generation-*.efi
		[ ! -e "$1" ] || consider_loader lanzaboote loader/loader.conf
		consider_loader systemd-boot loader/loader.conf
		[ "${grub_dir:-${loader_dir%/}}/" != "$loader_dir" ] || consider_loader grub grub/grub.cfg
		consider_loader limine limine/limine.conf
		consider_loader extlinux extlinux/extlinux.conf
	done
	[ -z "$loader_file" ] || loader=$loader_found
	[ "$loader$loader_file" != lanzaboote ] || loader=
	[ "$loader" = systemd-boot ] && [ -n "$loader_file" ] || return 0
	loader_dir=$(installer_setting BOOT_MOUNT_POINT)
	for loader_entries in ${loader_dir:+"$loader_dir/loader/entries"} /boot/loader/entries "${loader_file%/*}/entries"; do
		[ ! -d "$loader_entries" ] || break
	done
}

# consider_loader takes the file $2 in loader_dir if it belongs to the loader. If the system names no installer, the newest
# file counts, because each installer writes its file again for each system.
consider_loader() { # $1 = loader, $2 = file
	[ "${loader:-$1}" = "$1" ] && [ -f "$loader_dir$2" ] || return 0
	# shellcheck disable=SC3013 # POSIX has -nt since 2024, dash and BusyBox long before
	if [ -z "$loader_file" ] || [ "$loader_dir$2" -nt "$loader_file" ]; then loader_found=$1 loader_file=$loader_dir$2; fi
}

# named_in prints the first store path in the file $1 that ends with $2.
named_in() { grep -o "/nix/store/[^ \"']*$2" "$1" | head -n 1; }

# installer_setting prints a setting of the installer of systemd-boot, or nothing for an unknown version of it.
installer_setting() {
	[ -f "$installer" ] && program=$(named_in "$installer" /bin/systemd-boot) && [ -n "$program" ] || return 0
	sed -n "s/^$1 = [^\"]*\"\([^\"]*\)\".*/\1/p" "$program"
}

# grub_setting prints a setting of the installer of GRUB, or nothing for an unknown version of it.
grub_setting() {
	[ -f "$installer" ] && program=$(named_in "$installer" grub-config.xml) && [ -n "$program" ] || return 0
	sed -n "/<attr name=\"$1\">/{n;s/.* value=\"\([^\"]*\)\".*/\1/p;}" "$program"
}

# prefer_firmware changes loader if the first entry in the firmware's boot order is another loader of NixOS, which still
# exists. An installer that may not change that order leaves the earlier loader in charge.
prefer_firmware() {
	set -- /sys/firmware/efi/efivars/Boot 8be4df61-93ca-11d2-aa0d-00e098032b8c
	[ -e "$1Order-$2" ] && first=$(od -An -j4 -N2 -tx2 "$1Order-$2" | tr -d ' ' | tr a-f A-F) && [ -e "$1$first-$2" ] || return 0
	first=$(tr -cd '\41-\176' <"$1$first-$2" | tr '\134' / | grep -io '/EFI/[^/]*/[^/]*[.]efi')
	for loader_dir in $loader_dirs; do
		[ ! -f "$loader_dir$first" ] || case $first in
		*/systemd/systemd-boot*) [ "${loader:-lanzaboote}" = lanzaboote ] || loader=systemd-boot ;;
		*/NixOS*/grub*) loader=grub ;;
		*/limine/*) loader=limine ;;
		esac
	done
}

# changes_loader reports whether the system $1 has another boot loader than the profile.
changes_loader() {
	find_loader /nix/var/nix/profiles/system
	set -- "$1" "$loader"
	find_loader "$1"
	[ "$loader" != "$2" ]
}

# boot_default prints the system that the boot loader starts next: nothing if there is no boot loader whose configuration
# is plain text, "unknown" if there is one and it names no system.
boot_default() {
	find_loader ''
	read_default
}

# read_default is boot_default after find_loader. For GRUB, that is the system that NixOS has installed as the default.
read_default() {
	[ -n "$loader" ] || return 0
	system='' init='s|.*init=\(/nix/store/[^/]*\)/init.*|\1|p'
	[ -z "$loader_file" ] || case $loader in
	systemd-boot | lanzaboote)
		if [ -d /sys/firmware/efi ] && command -v bootctl >/dev/null; then
			system=$(bootctl list --json=short 2>/dev/null | tr '{' '\n' | sed -n "/\"isDefault\":true/$init")
		fi
		[ -n "$system" ] || [ "$loader" = lanzaboote ] || boot_entry preferred || boot_entry default
		;;
	grub)
		system=$(sed -n 's|^# tf-hosts default ||p' "$loader_file" | head -n 1)
		[ -n "$system" ] || system=$(sed -n "$init" "$loader_file" | head -n 1)
		;;
	limine) # It counts the lines of its menu, also those that open a folder. The first default_entry counts.
		system=$(grep -i -m 1 '^default_entry:' "$loader_file" | tr -cd 0-9)
		system=$(grep -E '^ *(/|cmdline:)' "$loader_file" | while read -r line; do
			case $line in /*) system=$((${system:-1} - 1)) ;; *) [ "$system" != 0 ] || echo "$line" ;; esac
		done | sed -n "$init")
		;;
	extlinux)
		system=$(sed -n 's/^DEFAULT \([A-Za-z0-9_.-]*\)$/\1/p' "$loader_file" | head -n 1)
		system=$(sed -n "/^LABEL $system\$/,/^\$/$init" "$loader_file" | head -n 1)
		;;
	esac
	echo "${system:-unknown}"
}

# read_chosen is like read_default, but follows boot.loader.grub.default, which can select any entry of the menu.
read_chosen() {
	system=
	if [ "$loader" = grub ] && [ -n "$loader_file" ] && ! grep -q '^# tf-hosts default ' "$loader_file"; then grub_entry "$(grub_choice)"; fi
	if [ -n "$system" ]; then echo "$system"; else read_default; fi
}

# grub_choice prints the entry that GRUB starts by default: numbers or titles, with ">" after that of a submenu.
grub_choice() {
	choice=$(sed -n '/next_entry/d; s/^ *set default=//p' "$loader_file" | head -n 1)
	case $choice in
	*saved_entry*) sed -n 's/^saved_entry=//p' "${loader_file%/*}/grubenv" 2>/dev/null ;;
	*) printf '%s\n' "$choice" | tr -d '"' ;;
	esac
}

# grub_entry sets system to that of the entry $1, or to "unknown" if that entry starts no NixOS. If there is no such entry,
# it leaves system empty, and GRUB starts the first one.
grub_entry() {
	choice=${1:-0} number=0 depth=0 inside=''
	while read -r word rest; do
		case $word:$depth in
		menuentry:0 | submenu:0)
			title=${rest#[\"\']} title=${title%%[\"\']*}
			if [ "${choice%%>*}" = "$number" ] || [ "${choice%%>*}" = "$title" ]; then
				case $choice in *'>'*) choice=${choice#*>} ;; *) choice=0 ;; esac
				number=0 inside=$word
				[ "$word" = submenu ] || system=unknown
			else
				number=$((number + 1))
				case $rest in *'}') ;; *) depth=1 ;; esac
			fi
			;;
		menuentry:* | submenu:*) case $rest in *'}') ;; *) depth=$((depth + 1)) ;; esac ;;
		'}':0) [ -z "$inside" ] || return 0 ;;
		'}':*) depth=$((depth - 1)) ;;
		linux:0 | module:0)
			case $inside:$rest in menuentry:*init=/nix/store/*) system=${rest#*init=} system=${system%%/init*} ;; esac
			;;
		esac
	done <"$loader_file"
}

# boot_entry sets system to that of the newest boot entry that matches the pattern with the key $1 in loader.conf. With boot
# counting, the name of an entry ends with the tries that are left: NAME+3.conf, NAME+0-3.conf.
boot_entry() {
	newest=-1 pattern=
	while read -r key value || [ -n "$key" ]; do
		[ "$key" != "$1" ] || pattern=${pattern:-$value}
	done <"$loader_file"
	[ -n "$pattern" ] || return
	for file in "$loader_entries"/*.conf; do
		[ -e "$file" ] || continue
		name=${file##*/}
		name=${name%.conf}
		case $name in *+0 | *+0-*) continue ;; esac
		# shellcheck disable=SC2254 # it is a pattern
		case ${name%%+*}.conf in $pattern | $pattern.conf) ;; *) continue ;; esac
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
	[ -n "$system" ]
}

# differs_from_boot prints the parts of the system $1 that only a boot starts, and that differ from those of the booted
# system. init-interface-version is NixOS's own number for an init that needs a restart.
# shellcheck disable=SC3013 # see consider_loader
differs_from_boot() {
	[ -e "$1" ] && [ -e /run/booted-system ] && [ ! "$1" -ef /run/booted-system ] || return 0
	for part in kernel initrd kernel-modules kernel-params dtbs append-initrd-secrets init-interface-version; do
		set -- "$1" "$1/$part" "/run/booted-system/$part"
		[ -e "$2" ] || [ -e "$3" ] || continue
		[ "$2" -ef "$3" ] || cmp -s "$2" "$3" || echo "$part"
	done
	[ -e "$1/boot.json" ] && [ -e /run/booted-system/boot.json ] || return 0
	# jq has indented the file, so the values of specialisations do not match.
	for part in 'devicetree /^    "devicetree": "/p' 'extra-initrd /^  "org.nixos.extra-initrd/,/^    ]/p'; do
		[ "$(sed -n "${part#* }" "$1/boot.json")" = "$(sed -n "${part#* }" /run/booted-system/boot.json)" ] || echo "${part%% *}"
	done
}
