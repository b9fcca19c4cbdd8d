# Removes the link $1, unless it points to something else than $2.

set -e
locate_or_fail "$1" && exists "./$base" || exit 0
[ -L "./$base" ] || fail "$at/$base is not a symbolic link, and is left as it is"
[ "$(readlink "./$base")" = "$2" ] || exit 94
rm -f "./$base" || blocked "removing the link failed"
