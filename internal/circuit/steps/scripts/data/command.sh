# Runs the command line $1, and prints its exit code and output.

look() {
	printf '='
	(cd / && login_environment && exec /bin/sh -c "$1") >"$tmp/out" 2>"$tmp/err" </dev/null
	(captured 'head -c 65536' 'head -c 65536')
	echo
}
