# Puts the keys of an activation in place, and restores the old ones. activate.sh runs this on the host. The functions of the
# steps for files and boot units, and records.sh, come before this text.
#
# usage: keys.sh RECORD VERB [UNIT...]
#
#   before    writes the keys that arrive before the activation. If an owner does not exist yet, root takes its place.
#   pending   does the same for all keys, for a system that waits for a boot
#   after     writes all keys, and fails if an owner does not exist
#   due       prints the units of the keys that "pending" would change
#   restart   restarts the units of the changed keys, except those that have started since, and then the UNITs
#   back      restores the old keys
#   end       forgets the old keys
#   boot      ends a trial that a power cut or a reboot has interrupted
#
# A key that is already right is not touched, because units may watch the file. The first three verbs print "added PATH"
# or "updated PATH" for each key that they have changed.
#
# An old key is kept next to the new one, so a key that is only in memory never reaches a disk. The directory $T is on disk
# and contains no secret. It exists from the first change to the end of the activation, and has these files:
#
#   before.N after.N    how to undo a change of the key N: "WAS|MODE|OWNER|GROUP|PATH". WAS: none, link, file or attributes.
#   link.ENTRY          the target of a link that a key has replaced
#   units.ENTRY         the units of that key
#   stuck.ENTRY         exists if the change could not be undone
#   started.UNIT        the start of a unit that has read an earlier key
#   ran.UNIT            exists if the unit ran or had failed before the first change. If it has text, the unit must start.
set -e
name=$1 verb=$2
shift 2
load_record "$name" || :
T=$TRIALS$name word=$name.$$
# NixOS cannot write to /etc/systemd/system.
UNITS=/etc/systemd/system.control UNIT=tf-hosts-keys-$name.service

flush() { sync "$@" 2>/dev/null || sync; }

show() { systemctl show --property="$1" --value -- "$2" </dev/null; }

# look opens the file $1 as $old. It sets is to its SHA-256, and has to "MODE|OWNER|GROUP". All are empty without a file.
look() {
	entered='' old='' is='' has=''
	locate_or_fail "$1" '' || return 0
	open_old
	[ -n "$old" ] || return 0
	is=$(sha256sum <"$old")
	is=${is%% *} has=$(stat -L -c '%04a|%u|%g' "$old")
}

# number prints the ID of a user or a group, or nothing if it does not exist.
number() { # $1 = passwd or group, $2 = a name or an ID
	case $2 in
	root) echo 0 ;;
	*[!0-9]*) getent "$1" "$2" | cut -d: -f3 ;;
	*) echo "$2" ;;
	esac
}

# copy_of prints the path of the old content that belongs to $entry.
copy_of() { printf '%s\n' "${path%/*}/.tf-hosts.$name.$entry"; }

# copy writes the file that look has opened to another path. Call it in a subshell.
copy() { # $1 = the path, $2 = mode, $3 = owner, $4 = group
	path=$1 mode=$2 owner=$3 group=$4 sum=$is entered=
	exec 7<&8
	fill() { cat <&7 >&9; }
	write_file
}

# begin prepares the rollback. After a power cut, the old system boots, and may need its old keys to be reachable.
# Each switch starts sysinit.target again, and with it the unit. The directory of the record exists until the host goes down,
# so the unit runs only at a boot.
begin() {
	[ ! -e "$T/keys.sh" ] || return 0
	mkdir -p "$T"
	cp "$0" "$T/new"
	flush "$T/new"
	mv "$T/new" "$T/keys.sh"
	add_boot_unit "$UNITS" "$UNIT" 'restore the keys of an interrupted deploy' \
		"ConditionPathExists=!$D" After=local-fs.target Before=sysinit.target \
		'[Service]' Type=oneshot TimeoutStartSec=60 "ExecStart=/bin/sh $T/keys.sh $name boot" ||
		echo "warning: after a power cut, the old keys would return only with the next deploy" >&2
}

