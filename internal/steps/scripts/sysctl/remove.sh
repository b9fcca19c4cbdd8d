# Deletes the file $1. If $2 is set, it first restores the old value of that parameter.

set -e
if [ -n "$2" ]; then
	[ -f "$backup" ] || leave "there is no copy of the previous version"
	cat "$backup" >"/proc/sys/$2"
fi
locate_or_fail "$1" && exists "./$base" || exit 0
[ -L "./$base" ] || [ -f "./$base" ] || fail "$at/$base is not a regular file"
drop "$1"
