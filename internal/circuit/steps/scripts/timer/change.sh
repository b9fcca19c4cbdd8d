# Writes the units of the timer $1, which runs at $2: the service $3 and the timer $4.

if command -v systemd-analyze >/dev/null; then
	why=$(systemd-analyze calendar -- "$2" 2>&1) || fail "on_calendar is not valid: $(printf '%s\n' "$why" | head -n 1)"
fi
receipt
put "/etc/systemd/system/${1%.timer}.service" "$3"
# systemd runs the job at once if a time of the schedule has passed since the timer last ran or started. It forgets both
# times when the stamp is gone and the unit is unloaded. Only a persistent timer with the same schedule should catch up.
schedule() { grep -sE '^(OnCalendar|Persistent)=' "$@" || :; }
wanted=$(printf '%s\n' "$4" | schedule)
case $(schedule "/etc/systemd/system/$1"),$(property ActiveState) in
"$wanted,active" | "${wanted%true}true",*) ;;
*)
	[ "$(property LoadState)" != loaded ] || ctl --quiet disable --now -- "$unit"
	drop "/var/lib/systemd/timers/stamp-$1"
	if [ "$(property InactiveExitTimestampMonotonic)" != 0 ]; then # another unit keeps it loaded, so give it a new start time
		put "/etc/systemd/system/$1" "$(printf '%s\n' "$4" | sed 's/^OnCalendar=.*/OnCalendar=2199-01-01/')"
		ctl daemon-reload
		up restart
	fi
	;;
esac
put "/etc/systemd/system/$1" "$4"
ctl daemon-reload
ctl --quiet enable -- "$unit"
up start
