# renew makes the deadline of the activation $1 begin again in $2 seconds; see await_decision in activate.sh. It ends the script with 76 if
# the host no longer waits. records.sh comes before this text.
renew() {
	[ -e "$RECORDS$1/record" ] && [ ! -h "$RECORDS$1/decision" ] || exit 76
	read -r now _ </proc/uptime
	echo $((${now%.*} + $2)) >"$RECORDS$1/renewed"
}
