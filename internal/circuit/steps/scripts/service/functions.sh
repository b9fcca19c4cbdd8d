# Defines functions for the unit $1: reread makes systemd reload unit files that changed, and up starts the unit.

set -e
unit=$1 began=$(date +%s.%6N)
ctl() { systemctl --no-ask-password --no-pager "$@"; }
property() { systemctl show -p "$1" -- "$unit" | sed "s/^$1=//"; }
disable() {
	case $(property UnitFileState) in
	enabled-runtime) ctl disable --runtime -- "$unit" ;;
	enabled) ctl disable -- "$unit" ;;
	esac
}
reread() { [ "$(property NeedDaemonReload)" != yes ] || ctl daemon-reload; }
# fail_with_log ends the script with the error $1 and what the unit has printed since. On a busy host, the output reaches the
# journal later than the failure is known.
fail_with_log() {
	printf '%s\n' "$1; its last output:" >&2
	timeout 10 journalctl --sync >/dev/null 2>&1 || :
	case $began in *.[0-9][0-9][0-9][0-9][0-9][0-9]) ;; *) began=${began%.*} ;; esac # BusyBox knows only seconds
	journalctl -u "$unit" --since="@$began" --quiet --no-pager -o cat 2>/dev/null | tail -n 20 >&2
	exit 93
}
# up starts or restarts the unit. Earlier starts do not count towards the start limit of systemd.
up() {
	ctl reset-failed -- "$unit" 2>/dev/null || :
	ctl "$1" -- "$unit" || fail_with_log "${1}ing the unit failed"
}