# save records how to undo the next change of $path.
save() {
	begin
	was=none
	if [ "$is" = "$sum" ]; then
		was=attributes
	elif [ -n "$old" ]; then
		was='file'
	elif locate_or_fail "$path" '' && [ -L "./$base" ]; then
		was='link'
		readlink "./$base" >"$T/link.$entry"
	fi
	printf '%s\n' "$units" >"$T/units.$entry"
	for unit in $units; do
		[ -e "$T/started.$unit" ] || case $(show ActiveState "$unit") in
		active | reloading) true >"$T/ran.$unit" ;;
		failed) echo again >"$T/ran.$unit" ;; # after a switch, it would look stopped
		esac
	done
	printf '%s\n' "$was|${has:-||}|$path" >"$T/new"
	flush "$T"/*
	mv "$T/new" "$T/$entry"
	flush "$T" "${T%/*}"
	[ "$was" != file ] || (copy "$(copy_of)" 0600 0 0)
}

# changed notes that the units of $entry run with an earlier key.
changed() {
	read -r units <"$T/units.$entry"
	for unit in $units; do show InvocationID "$unit" >"$T/started.$unit" || :; done
}

# tail complains when head has enough. write_file checks the result.
fill() { tail -c "+$((from + 1))" "$D/keys/contents" 2>/dev/null | head -c "$size" >&9; }

place() {
	for earlier in "$TRIALS"*; do # this activation holds the lock of the host, so all others have ended
		[ "$earlier" = "$T" ] || [ ! -e "$earlier/keys.sh" ] || /bin/sh "$earlier/keys.sh" "${earlier#"$TRIALS"}" end </dev/null
	done
	while IFS='|' read -r n when from size sum mode user group_name units path; do
		[ "$verb $when" != 'before after' ] || continue
		# A service may put anything in the place of a key in its directory. That must not hold back a new system.
		[ "$action" = keys ] || (look "$path") || continue
		look "$path"
		owner=$(number passwd "$user") group=$(number group "$group_name")
		if [ -z "$owner" ] || [ -z "$group" ]; then
			[ "$verb" != after ] || fail "$path: the system has no $([ -z "$owner" ] && echo "user $user" || echo "group $group_name")"
			[ "$is" != "$sum" ] || continue
			owner=${owner:-0} group=${group:-0}
		fi
		[ "$is|$has" != "$sum|$mode|$owner|$group" ] || continue
		[ "$verb" != due ] || { printf '%s ' "$units" && continue; }
		[ "$verb" = before ] && entry=before.$n || entry=after.$n
		[ -e "$T/$entry" ] || save
		[ "$is" != "$sum" ] || sum=
		write_file </dev/null
		changed
		if [ -n "$is" ]; then printf 'updated %s\n' "$path"; else printf 'added %s\n' "$path"; fi
	done <"$D/keys/list"
}

# is_later reports whether the key of $entry was written after its trial: since a reboot has ended that, or after all its time limits. An
# earlier change may be that of the system on trial. $1 is the time of the file in seconds.
is_later() {
	! in_trial "$name" && saved_at=$(stat -c %Y "$T/$entry") || return
	ended_at=$((saved_at + 5 * limit + trial + guard + checks + steady + 2 * wait))
	booted_at=$(stat -c %Y /run/booted-system 2>/dev/null) || booted_at=0
	if [ "$booted_at" -gt "$saved_at" ] && [ "$booted_at" -lt "$ended_at" ]; then ended_at=$booted_at; fi
	[ "$1" -gt "$ended_at" ] && echo "$path stays, because somebody has written it since the activation" >&2
}

# undo restores what $entry has recorded, unless the file is like that already. It ends the shell if it fails.
undo() {
	IFS='|' read -r was mode owner group path <"$T/$entry"
	look "$path"
	current=$is current_has=$has
	written_at=0
	[ -z "$old" ] || written_at=$(stat -L -c %Y "$old")
	case $was in
	none)
		[ -n "$old" ] && ! is_later "$written_at" || return 0
		drop "$path"
		flush .
		;;
	link)
		[ -n "$old" ] && ! is_later "$written_at" || return 0
		relink "$(cat "$T/link.$entry")"
		;;
	attributes)
		[ -n "$old" ] && [ "$has" != "$mode|$owner|$group" ] && ! is_later "$written_at" || return 0
		sum=
		write_file
		;;
	file)
		look "$(copy_of)"
		# There is no copy if the key was not replaced yet, or if it was in memory and the host has rebooted.
		[ -n "$old" ] && [ "$current|$current_has" != "$is|$mode|$owner|$group" ] || return 0
		! is_later "$written_at" || return 0
		(copy "$path" "$mode" "$owner" "$group")
		;;
	esac
	changed
}

# back undoes the later changes first, and goes on if one fails. The entries from before the activation stay, because the
# new system may have mounted something over their directories.
back() {
	set +e
	failed=0
	for entry in "$T"/after.* "$T"/before.*; do
		[ -e "$entry" ] || continue
		entry=${entry##*/}
		(
			set -e
			undo
			case $entry in after.*) rm -f "$T/stuck.$entry" && forget ;; esac
		)
		# shellcheck disable=SC2181 # in a condition, "set -e" would have no effect
		if [ $? = 0 ]; then rm -f "$T/stuck.$entry"; else failed=1 && true >"$T/stuck.$entry"; fi
	done
	set -e
	for unit in "$T"/ran.*; do [ ! -e "$unit" ] || echo again >"$unit"; done
}

