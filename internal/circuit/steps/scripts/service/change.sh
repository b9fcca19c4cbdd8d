# Changes the unit. $2 is true or false for enabled, $3 the state, and $4 true or false for masked; each can be empty.

enabled=$2 state=$3 masked=$4
# Masking an alias does not keep its unit from starting, and disabling a unit removes its aliases in /etc.
if [ -n "$masked" ] || { [ "$enabled" = false ] && [ -L "/etc/systemd/system/$unit" ]; }; then
	real=$(property Id)
	[ "$real" = "$unit" ] || fail "$unit is an alias; to disable, mask or unmask the unit, use its name $real"
fi
if saves; then printf '%s %s\n' "$(property ActiveState)" "$(property UnitFileState)" >"$backup"; fi
receipt
[ "$masked" != false ] || ctl unmask -- "$unit"
reread
case $enabled in
true) ctl enable -- "$unit" ;;
false) disable ;;
esac
case $state in
started) up start ;;
restarted) up restart ;;
stopped) ctl stop -- "$unit" || fail_with_log "stopping the unit failed" ;;
esac
[ "$masked" != true ] || ctl mask -- "$unit"
