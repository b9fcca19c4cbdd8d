# Prints the current value of the parameter $1 in /proc/sys, its value in the file $2, and its value in every other
# file, where it matches the pattern $3.

look() {
	p=/proc/sys/$1
	if [ -f "$p" ]; then
		if v=$(cat "$p" 2>/dev/null); then echo "v $v" | tr '\n\t' '  '; echo; else echo u; fi
	else echo -
	fi
	locate "$2" && [ -f "./$base" ] && [ ! -L "./$base" ] && open_file && sed -n 's/^[^#;=]*=[[:space:]]*/f /p' <&8 | tail -n 1
	for f in /etc/sysctl.d/*.conf /run/sysctl.d/*.conf /usr/local/lib/sysctl.d/*.conf /usr/lib/sysctl.d/*.conf /etc/sysctl.conf; do
		[ "$f" != "$2" ] && [ -f "$f" ] || continue
		sed -n "s|^[[:space:]]*-\{0,1\}$3[[:space:]]*=[[:space:]]*|o $f |p" "$f" | tail -n 1
	done
}
