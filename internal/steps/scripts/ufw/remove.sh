# Does not delete the last rule that allows SSH while the firewall is on.

command -v ufw >/dev/null || exit 0
case $(ufw status 2>/dev/null) in
*"Status: active"*)
	after=$(ufw --dry-run "$@" 2>/dev/null </dev/null) || after=
	[ -z "$after" ] || reachable <<E || leave "without this rule, the firewall would block port $port, which SSH uses"
$after
E
	;;
esac
receipt
said=$(ufw "$@" 2>&1 </dev/null) || fail "ufw did not delete the rule: $said"
