# Prints "l" and the target of the link $1, "-" if nothing is there, or else the mode in hex.

look() {
	locate_or_report "$1" || return
	if [ -L "./$base" ]; then printf 'l %s\n' "$(readlink -n "./$base" | tr '\n' '?')"
	else stat -c %f "./$base" 2>/dev/null || echo -
	fi
}
