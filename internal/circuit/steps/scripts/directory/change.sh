# Creates the directory $1, or changes it. The mode $2 has five digits, because chmod would otherwise keep the setgid
# bit of a directory. With $5, a link is followed.

set -e
locate_or_create "$1" "$5"
mode=$2 owner=$3 group=$4 made=
if ! exists "./$base"; then
	new_directory "./$base" 700 || blocked "creating the directory $1 failed"
	made=y
	[ -n "$mode" ] || mode=755
fi
[ -d "./$base" ] || fail "$at/$base is not a directory"
inside || fail "$why"
receipt
if [ -n "$made" ]; then
	handover
	relabel . "$1"
fi
attributes .
