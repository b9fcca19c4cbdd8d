# These functions are the part of activate.sh that deals with keys. The work is done by keys.sh of package keys. They do
# nothing unless the record has "keys true".

# run_keys runs a verb of keys.sh. After a reboot, the program exists only if a key has changed.
run_keys() {
	[ "$keys" = true ] || return 0
	for program in "$D/keys/keys.sh" "$TRIALS$record/keys.sh"; do
		[ -e "$program" ] || continue
		timeout -k 5 "$limit" /bin/sh "$program" "$record" "$@" </dev/null 7>&- 9>&-
		return
	done
}

# place_keys writes the keys that are due, and sets placed to those that have changed. If it fails, key_error is the reason.
place_keys() { # $1 = before, pending or after
	placed=
	[ -d "$D/keys" ] || return 0
	placed=$(run_keys "$1" 2>"$D/keys/errors")
	set -- $?
	cat "$D/keys/errors"
	[ -z "$placed" ] || printf '%s\n' "$placed" | sed 's/^/updated the key /'
	[ "$1" = 0 ] || key_error="a key could not be written: $(tail -n 1 "$D/keys/errors")"
	return "$1"
}

# switch_with_keys runs an action of the new system between its keys, and returns the exit code of the switch. With the
# action "keys", there is no switch.
switch_with_keys() { # $1 = test, switch or boot
	clock
	began=$now switched=0
	if [ "$action" != keys ]; then
		place_keys before || return
		stc "$runs" "$1" "$limit"
		switched=$?
	fi
	! among "$switched" '0 4' || keys_after_switch || return
	return "$switched"
}

# keys_after_switch writes the remaining keys, and restarts their units.
keys_after_switch() {
	[ "$keys" = true ] || return 0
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
	if [ -n "$placed$returned" ] || [ "$action" = keys ]; then
		scan_units '*.service'
		again=
		for unit in $failed $(complaints); do
			case $unit in user@*) ;; *) among "$unit" "$failed_before $again" || again="$again $unit" ;; esac
		done
		retried=$again
	fi
	# shellcheck disable=SC2086 # one argument for each unit
	run_keys restart $retried || { key_error=$(ended "the restart of the units of the keys" "$?"); return 1; }
}

# end_keys keeps the new keys if the new system stays, and otherwise restores the old ones.
end_keys() { # $1 = the result
	case $keys:${1%% *} in
	true:deployed | true:degraded | true:reboot_pending) put phase committed ;;
	true:*) run_keys back ;;
	*) return 0 ;;
	esac
	run_keys end
	rm -rf "$D/keys"
}
