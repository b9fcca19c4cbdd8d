# A reboot removes the identity in /run/keys. When it returns, so do the secret and the service that needs it.
own
echo one >identity
withKeys "$APP1_SECRET_1"
run 0 apply
reads one
run 0 apply --reboot --allow unguarded-reboot
says err 'rebooted'
reads one
# Somebody else reboots the host.
on "$APP1_HOST" 'systemctl --no-block reboot' || : # the connection may end first
until on "$APP1_HOST" '[ ! -e /run/keys/identity ] && systemctl is-failed --quiet reader.service'; do
	[ $((tries = ${tries:-0} + 1)) -lt 300 ] || fail "the host did not come back without its secret"
	sleep 1
done
run 2 status
run 0 apply
says err 'prod.app1: keys deployed'
reads one
run 0 status
