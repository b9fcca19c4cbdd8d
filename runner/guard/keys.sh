# These functions are the part of activate.sh that deals with keys. The work is done by keys.sh of package keys. No key
# changes unless the record has "keys true".

# run_keys runs a verb of keys.sh. After a reboot, the program exists only if a key has changed.
run_keys() {
	local program
	[ "$keys" = true ] || return 0
	for program in "$D/keys/keys.sh" "$TRIALS$record/keys.sh"; do
		[ -e "$program" ] || continue
		timeout -k 5 "$limit" /bin/sh "$program" "$record" "$@" </dev/null 7>&-
		return
	done
}

# place_keys writes the keys that are due, and sets placed to those that have changed. If it fails, key_error is the reason.
place_keys() { # $1 = before, pending or after
	local change
	placed=
	[ -d "$D/keys" ] || return 0
	placed=$(run_keys "$1" 2>"$D/keys/errors")
	set -- $?
	cat "$D/keys/errors"
	[ -z "$placed" ] || printf '%s\n' "$placed" | sed 's/ / the key /'
	[ -z "$placed" ] || while read -r change _; do
		case $change in added) note lacked yes ;; updated) note replaced yes ;; esac
	done <<-END
		$placed
	END
	[ "$1" = 0 ] || key_error="[key] a key could not be written: $(tail -n 1 "$D/keys/errors")"
	return "$1"
}

# switches reports whether the activation runs a switch. The action "keys" does so for the system that runs already: its
# activation script decrypts the secrets that a key unlocks, and the switch starts the units that have failed without them.
# But if another system waits for the next boot, the keys are those of that system, and may unlock nothing in this one.
switches() { [ "$action" != keys ] || [ "$(profile)" = "$new" ] || was_failing; }

# switch_with_keys runs an action of the new system between its keys, and returns the exit code of the switch.
switch_with_keys() { # $1 = test, switch or boot
	local switched=0
	if switches; then
		if [ "$action" = keys ]; then place_keys pending; else place_keys before; fi || return
		[ "$1" = boot ] || await_users
		stc "$runs" "$1" "$limit"
		switched=$?
	fi
	note_tried_accounts
	if [ "$switched" = 2 ] && rollback_is_useless; then
		save_cause
		switched=4
	fi
	! among "$switched" '0 4' || keys_after_switch || return
	return "$switched"
}

# failing prints systemd's own list of the units that have failed, or that wait for their restart.
failing() {
	local unit
	systemctl list-units --state=failed,auto-restart,auto-restart-queued --plain --no-legend --no-pager --full </dev/null |
		while read -r unit _; do printf '%s ' "$unit"; done
}

# restartable prints those of the units $1 that something wants, except $2 and the managers of users. Nothing wants a job that a person
# starts, such as a restore, and we must never repeat that.
restartable() {
	local unit skipped="$2"
	for unit in $1; do
		! among "$unit" "$skipped" || continue
		skipped="$skipped $unit"
		case $unit:$(systemctl show --property=WantedBy,RequiredBy,BoundBy,TriggeredBy -- "$unit" </dev/null) in
		user@*) ;;
		*By=[![:space:]]*) printf '%s ' "$unit" ;;
		esac
	done
}

# await_users gives a boot some time to end, now that the keys are there. A switch forgets which units have failed, and does
# not start them again while their target still waits for others. So it sets retried to those units.
await_users() {
	[ -n "$lacked" ] || [ "$phase" = booted ] || return 0
	await_boot "$units" || retried=$(restartable "$(failing)" '')
}

# rollback_is_useless reports whether the failed activation script is that of the old system, and would fail with the old
# keys, too. A rollback would then only take the new keys away.
rollback_is_useless() {
	[ "$runs" = "$old" ] && script_failed || return
	[ -z "$replaced" ] || was_failing
}

# revive_running activates the running system after the action "boot", if it has been suffering from a missing key.
revive_running() {
	[ -n "$lacked" ] || return 0
	if ! was_failing; then # its secrets are there, and must not be decrypted with the keys of another system
		[ -z "$replaced" ] && [ "$olddefault" = "$old" ] || return 0
		[ -n "$(failing)" ] || return 0
	fi
	unchecked=1
	await_boot "$units"
	stc "$old" test "$limit"
}

# keys_after_switch writes the remaining keys, and restarts their units.
keys_after_switch() {
	local spared=''
	if [ "$keys" != true ]; then
		# shellcheck disable=SC2086 # one argument for each unit of await_users; the deployer finds out which have failed
		[ -z "$retried" ] || timeout "$limit" systemctl restart -- $retried </dev/null 7>&-
		return 0
	fi
	if [ -n "$returned" ] || [ "$action $rollback" = 'keys true' ]; then # an old system may lack the owner of a new key
		place_keys pending || return
	elif [ "$(cur)" != "$runs" ]; then
		place_keys pending
		return
	elif [ "$action" = keys ] && [ "$(profile)" != "$new" ]; then # the system of the next boot may create an owner
		place_keys pending || return
	else
		place_keys after || return
	fi
	# Units may have failed only because a key was not there yet, or still belonged to root.
	if [ -n "$placed$returned" ] || ! switches; then
		[ -n "$lacked" ] || spared=$failed_before
		retried="$retried $(restartable "$(failing) $(complaints)" "$retried $spared")"
	fi
	# shellcheck disable=SC2086 # one argument for each unit
	run_keys restart $retried || { key_error=$(ended "the restart of the units of the keys" "$?"); return 1; }
}

# end_keys keeps the new keys if the new system or a later one stays, and otherwise restores the old ones.
end_keys() { # $1 = the result
	case $keys:${1%% *} in
	true:deployed | true:degraded | true:reboot_pending) put phase committed ;;
	true:superseded) ;;
	true:*) run_keys back ;;
	*) return 0 ;;
	esac
	run_keys end
	rm -rf "$D/keys"
}
