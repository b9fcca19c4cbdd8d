# Stops and disables the unit.

case $(property LoadState) in not-found) exit 0 ;; esac
ctl stop -- "$unit"
disable
