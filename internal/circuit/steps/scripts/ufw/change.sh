# Runs ufw with the other arguments, if there are any, and then turns the firewall on or off if $1 is on or off.

command -v ufw >/dev/null || fail "ufw is not installed; install it in an earlier step"
state=$1
shift
receipt
said=
add() { said=$(ufw "$@" 2>&1 </dev/null) || fail "ufw refused the rule: $(printf '%s\n' "$said" | grep -m 1 . )"; }
[ $# = 0 ] || add "$@"
case $said in *'Skipping inserting'*) # with prepend, ufw does not replace a rule for the same connections
	if [ "$1" = route ]; then shift 2; add route "$@"; else shift; add "$@"; fi
	;;
esac
case $state in
on) said=$(ufw --force enable 2>&1 </dev/null) || fail "turning the firewall on failed: $said" ;;
off) said=$(ufw disable 2>&1 </dev/null) || fail "turning the firewall off failed: $said" ;;
esac