# forget removes $entry, with its copy and the temporary files that a power cut may have left.
forget() {
	IFS='|' read -r _ _ _ _ path <"$T/$entry"
	entered=
	if [ -e "$T/stuck.$entry" ]; then
		echo "$path could not be restored; if there was an old key, it is in $(copy_of)" >&2
	elif locate "$path" ''; then
		rm -f "./.tf-hosts.$name.$entry" "./.tf-hosts.$name".[0-9]*
	fi
	rm -f "$T/$entry"
}

end() {
	remove_boot_unit "$UNITS" "$UNIT" || :
	for entry in "$T"/after.* "$T"/before.*; do
		[ ! -e "$entry" ] || { entry=${entry##*/} && forget; }
	done
	rm -rf "$T"
	flush "${T%/*}"
}

# restart leaves alone a unit that is stopped, such as the service of a timer, unless it ran with the old key.
restart() {
	for file in "$T"/started.*; do
		[ -e "$file" ] || continue
		unit=${file#"$T/started."} started=$(cat "$file")
		rm "$file"
		now=$(show InvocationID "$unit")
		[ -z "$now" ] || [ "$now" = "$started" ] || continue
		if [ "$(show LoadState "$unit")" = not-found ]; then
			echo "Failed to restart $unit: the system has no such unit" >&2
		elif [ "$(show ActiveState "$unit")" != inactive ] || [ -s "$T/ran.$unit" ]; then
			case " $* " in *" $unit "*) ;; *) set -- "$@" "$unit" ;; esac
		fi
	done
	[ $# != 0 ] || return 0
	echo "restarting the following units for their keys: $*" >&2
	systemctl reset-failed -- "$@" 2>/dev/null || : # a unit may have reached its limit of starts
	systemctl restart -- "$@" || :                  # the deployer finds out which units have failed
}

case $verb in
before | pending | after | due) place ;;
restart) restart "$@" ;;
back)
	back
	exit "$failed"
	;;
end) end ;;
boot)
	! in_trial "$name" || exit 0 # the old keys are needed until the system is confirmed
	failed=0
	# shellcheck disable=SC3013 # POSIX has -ef since 2024, dash and BusyBox long before
	if ! has_other_profile && { [ "$oldbase" = "$new" ] || [ ! "$boots" -ef /run/current-system ]; }; then
		back
		# The boot has decrypted the secrets with the new keys, or has failed to.
		if /run/current-system/activate </dev/null; then result=ok; else result=$(readlink -f /run/current-system); fi
		mark_activation "$result" || :
		# These units may be ordered after this one, so it must not wait for them.
		for unit in $(activation_units 'active activating failed'); do systemctl --no-block restart -- "$unit" || failed=1; done
	fi
	[ "$failed" = 0 ] && end
	;;
esac
