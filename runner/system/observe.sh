# Prints what a host runs, in lines of the form "KEY VALUE". The last line is "end yes".
# systems.sh, bootdefault.sh, failedunits.sh, records.sh and history.sh come before this text.
#
# $1 = the wanted system, or nothing
# $2 = the step: observe, verify, or status.observe, which also works without root
# $3 = how many seconds a service has to run before it counts as well
# $4 = the invocation ID of the unit that runs tf-hosts, or nothing

P=/nix/var/nix/profiles/system
# shellcheck disable=SC3013 # POSIX has -ef since 2024, dash and BusyBox long before
same() { [ "$1" -ef "$2" ]; }

# A file that cannot be read must not count as empty.
for file in "$HISTORY" "$BROKEN" "$DEPLOYED" "$ACTIVATED"; do
	[ -r "$file" ] || [ ! -e "$file" ] || { echo "cannot read $file" >&2; exit 1; }
done
# Only root can write to /run. Other users need a group such as wheel for the journal.
[ -w /run ] || [ -n "$(journalctl --boot --quiet --lines=1 _PID=1 2>/dev/null </dev/null)" ] || lacks_journal=yes

unwrap "$P" && echo profile "$base"
profile=$base
echo generation "$(readlink "$P")"
find_system /run/booted-system "$1" && echo booted "$base"
find_loader ''
default=$(read_chosen)
if [ -n "$default" ]; then
	find_system "$default" "$1"
	echo default "${base:-$default}"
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

# A host that gets another system lists its failed units when the activation begins.
if [ "$2" != observe ] || same "$1" /run/current-system || same "$1" "$running" || same "$1" "$profile"; then
	steady=$3 own_invocation=$4
	read_broken
	scan_units '*.service' || exit
	find_broken
	for unit in $failed; do echo failed "$unit"; done
	for unit in $broken; do echo broken "$unit"; done
	for unit in $unfinished; do echo unfinished "$unit"; done
	[ ! -e "$BROKEN" ] || [ -z "$unchecked_boot$(without "$broken_list" "$broken $unfinished")" ] || echo broken_outdated yes
	read_activation /run/current-system "$failed"
	! script_has_failed /run/current-system "$last_activation" || echo script_failed yes
	[ "$2" != observe ] || for unit in $(old_failures); do echo old_failure "$unit"; done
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
