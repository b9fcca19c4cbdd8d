limit=$1
shift
output=$(umask 077 && mktemp) || exit
trap 'rm -f "$output"' EXIT
timeout -k 2 "$limit" "$@" >"$output" 2>&1 </dev/null
code=$?
tail -c 4000 "$output"
exit "$code"
