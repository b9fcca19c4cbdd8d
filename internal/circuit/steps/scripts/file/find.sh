# Goes to the file $1 and, if $2 is f, follows a symbolic link there. It stops a removal if the file does not have the
# SHA-256 $3 of the state: after a plan without a refresh, nobody has seen what would be lost.

set -e
locate_or_fail "$1" "$2" && code=0 || code=$?
if [ "$code" = 0 ] && [ ! -L "./$base" ] && [ -e "./$base" ]; then
	[ -f "./$base" ] || fail "$at/$base is not a regular file"
	if [ -n "$3" ]; then
		open_old
		is=$(sha256sum <"$old")
		[ "${is%% *}" = "$3" ] || exit 94
	fi
fi
