# Removes the directory $1, if it is empty. With $2, a link is followed.

set -e
locate_or_fail "$1" "$2" && exists "./$base" || exit 0
[ ! -L "./$base" ] && [ -d "./$base" ] || fail "$at/$base is not a directory"
rmdir "./$base" 2>/dev/null || {
	[ -z "$(ls -A "./$base")" ] || fail "$at/$base is not empty, so it was not removed"
	blocked "removing the directory failed"
}
receipt
