# These functions are the part of activate.sh that restores passwords, users and groups. They are not part of a system: with
# users.mutableUsers = false, NixOS removes all that are not declared, and the old system keeps the files as it finds them.
#
# The directory $ACCOUNTS$record exists until the activation ends. Only root can read it. It has:
#
#   before/       passwd, group and shadow before the activation, and this script for the unit that runs after a power cut
#   tried/        the three files as the new system has left them
#   tried/boot    the boot in which that was; it exists once these copies are complete
#   sealed        exists if the files were read-only mounts, as with userborn and immutable users

ETC=/etc
ACCOUNTS=/nix/var/tf-hosts-accounts. RESCUED=/nix/var/tf-hosts-passwords.
ACCOUNTS_UNIT=tf-hosts-accounts.service
UNIT_DIRS="$ETC/systemd/system.control /usr/local/lib/systemd/system" # the second is for a read-only /etc

copy_accounts() { cp -pL "$ETC/passwd" "$ETC/group" "$ETC/shadow" "$@"; }

# save_accounts prepares the rollback. The next put writes the copies to the disk. After a power cut, a unit has to restore
# them, because no deployer can do so without root.
save_accounts() {
	local dir="$ACCOUNTS$record" place
	local program="$dir/before/${0##*/}"
	[ -e "$ETC/shadow" ] || return 0
	mkdir -m 700 "$dir" "$dir/before" "$dir/tried" || return
	copy_accounts "$0" "$dir/before" || return
	[ -w "$ETC/shadow" ] || true >"$dir/sealed" || return
	unsynced="$dir $dir/before $dir/before/*"
	for place in $UNIT_DIRS; do
		add_boot_unit "$place" "$ACCOUNTS_UNIT" 'restore the passwords of an interrupted deploy' \
			"ConditionPathExists=!$D" "ConditionPathExists=$program" Before=sysinit.target \
			"After=local-fs.target systemd-sysusers.service userborn.service tf-hosts-keys-$record.service" \
			'[Service]' Type=oneshot TimeoutStartSec=60 "ExecStart=/bin/sh $program accounts $record" 2>/dev/null && return
	done
	echo "no directory for units is writable, so after a power cut, removed passwords would return only with the next deploy"
}

# note_tried_accounts copies the files after the new system has written them. Later changes are those of a person.
note_tried_accounts() {
	local tried="$ACCOUNTS$record/tried"
	[ -d "$tried" ] || return 0
	[ ! -e "$tried/boot" ] || rm "$tried/boot"
	copy_accounts "$tried" && echo "$boot" >"$tried/boot"
}

# merge_accounts prints the file $1 with everything that the trial has taken from it. TestRollbackRestoresAccounts has the cases.
merge_accounts() { # $1 = passwd, group or shadow
	local dir="$ACCOUNTS$record" tried=/dev/null current=/dev/null tried_in=''
	if { read -r tried_in <"$dir/tried/boot"; } 2>/dev/null; then tried=$dir/tried/$1; fi
	[ ! -e "$ETC/$1" ] || current=$ETC/$1
	awk -F: -v file="$1" -v tried_in="$tried_in" -v boot="$boot" '
		function password(  old) {
			if ($2 ~ /^[!*]+$/) return before[$1]
			if ($1 in tried && $0 != tried[$1]) return $0
			# passwd writes the day of the change. NixOS keeps the day, or writes 1 for a new user.
			split(before[$1], old)
			return ($3 == old[3] || $3 == 1) ? before[$1] : $0
		}
		function group(  old, members, n, i) {
			split(before[$1], old)
			n = split(old[4], members, ",")
			for (i = 1; i <= n; i++)
				if (!index("," $4 ",", "," members[i] ",")) $4 = $4 ($4 == "" ? "" : ",") members[i]
			return $0
		}
		# After a reboot, the change may also be that of the system that has booted.
		function by_person(name, line) { return tried_in == boot && name in tried && line != tried[name] }

		BEGIN { OFS = ":" }
		FILENAME == ARGV[1] { before[$1] = $0; names[++count] = $1; next }
		FILENAME == ARGV[2] { tried[$1] = $0; next }
		{ present[$1] = 1 }
		file == "passwd" || !($1 in before) || by_person($1, $0) { print; next }
		file == "group" { print group() }
		file == "shadow" { print password() }
		END {
			for (i = 1; i <= count; i++)
				if (!(names[i] in present) && !by_person(names[i], "")) print before[names[i]]
		}
	' "$dir/before/$1" "$tried" "$current"
}

