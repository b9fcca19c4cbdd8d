# Runs the action $2. If $3 is set, it clears the failed state first.

if [ "$2" = daemon-reload ]; then
	ctl daemon-reload
	exit
fi
if [ "$2" = stop ]; then
	case $(property LoadState),$(property ActiveState) in
	not-found,inactive | not-found,failed) ;;
	*) ctl stop -- "$unit" || fail_with_log "stopping the unit failed" ;;
	esac
	exit 0
fi
case $2,$(property LoadState) in
try-*,not-found | try-*,masked) exit 0 ;;
*,not-found) fail "the unit $unit does not exist" ;;
*,masked) fail "the unit $unit is masked" ;;
esac
reread
[ -z "$3" ] || ctl reset-failed -- "$unit" 2>/dev/null || :
case $(property ActiveState) in
active | reloading | refreshing) is=up ;;
activating) is=starting ;;
*) is=down ;;
esac
case $2,$is in
try-*,down) exit 0 ;;
restart,* | try-restart,* | *reload,starting) up restart ;;
start,* | reload,down) up start ;;
*)
	if [ "$(property CanReload)" = yes ]; then
		ctl reload -- "$unit" || fail_with_log "reloading the unit failed"
	elif [ "$2" = try-reload ]; then
		up restart
	else
		fail "the unit $unit cannot reload; use the action restart"
	fi
	;;
esac
