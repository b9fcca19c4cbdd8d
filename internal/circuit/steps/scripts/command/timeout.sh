# Runs the arguments after $1 for at most $1 seconds. Then it ends the whole process group, and exits with 124. The
# timeout of BusyBox only ends the first process.

if timeout --version >/dev/null 2>&1 || ! command -v setsid >/dev/null; then exec timeout -k 5 "$@"; fi
limit=$1 ended=
shift
trap ended=1 USR1
exec 3<&0
setsid "$@" <&3 3<&- &
pid=$!
(
	sleep "$limit" &
	nap=$!
	trap 'kill $nap; exit' TERM
	wait $nap
	kill -USR1 $$
	kill -TERM -$pid
	trap - TERM
	sleep 5
	kill -KILL -$pid
) >/dev/null 2>&1 3<&- </dev/null &
watch=$!
wait $pid
code=$?
if [ -n "$ended" ]; then
	wait $pid
	code=124
fi
kill $watch 2>/dev/null
exit $code