# restore_account_file replaces the file $2 with the result of merge_accounts $1. It gets its old owner and mode.
restore_account_file() {
	local saved="$ACCOUNTS$record/before/$1" next="$2.tf-hosts"
	! cmp -s "$saved" "$2" || return 0
	cp -p "$saved" "$next" && merge_accounts "$1" >"$next" && keep "$next" && mv "$next" "$2" && keep "${2%/*}" && return
	rm -f "$next"
	echo "$2 could not be restored"
	return 1
}

# unseal_accounts removes the read-only mounts with which userborn covers the files for immutable users, and sets unsealed to their
# paths. A file from another file system, as in some containers, is not such a mount.
unseal_accounts() {
	local name path
	unsealed=
	for name in group passwd shadow; do
		[ ! -w "$ETC/$name" ] || continue
		path=$(readlink -e "$ETC/$name") || continue
		[ "$(findmnt -nfro MAJ:MIN -d backward -T "$path")" = "$(findmnt -nfro MAJ:MIN -d backward -T "${path%/*}")" ] || continue
		while [ ! -w "$path" ] && umount -l "$path" 2>/dev/null; do among "$path" "$unsealed" || unsealed="$unsealed $path"; done
	done
}

# seal_accounts undoes unseal_accounts.
seal_accounts() {
	local path
	for path in $unsealed; do mount --bind -o ro "$path" "$path" || return; done
}

# unseal_for prepares the action $2 of the system $1. With mutable users, it would fail on the mounts. With immutable ones, userborn
# makes them again, but the switch runs it only if its unit has changed.
unseal_for() {
	local unit=etc/systemd/system/userborn.service
	unsealed=
	among "$2" 'test switch' && [ ! -w "$ETC/shadow" ] && [ "$(cur)" != "$1" ] || return 0
	cmp -s "$1/$unit" "/run/current-system/$unit" || unseal_accounts
}

# restore_accounts may be repeated.
restore_accounts() {
	local name path result=0
	[ -d "$ACCOUNTS$record" ] || return 0
	unseal_accounts
	for name in group passwd shadow; do
		path=$(readlink -f "$ETC/$name") || path=$ETC/$name
		restore_account_file "$name" "$path" || result=1
	done
	[ ! -e "$ACCOUNTS$record/sealed" ] || seal_accounts || result=1
	return "$result"
}

# restore_accounts_again follows the switch of a rollback, if the old system keeps the files in another place, or if they
# could not be written before.
restore_accounts_again() { # $1 = the shadow file that was restored, or nothing
	[ "$1" != "$(readlink -f "$ETC/shadow")" ] || return 0
	rm -f "$ACCOUNTS$record/tried/boot"
	restore_accounts
}

# forget_accounts removes the copies, also those of an activation whose record was lost.
forget_accounts() {
	local place
	[ -d "$ACCOUNTS$record" ] || return 0
	rm -rf "$ACCOUNTS"*
	for place in $UNIT_DIRS; do
		[ -e "$place/$ACCOUNTS_UNIT" ] || continue
		remove_boot_unit "$place" "$ACCOUNTS_UNIT"
		rmdir "$place/sysinit.target.wants" "$place" 2>/dev/null || : # they may have other units
	done
}

# rescue_accounts takes the place of forget_accounts after a rollback that has failed or was left out, and sets rescued to a directory with the copies. No later
# activation removes it. It fails if the host has its passwords.
rescue_accounts() {
	rescued=$ACCOUNTS$record/before
	[ -d "$rescued" ] && ! cmp -s "$rescued/shadow" "$ETC/shadow" || return
	mv "$rescued" "$RESCUED$record" || return 0
	rescued=$RESCUED$record
	forget_accounts
}

# accounts_at_boot runs early in each boot during an activation.
accounts_at_boot() {
	if in_trial "$record"; then
		[ -e "$ACCOUNTS$record/tried/boot" ] || note_tried_accounts
	elif [ -z "$phase" ] || deployed_by_reboot; then
		forget_accounts
	elif ! has_other_profile; then # otherwise the accounts are those of a later system
		restore_accounts && forget_accounts
	fi
}
