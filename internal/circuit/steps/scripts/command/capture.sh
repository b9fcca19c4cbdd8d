# Defines a function that prints the exit code of the last command, the sizes of its output and error output, and both,
# as the commands $1 and $2 shorten them. The output is in files, because a daemon that the command has started may keep
# it open.

tmp=$(mktemp -d) || exit 93
trap 'rm -rf "$tmp"' EXIT
captured() {
	code=$?
	trap '' PIPE # if the connection was lost, the output is still deleted
	$1 "$tmp/out" >"$tmp/o"
	$2 "$tmp/err" >"$tmp/e"
	# shellcheck disable=SC2046 # some versions of wc print spaces before the number
	echo $code $(wc -c <"$tmp/o") $(wc -c <"$tmp/e")
	cat "$tmp/o" "$tmp/e"
}
