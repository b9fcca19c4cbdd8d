# If the backend has lost the state, an apply is refused.
own
node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_1"
setup "$OWN"
run 0 apply
rm -r states/test/fleet
run 3 apply
says err 'has no state'
says err BOOTSTRAP_ALLOW_LOST_STATE=1
BOOTSTRAP_STATE_DIR="$WORK/fresh" run 3 apply
says err prod.app1
run 0 plan
says err 'has no state'
run 0 state-restore
run 0 apply --verbose
silent err 'prod.app1: connect'
rm -r states/test/fleet
run 3 apply
BOOTSTRAP_ALLOW_LOST_STATE=1 run 0 apply
says err 'prod.app1: unchanged'
run 0 plan -- -detailed-exitcode
