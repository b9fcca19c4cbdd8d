# These functions are the part of activate.sh that keeps the last working system from the garbage collector, for "tf-hosts rollback".

# degraded_entry prints the ID of the last deploy or reboot of the system $1, if that has left the host degraded. A rollback skips
# such a system until one that names it has succeeded. This must agree with IsBadSystem in package decide.
degraded_entry() {
	awk -v wanted="$1" '
		NF > 5 && $5 == wanted && /"kind":"(deploy|reboot|rollback)"/ { ids[++n] = $1; is_rollback[$1] = /"kind":"rollback"/ }
		NF > 1 { verdict[$1] = /"tolerated":true/ ? "deployed" : $2 }
		function proves_nothing(id) {
			if (is_rollback[id]) return verdict[id] !~ /^(deployed|reboot_pending)$/
			return verdict[id] ~ /^(rolled_back|check_refused|locked|not_started)$/
		}
		END {
			while (n && proves_nothing(ids[n])) n--
			if (n && verdict[ids[n]] == "degraded") print ids[n]
		}
	' "$HISTORY" 2>/dev/null
}

# was_only_tested reports whether the system $1 has run only with the goal test.
was_only_tested() {
	! was_installed "$1" && grep -aqs " $1 {.*\"kind\":\"test\"" "$HISTORY"
}

# keep_previous moves the root "previous" to the system that the new one has replaced, unless that was bad. It may be repeated.
keep_previous() {
	local left="$oldbase"
	! among "$action" 'test keys' || return 0
	if [ "$left" = "$new" ] || was_only_tested "$left"; then # a rollback returns to the system before the test
		[ -n "$oldgen" ] && unwrap "${P%/*}/$oldgen" && [ "$base" != "$new" ] || return 0
		left=$base
	fi
	[ -n "$left" ] && [ -z "$(degraded_entry "$left")" ] || return 0
	ln -sfn "$left" "$ROOTS/previous" || { spare && ln -sfn "$left" "$ROOTS/previous"; } || return
	unsynced="$unsynced $ROOTS"
}

# keep_undo follows keep_previous. If a release has needed several applies, the system before it can be older than the previous one. Only the
# deployer knows that, because those applies may have failed on other hosts.
# shellcheck disable=SC3013 # POSIX has -ef since 2024, dash and BusyBox long before
keep_undo() {
	[ -n "$undo" ] && [ "$undo" != "$new" ] || return 0
	if [ ! "$ROOTS/previous" -ef "$undo" ]; then
		ln -sfn "$undo" "$ROOTS/undo" && unsynced="$unsynced $ROOTS"
	elif [ -h "$ROOTS/undo" ]; then
		rm -f "$ROOTS/undo"
	fi
}
