# Runs the command line $1, which loads a file. If $2 is set, the file is secret. The output goes to a file, because a
# daemon that the command starts would keep a pipe open.

out=$(mktemp) || exit
(login_environment && exec /bin/sh -c "$1") </dev/null >"$out" 2>&1 && code=0 || code=$?
said=$(tail -n 20 "$out")
rm -f "$out"
[ -z "$2" ] || said="its output is hidden, because it could contain the secret"
[ "$code" = 0 ] || fail "reload exited with $code: ${said:-the command printed no reason}"
