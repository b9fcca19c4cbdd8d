# A run with BOOTSTRAP=1 starts the backend and moves the state to it.
selfServed "$APP1_1"
run 5 apply
BOOTSTRAP=1 run 0 apply
for phase in '[cycle 1/2]' '[wait]' '[migrate]' '[cycle 2/2]' '[verdict]'; do
	says err "$phase"
done
says err 'prod.state: deployed'
says err 'prod.app1: deployed'
runs "$APP1_HOST" "$APP1_1" 1
# The state is on the backend. The local file is only a marker.
on "$STATE_HOST" 'ls /var/lib/private/tf-hosts-states/test/fleet/versions' | grep -q . || fail "no state on the backend"
[ "$(find work -name terraform.tfstate.migrated | wc -l)" = 1 ] || fail "no marker"
[ "$(find work -maxdepth 2 -name terraform.tfstate | wc -l)" = 0 ] || fail "a local state is left"
run 0 plan -- -detailed-exitcode
run 0 apply --verbose
silent err '[cycle 1/2]'
silent err ': connect'
