# A system is booted on trial. If it has no network, the host returns to the system that booted before.
own
node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_1"
setup "$OWN"
run 0 apply
node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_AUDIT"
setup "$OWN"
if on "$APP1_HOST" 'systemd-detect-virt --quiet --container'; then
	# A container has no boot loader, so it is not rebooted.
	run 6 apply --reboot
	says err 'prod.app1: check_refused'
	runs "$APP1_HOST" "$APP1_1" 1
	exit
fi
run 0 apply --reboot-if-needed
runs "$APP1_HOST" "$APP1_AUDIT" audit
on "$APP1_HOST" 'grep -qw audit=0 /proc/cmdline' || fail "the host has not booted the new system"
node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_OFFLINE"
setup "$OWN" '"runner": {"limits": {"boot_guard": 60}}'
run 6 apply --reboot-if-needed
says err 'prod.app1: rolled_back'
runs "$APP1_HOST" "$APP1_AUDIT" audit
on "$APP1_HOST" '! find /boot | grep tf-hosts' || fail "the entries of the trial are still there"
