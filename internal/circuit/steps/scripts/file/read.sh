# Prints a line for each file: what it is. Then follow a line of stat for each existing file, and a line of sha256sum
# for each regular one that can be read. A path with an "f" in front follows a symbolic link. The first letter of the
# line is
#
#     -    nothing is there
#     f u  a regular file, which can be read or not
#     F U  the same, if another user can change the names: stat and sha256sum of the opened file follow here
#     l    a symbolic link
#     r    refused; the reason follows
#     x    something else; its mode in hex follows

n=$# known=$sure
facts=%a/%u/%g/%s/%h/%U/%G
for f; do
	follow=${f%%/*} f=/${f#*/} sure=$known
	locate_or_report "$f" "$follow" || continue
	if [ -L "./$base" ]; then echo l
	elif [ -f "./$base" ]; then
		if [ -n "$other" ]; then
			(
				if [ ! -r "./$base" ]; then echo "U $(stat -c "$facts" "./$base")"
				elif open_file; then echo "F $(stat -L -c "$facts" /proc/self/fd/8):$(sha256sum </proc/self/fd/8)"
				else refused
				fi
			) || echo "r $f does not open"
			continue
		fi
		if [ -r "./$base" ]; then echo f; else echo u; fi
		set -- "$@" "$at/$base"
	elif [ -e "./$base" ]; then echo "x $(stat -c %f "./$base")"
	else echo -
	fi
done
shift "$n"
[ $# -gt 0 ] || exit 0
stat -c "$facts" "$@" || :
n=$#
for f; do
	[ ! -r "$f" ] || set -- "$@" "$f"
done
shift "$n"
[ $# -eq 0 ] || sha256sum "$@" | sed 's/^\\//; s/ .*//' | grep -E '^[0-9a-f]{64}$' || :
