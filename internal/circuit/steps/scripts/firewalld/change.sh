# Changes both configurations. firewall-cmd accepts an entry that is already there.

receipt
for where in --permanent ''; do
	said=$(firewall-cmd $where "$@" 2>&1 </dev/null) || fail "firewalld refused the rule: $said"
done
