# Makes the link $1 point to $2.

set -e
locate_or_create "$1"
[ -L "./$base" ] || ! exists "./$base" || fail "$at/$base is not a symbolic link, so it was not replaced"
relink "$2"
