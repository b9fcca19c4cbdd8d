# A killed run leaves its lock. The same user can release it.
own
node prod.app1 "$APP1_HOST" "$APP1_KEY" "$APP1_SLOW"
setup "$OWN"
"$TF_HOSTS" apply --verbose >out 2>err &
program=$!
until grep -q 'prod.app1: activate.wait' err; do
	kill -0 "$program" || fail "the apply ended early: $(cat err)"
	sleep 0.1
done
# Kill tf-hosts and OpenTofu together.
tofus=$(cat "/proc/$program/task"/*/children)
# shellcheck disable=SC2086 # process ids
kill -9 "$program" $tofus
wait "$program" 2>/dev/null || true
run 4 apply -lock-timeout=0s
says err force-unlock
TF_RECLAIM_OWN_LOCK=1 run 0 apply -lock-timeout=0s
says err 'releasing the lock'
runs "$APP1_HOST" "$APP1_SLOW" slow
run 0 plan -- -detailed-exitcode
