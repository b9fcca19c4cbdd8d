# Prints the file $2, the current value of the parameter $1 in /proc/sys, and its value in every other file, where it
# matches the pattern $3.

look() {
	content "$2" '' 1048576
	p=/proc/sys/$1
	if [ ! -f "$p" ]; then echo -
	elif v=$(cat "$p" 2>/dev/null); then echo "v $v" | tr '\n\t' '  '; echo
	elif [ -w "$p" ]; then echo u # some parameters can only be written
	else unreadable "$p cannot be read by this login"
	fi
	for f in /etc/sysctl.d/*.conf /run/sysctl.d/*.conf /usr/local/lib/sysctl.d/*.conf /usr/lib/sysctl.d/*.conf /etc/sysctl.conf; do
		[ "$f" != "$2" ] && [ -f "$f" ] || continue
		[ -r "$f" ] || unreadable "$f cannot be read by this login"
		sed -n "s|^[[:space:]]*-\{0,1\}$3[[:space:]]*=[[:space:]]*|o $f |p" "$f" | tail -n 1
	done
}
