# These functions store what a deployer has concluded about the units of a host. records.sh comes before this text.

# is_latest reports whether the change $1 is still the last unchecked one, and has ended. Otherwise its own deployer judges the host.
is_latest() (
	[ -e "$UNCHECKED" ] || return 0
	last=
	while read -r key value; do [ "$key" != change ] || last=$value; done <"$UNCHECKED"
	[ "$last" = "$1" ] && ! is_undecided "$1"
)

# write_broken replaces the list of broken units with $1.
write_broken() {
	if [ -z "$1" ]; then
		[ ! -e "$BROKEN" ] || rm -f "$BROKEN"
		return
	fi
	if (umask 022 && echo units "$1" >"$BROKEN.new") && { sync "$BROKEN.new" 2>/dev/null || sync; }; then
		mv -f "$BROKEN.new" "$BROKEN"
	else
		rm -f "$BROKEN.new"
		return 1
	fi
}

# mark_checked ends the mark of the change $1, which has left the broken units $2.
mark_checked() { ! is_latest "$1" || { write_broken "$2" && rm -f "$UNCHECKED"; }; }

# The next two functions also need history.sh and previous.sh. $1 is the running system.

# note_recovery adds to the history that that system works after all, for example because a certificate has arrived.
note_recovery() {
	local id
	id=$(degraded_entry "$1")
	[ -z "$id" ] || add_history "$HISTORY" "$id" recovered
}

# note_late_failure adds to the history that the last deploy has failed after all, for example because of a job that it has left running.
note_late_failure() {
	local id
	id=$(awk -v wanted="$1" '
		NF > 5 { last = ($5 == wanted && /"kind":"(deploy|reboot)"/) ? $1 : "" }
		NF > 1 { verdict[$1] = $2 }
		END { if (verdict[last] == "deployed") print last }
	' "$HISTORY" 2>/dev/null)
	[ -z "$id" ] || add_history "$HISTORY" "$id" degraded
}
