# unit_log prints the last lines in the journal since the unit $1 was started, or also before if systemd has restarted it.
# Each begins with the name of the unit, which most messages of systemd contain already.
unit_log() {
	# On a busy host, the reason of a failure reaches the journal later than the failure is known.
	timeout 10 journalctl --sync >/dev/null 2>&1 </dev/null
	# The program's own lines have no invocation ID if it ended before journald looked it up. So the time of the start counts.
	since=$(systemctl show --timestamp=us+utc --property=InactiveExitTimestamp --value "$1" 2>/dev/null </dev/null)
	# In a crash loop, the last start may not have failed yet.
	case $(systemctl show --property=NRestarts --value "$1" 2>/dev/null </dev/null):$since in [1-9]* | *:n/a) since='' ;; esac
	# With --since, old versions of systemd take the first lines instead of the last ones, except with --reverse.
	count=$(journalctl --unit="$1" --boot ${since:+"--since=$since"} --reverse --lines=10 --quiet --no-pager --output=json 2>/dev/null </dev/null |
		sed -n '$=')
	journalctl --unit="$1" --boot --lines="${count:-10}" --no-pager --output=cat 2>/dev/null </dev/null |
		while IFS= read -r line; do printf '%s: %s\n' "$1" "${line#"$1: "}"; done
}
