# Prints what a host runs, in lines of the form "KEY VALUE". The last line is "end yes".
# systems.sh, bootdefault.sh, script.sh, units.sh and history.sh come before this text.
#
# $1 = the wanted system, or nothing
# $2 = the step: observe, verify, or status.observe, which also works without root
# A script that follows may use special and default_special.
# For verify, the arguments of a units.Question follow.

P=/nix/var/nix/profiles/system
# shellcheck disable=SC3013 # POSIX has -ef since 2024, dash and BusyBox long before
same() { [ "$1" -ef "$2" ]; }

# A file that cannot be read must not count as empty.
for file in "$HISTORY" "$BROKEN" "$UNCHECKED" "$DEPLOYED" "$ACTIVATED"; do
	[ -r "$file" ] || [ ! -e "$file" ] || { echo "cannot read $file" >&2; exit 1; }
done

unwrap "$P" && echo profile "$base"
profile=$base
echo generation "$(readlink "$P")"
find_system /run/booted-system "$1" && echo booted "$base"
find_loader ''
default=$(read_chosen) default_special=''
if [ -n "$default" ]; then
	find_system "$default" "$1"
	echo default "${base:-$default}"
	default_special=$special
	echo default_specialisation "$special"
	echo loader_file "$loader_file"
	[ "${loader_wanted:-$loader}" = "$loader" ] || echo earlier_loader "$loader"
	[ "${loader_file##*/}" != loader.conf ] || for name in Default Preferred OneShot; do # the last one wins
		[ ! -e "/sys/firmware/efi/efivars/LoaderEntry$name-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f" ] || echo loader_variable "$name"
	done
fi
unwrap "${1:-/nonexistent}" && echo unwrapped "$base"
find_system /run/current-system "$1" && echo running "$base"
running=$base
echo specialisation "$special"
specialise "$1"
differs_from_boot "$variant" | while read -r part; do echo pending "$part"; done
for system in $running $profile; do
	name=
	[ ! -e "$system/etc/hostname" ] || read -r name <"$system/etc/hostname"
	echo hostname "$name"
done

# needs_units reports whether the deployer has anything to judge. A host that gets another system looks at its units when the activation begins.
needs_units() {
	[ "$2" = observe ] && [ ! -e "$BROKEN" ] && [ ! -e "$UNCHECKED" ] || return 0
	same "$1" /run/current-system || same "$1" "$running" || same "$1" "$profile"
}
if needs_units "$@"; then
	facts=$(if [ "$2" = verify ]; then shift 2 && answer_question "$@"; else look_at_units '' '' ''; fi) || exit
	printf '%s\n' "units yes" "$facts"
	read_activation /run/current-system "$facts"
	! script_has_failed /run/current-system "$last_activation" || echo script_failed yes
fi

[ "$2" = verify ] || ! has_open_record || echo open_record yes

# What a copy needs to know.
if [ "$2" != verify ]; then
	{ read -r machine </proc/sys/kernel/arch; } 2>/dev/null || machine=$(uname -m) # the file is new in Linux 6.1
	echo machine "$machine"
	[ ! -r /etc/os-release ] || while read -r line; do
		case $line in VARIANT_ID=installer* | VARIANT_ID=?installer*) echo installer yes ;; esac
	done </etc/os-release
	read -r boot </proc/sys/kernel/random/boot_id && echo boot_id "$boot"
	[ -d /run/systemd/system ] || echo lacks_systemd yes
	command -v nix-store >/dev/null && echo nix yes
	for program in zstd gzip; do ! command -v "$program" >/dev/null || echo unpacker "$program"; done
	stat -f -c '%a %S %c %d' /nix/store 2>/dev/null | {
		read -r blocks size inodes left && echo free $((blocks * size)) &&
			if [ "$inodes" != 0 ]; then echo inodes "$left"; fi # a file system without a limit has 0
	}
fi

case $2 in
observe)
	[ -e "$1" ] && nix-store --check-validity "$1" 2>/dev/null && echo complete yes

	# Records of activations: NAME STATE PHASE ACTION SYSTEM, each one word. Another deploy handles a record that it reads.
	for name in "$COPIES"*; do
		name=${name#"$COPIES"} state=gone
		load_record "$name" && [ -n "$phase$verdict" ] || continue
		if [ -n "$verdict" ]; then
			has_reader && continue
			state=ended
		elif alive "$name"; then
			state=alive
		elif [ "$phase" = trial ] && in_trial "$name"; then
			state=booted
		fi
		echo activation "$name $state ${phase:-none} ${action:-none} ${new:-none}"
	done
	;;
status.observe)
	# The time of the link itself, which a switch writes.
	echo since "$(stat -c %Y /run/current-system 2>/dev/null)"
	# The start of process 1, which is right in a container, too.
	began=$(sed -n 's/^btime //p' /proc/stat 2>/dev/null)
	ticks=$(sed 's/.*) //' /proc/1/stat 2>/dev/null | cut -d ' ' -f 20)
	echo booted_at "$((${began:-0} + ${ticks:-0} / 100))"
	specialise "$profile"
	for part in $(differs_from_boot "$variant"); do echo reboot "$part"; done
	[ "$profile" = "$running" ] || echo profile_since "$(stat -c %Y "$P" 2>/dev/null)"
	read -r cmdline </proc/cmdline
	case $cmdline in *tf-hosts.trial=*)
		name=${cmdline##*tf-hosts.trial=} name=${name%% *}
		is_undecided "$name" && echo trial yes
		;;
	esac
	print_inhibitors inhibitors /run/current-system
	print_history "$HISTORY"
	;;
esac
echo end yes
