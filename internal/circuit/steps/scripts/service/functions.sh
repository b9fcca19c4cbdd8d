# Defines functions for the unit $1: reread makes systemd reload unit files that changed, up starts the unit, and
# stays_up watches it. $2 is the argument settle in seconds, or nothing. settled.sh comes before this text.

set -e
unit=$1 settle=$2 is_new=''
ctl() { systemctl --no-ask-password --no-pager "$@"; }
property() { systemctl show -p "$1" -- "$unit" | sed "s/^$1=//"; }
disable() {
	case $(property UnitFileState) in
	enabled-runtime) ctl disable --runtime -- "$unit" ;;
	enabled) ctl disable -- "$unit" ;;
	esac
}
reread() { [ "$(property NeedDaemonReload)" != yes ] || ctl daemon-reload; }
# fail_with_log ends the script with the error $1 and the last output of the unit. On a busy host, the output reaches the
# journal later than the failure is known.
fail_with_log() {
	printf '%s\n' "$1; its last output:" >&2
	timeout 10 journalctl --sync >/dev/null 2>&1 || :
	journalctl -u "$unit" -n 20 --no-pager -o cat >&2 2>/dev/null || :
	exit 93
}
# up starts or restarts the unit. Earlier starts do not count towards the start limit of systemd.
up() {
	ctl reset-failed -- "$unit" 2>/dev/null || :
	ctl "$1" -- "$unit" || fail_with_log "${1}ing the unit failed"
	is_new=yes
}
look() { systemctl show -p ActiveState,MainPID,NRestarts,Result -- "$unit" | sed 's/=reloading$/=active/'; }
one_line() { printf %s "$1" | tr '\n' ' '; }
# rest waits for $1 seconds, and fails if the unit has changed meanwhile.
rest() {
	was=$is
	sleep "$1"
	rested=$((rested + $1))
	is=$(look)
	# With RemainAfterExit, a process can end while its unit stays active.
	case $is in *MainPID=0*) was=$(printf '%s\n' "$was" | sed 's/^MainPID=.*/MainPID=0/') ;; esac
	[ "$was" = "$is" ] || fail_with_log "the unit did not stay up for $rested s: $(one_line "$is")"
}
# hides_crashes reports whether the unit has a new process, which systemd would restart after a crash.
hides_crashes() {
	case $is_new:$is in *MainPID=0*) return 1 ;; yes:*MainPID=*) [ "$(property Restart)" != no ] ;; *) return 1 ;; esac
}
stays_up() {
	is=$(look) rested=0
	if [ -z "$settle" ] && hides_crashes; then
		until has_settled "$unit" || [ $? = 2 ] || [ "$rested" = 15 ]; do rest 1; done
	fi
	[ "$rested" -ge "${settle:-2}" ] || rest $((${settle:-2} - rested))
	case $is in *ActiveState=failed*) fail_with_log "the unit failed: $(one_line "$is")" ;; esac
	case $is in *Result=success*) ;; *Result=*) fail_with_log "the unit failed: $(one_line "$is")" ;; esac
}
