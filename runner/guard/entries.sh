# These functions write and remove the boot entries of a trial boot, for systemd-boot and GRUB. systems.sh and bootdefault.sh
# come before this text, and the caller has run find_entries.
#
# There are two entries. tf-hosts-trial is started once. tf-hosts-fallback is the default until the trial has ended. NixOS's
# installers rewrite loader.conf and grub.cfg, so a later "nixos-rebuild" always takes effect, whatever was left here.

EFIVARS=/sys/firmware/efi/efivars LOADER_GUID=4a67b082-0a4c-41cf-b6c7-440b29bb8c4f

# find_entries sets the variables of find_loader, and also: files, the directory for our kernels; prefix, its name in an
# entry; and options, the first word of the line with the kernel's parameters.
# If trialloader is set, it names the loader, because the system on trial may install another one.
find_entries() {
	if [ -z "${trialloader-}" ]; then find_loader ''; else IFS='|' read -r loader loader_file loader_entries <<-END; fi
		$trialloader
	END
	case $loader in
	systemd-boot) files=${loader_entries%/loader/entries}/tf-hosts prefix=/tf-hosts options=options ;;
	grub) files=${loader_file%/*}/tf-hosts prefix=\$prefix/tf-hosts options=linux ;;
	*) return 1 ;;
	esac
	[ -n "$loader_file" ]
}

# replace writes its input to the file $1, which a power cut then leaves either old or new.
replace() {
	cat >"$1.tf-hosts" && [ -s "$1.tf-hosts" ] && sync "$1.tf-hosts" && mv "$1.tf-hosts" "$1" && sync -f "$1" && return
	rm -f "$1.tf-hosts"
	return 1
}

# read_bootspec sets kernel, initrd, secrets, devicetree and extra_initrds from boot.json of the system $1 (RFC 125). Systems
# before NixOS 23.05 have only the links. Nix reads the file, because it is the only JSON parser that every node has.
read_bootspec() {
	kernel=$1/kernel initrd=$1/initrd secrets='' devicetree='' extra_initrds=''
	[ -e "$1/boot.json" ] || return 0
	# shellcheck disable=SC2016 # Nix expands these
	spec=$(nix-instantiate --eval --argstr json "$(cat "$1/boot.json")" --expr '{ json }:
		let all = builtins.fromJSON json; spec = all."org.nixos.bootspec.v1"; in
		builtins.concatStringsSep "|" (map toString [ spec.kernel (spec.initrd or "") (spec.initrdSecrets or "")
			(all."org.nixos.systemd-boot".devicetree or "") (all."org.nixos.extra-initrd.v1".paths or [ ]) ])') || return
	spec=${spec#\"}
	IFS='|' read -r kernel initrd secrets devicetree extra_initrds <<-END
		${spec%\"}
	END
}

# installed_entry prints the commands of the entry that NixOS has installed for the system $1, and fails if there is none.
installed_entry() {
	if [ "$loader" = grub ]; then
		lines='' found=''
		while read -r word rest; do
			case $word in
			menuentry) lines= ;;
			'}') [ -z "$found" ] || { printf %s "$lines" && return; } ;;
			savedefault | '') ;;
			'#') [ "$rest" != 'tf-hosts begin' ] || break ;;
			*)
				case "$word $rest " in linux*" init=$1/init "*) found=yes ;; esac
				lines="$lines$word $rest
"
				;;
			esac
		done <"$loader_file"
		return 1
	fi
	for file in "$loader_entries"/nixos-*.conf; do
		grep -qs "^options.* init=$1/init\( \|\$\)" "$file" || continue
		# shellcheck disable=SC2013 # the paths have no spaces
		for path in $(sed -En 's/^(linux|initrd|devicetree) +//p' "$file"); do
			[ -s "${files%/*}/$path" ] || continue 2
		done
		grep -E '^(linux|initrd|devicetree|options) ' "$file"
		return
	done
	return 1
}

# copy_file copies the file $2 of the system $1 next to the entries, and prints its name in an entry. The program $4 appends
# the secrets of an initrd.
copy_file() { # $3 = what it is
	name=${1#/nix/store/}
	name=${name%%-*}-$3
	if [ ! -e "$files/$name" ]; then
		(umask 077 && cat "$2" >"$files/new") && { [ -z "${4-}" ] || "$4" "$files/new" >&2; } &&
			sync "$files/new" && mv "$files/new" "$files/$name" || return
	fi
	printf '%s\n' "$prefix/$name"
}

# own_entry is like installed_entry for a system that NixOS has not installed. Like NixOS, it leaves out device trees and
# further initrds with GRUB.
own_entry() {
	read_bootspec "$1" && mkdir -p "$files" && kernel=$(copy_file "$1" "$kernel" kernel) || return
	[ ! -e "$initrd" ] && initrd= || initrd=$(copy_file "$1" "$initrd" initrd "$secrets") || return
	if [ "$loader" = grub ]; then
		printf '%s\n' "linux $kernel init=$1/init $(kernel_params "$1")" ${initrd:+"initrd $initrd"}
		return
	fi
	printf '%s\n' "linux $kernel" ${initrd:+"initrd $initrd"} "options init=$1/init $(kernel_params "$1")"
	for path in $extra_initrds; do printf 'initrd /%s\n' "$path"; done
	[ -z "$devicetree" ] || { devicetree=$(copy_file "$1" "$devicetree" devicetree) && echo "devicetree $devicetree"; }
}

kernel_params() { [ ! -e "$1/kernel-params" ] || tr '\n' ' ' <"$1/kernel-params"; }

# entry prints the commands that start the system $1 with the further kernel parameters $2.
entry() {
	commands=$(installed_entry "$1") || commands=$(own_entry "$1") || return
	printf '%s\n' "$commands" | sed "s|^$options .*|& $2|"
}

# size_of prints how many KiB own_entry would copy for the systems "$@".
size_of() {
	bytes=0
	for system; do
		installed_entry "$system" >/dev/null && continue
		for file in "$system/kernel" "$system/initrd"; do
			[ ! -e "$file" ] || bytes=$((bytes + $(wc -c <"$file") + 524288)) # with room for secrets and a device tree
		done
	done
	echo $((bytes / 1024))
}

room() { stat -f -c '%a %S' "${files%/*}" | { read -r blocks size && echo $((blocks * size / 1024)); }; }

# without_entries prints the configuration of the boot loader as NixOS has written it.
without_entries() {
	sed -e '/^# tf-hosts begin$/,/^# tf-hosts end$/d' -e '/^default tf-hosts-/d' -e 's/^#tf-hosts //' "$loader_file"
}

# installed_default prints the system that the host would boot after remove_entries. Call it in a subshell.
installed_default() {
	without_entries >"$D/loader" || return
	loader_file=$D/loader system=''
	if [ "$loader" = grub ]; then read_default; else { boot_entry preferred || boot_entry default; } && echo "$system"; fi
}

# set_default makes the entry $1 of systemd-boot the default. It may be a pattern.
set_default() {
	{ without_entries | sed -E 's/^(default|preferred)[[:space:]]/#tf-hosts &/' && printf '\ndefault %s\n' "$1"; } | grep . | replace "$loader_file"
}

# write_fallback makes the system $1 the default, with the further kernel parameters $2. For GRUB, it also removes the trial.
write_fallback() {
	commands=$(entry "$1" "$2") || return
	if [ "$loader" = grub ]; then
		{
			without_entries
			printf '%s\n' '# tf-hosts begin' "# tf-hosts default $1" 'set default=tf-hosts-fallback' \
				'menuentry "tf-hosts: fallback" --id tf-hosts-fallback --unrestricted {' "$commands" '}' '# tf-hosts end'
		} | replace "$loader_file"
	else
		printf '%s\n' 'title tf-hosts: fallback' 'sort-key tf-hosts-2' "$commands" | replace "$loader_entries/tf-hosts-fallback.conf" &&
			set_default tf-hosts-fallback.conf && rm -f "$loader_entries"/tf-hosts-trial*
	fi
}

# write_trial makes the next boot, and only that one, start the system $1 with the further kernel parameters $2.
write_trial() {
	commands=$(entry "$1" "$2") || return
	if [ "$loader" = grub ]; then
		# GRUB writes its variables in place, into a block of 1024 bytes. On some storage it silently cannot, and the trial
		# would repeat forever. So GRUB starts it only after it has read back what it has written.
		variables=$prefix/grubenv
		mkdir -p "$files" && { printf '# GRUB Environment Block\ntf_hosts_trial=due\n' && printf '%01024d' 0 | tr 0 '#'; } |
			head -c 1024 | replace "$files/grubenv" || return
		{
			cat "$loader_file"
			cat <<-END
				# tf-hosts begin
				load_env -f $variables tf_hosts_trial
				if [ "\$tf_hosts_trial" = due ]; then
				set tf_hosts_trial=begun
				save_env -f $variables tf_hosts_trial
				set tf_hosts_trial=unread
				load_env -f $variables tf_hosts_trial
				if [ "\$tf_hosts_trial" = begun ]; then set default=tf-hosts-trial; fi
				fi
				menuentry "tf-hosts: trial" --id tf-hosts-trial --unrestricted {
				$commands
				boot
				reboot
				}
				# tf-hosts end
			END
		} | replace "$loader_file"
		return
	fi
	printf '%s\n' 'title tf-hosts: trial' 'sort-key tf-hosts-1' "$commands" | replace "$loader_entries/tf-hosts-trial.conf" || return
	bootctl set-oneshot tf-hosts-trial.conf && return
	# The firmware cannot write variables. The loader then counts the one try in the name of the entry.
	mv "$loader_entries/tf-hosts-trial.conf" "$loader_entries/tf-hosts-trial+1.conf" && set_default 'tf-hosts-*'
}

# cancel_trial makes sure that the next boot does not start the trial.
cancel_trial() {
	if [ "$loader" = grub ]; then
		[ ! -e "$files/grubenv" ] || sed 's/=due$/=end/' "$files/grubenv" | replace "$files/grubenv"
	else
		rm -f "$loader_entries"/tf-hosts-trial* # systemd-boot ignores a variable that names no entry
	fi
}

# remove_entries returns to the default that NixOS has installed, and only then removes what the entries need.
remove_entries() {
	if grep -q tf-hosts "$loader_file"; then without_entries | replace "$loader_file" || return; fi
	if [ "$loader" = systemd-boot ]; then
		rm -f "$loader_entries"/tf-hosts-*
		! tr -d '\0' 2>/dev/null <"$EFIVARS/LoaderEntryOneShot-$LOADER_GUID" | grep -q tf-hosts || bootctl set-oneshot ''
	fi
	rm -rf "$files" && sync -f "${files%/*}"
}

# obstacle prints why the host cannot start the system $1 on trial and return to the system $2. It prints nothing if it can.
obstacle() {
	if systemd-detect-virt --quiet --container 2>/dev/null; then
		echo "it is a container"
	elif [ ! -e "$2/kernel" ]; then
		echo "it has not booted an installed NixOS"
	elif ! find_entries; then
		case $loader in
		systemd-boot | grub) echo "the configuration of its boot loader, $loader, was not found; is the boot partition mounted?" ;;
		*) echo "its boot loader is ${loader:-unknown}, and only systemd-boot and GRUB can start a system once" ;;
		esac
	elif [ "$(od -An -tu1 -j4 "$EFIVARS"/SecureBoot-* 2>/dev/null | tr -d ' ')" = 1 ]; then
		echo "Secure Boot is on, so the trial cannot get its deadline"
	elif [ -e "$1/xen.gz" ] || grep -qs control_d /proc/xen/capabilities; then
		echo "it boots through Xen"
	elif version=$("$1/systemd/bin/systemctl" --version 2>/dev/null | sed -En '1s/^systemd ([0-9]+).*/\1/p') && [ "${version:-0}" -lt 256 ]; then
		echo "the system has systemd ${version:-of an unknown version}, and the deadline of a trial needs 256"
	elif [ "$(readlink -f "$1/etc/systemd/system-generators/systemd-debug-generator")" = /dev/null ]; then
		echo "the system masks systemd-debug-generator, which sets the deadline of a trial"
	elif [ "$loader" = systemd-boot ] && [ -e "$EFIVARS/LoaderEntryDefault-$LOADER_GUID" ]; then
		echo "an EFI variable overrides its boot default; 'bootctl set-default \"\"' removes it"
	elif [ "$loader" = grub ] && storage=$(unwritable_for_grub) && [ -n "$storage" ]; then
		echo "${files%/*} is on $storage, where GRUB cannot record that it has started the trial"
	elif [ "$(kernel_params "$1" | wc -c)" -gt 900 ] || [ "$(kernel_params "$2" | wc -c)" -gt 900 ]; then
		echo "its kernel parameters leave no room for those of the trial" # the kernel cuts them off after 2047 bytes
	elif need=$(size_of "$1" "$2") && [ "$(room)" -le "$need" ]; then
		echo "${files%/*} is full: the trial needs $((need / 1024 + 1)) MiB there"
	fi
}

# unwritable_for_grub prints the file system or the kind of device that keeps GRUB from writing its variables.
unwritable_for_grub() {
	findmnt --noheadings --nofsroot --output FSTYPE,SOURCE --target "${files%/*}" | tail -n 1 | {
		read -r type device
		case $type in
		ext[234] | vfat | xfs) lsblk --noheadings --inverse --list --output TYPE "$device" | grep -vx -e disk -e part | head -n 1 ;;
		*) echo "${type:-an unknown file system}" ;;
		esac
	}
}
