# Prints "l" and the target of the link $1, "-" if nothing is there, or else the mode in hex.

look() {
	locate_or_report "$1" || return
	if [ -L "./$base" ]; then
		to=$(readlink -n "./$base" && echo x) || unreadable "readlink failed for $1"
		printf 'l %s\n' "$(printf %s "${to%x}" | tr '\n' '?')"
	elif [ -e "./$base" ]; then stat -c %f "./$base" || unreadable "stat failed for $1"
	else echo -
	fi
}
