# Sets the parameter $1 to $2 if $3 is set. If $4 is a file, it writes the line $5 to that file, or removes the file if
# the line is empty.

set -e
p=/proc/sys/$1
if [ -f "$p" ] && saves; then cat "$p" >"$backup"; fi
receipt
if [ -n "$3" ] && [ -f "$p" ]; then
	printf '%s\n' "$2" >"$p" || fail "the kernel refused the value"
fi
[ -n "$4" ] || exit 0
if [ -n "$5" ]; then
	put "$4" "$5" keep
	exit 0
fi
locate_or_fail "$4" || exit 0
open_old
[ -z "$old" ] || [ "$(wc -l <"$old")" -le 1 ] || fail "$4 contains more than this step wrote; remove the parameter from that file by hand"
drop "$4"
