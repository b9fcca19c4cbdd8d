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
	[ -z "$placed" ] || printf '%s\n' "$placed" | sed 's/ / the key /'
	if [ -n "$placed" ] && printf '%s\n' "$placed" | grep -q '^added '; then note lacked yes; fi
	[ "$1" = 0 ] || key_error="a key could not be written: $(tail -n 1 "$D/keys/errors")"
	return "$1"
}

# switch_with_keys runs an action of the new system between its keys, and returns the exit code of the switch.
#
# The action "keys" switches to the system that runs already. Its activation script decrypts the secrets that a key unlocks,
# and the switch starts the units that have failed without them.
switch_with_keys() { # $1 = test, switch or boot
	if [ "$action" = keys ]; then place_keys pending; else place_keys before; fi || return
	# A switch forgets which units have failed, and does not start them again while their target still waits for others.
	if [ -n "$lacked" ] && [ "$1" != boot ] && ! await_boot "$units"; then
		scan_units '*.service'
		retried=$failed
	fi
	stc "$runs" "$1" "$limit"
	switched=$?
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
	if [ -n "$placed$returned" ]; then
		scan_units '*.service'
		for unit in $failed $(complaints); do
			case $unit in user@*) ;; *) among "$unit" "$retried" || retried="$retried $unit" ;; esac
		done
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
