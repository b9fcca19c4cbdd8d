# Stops and disables the unit.

case $(property LoadState) in not-found) verified ;; esac
ctl stop -- "$unit"
disable
[ "$(property LoadState)" != not-found ] || verified # a transient or a linked unit is gone now
remains running false
remains is_enabled false
