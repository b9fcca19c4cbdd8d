# Deletes the file of file/find.sh. If $4 is l, it also deletes a symbolic link. $5 is how many copies to keep.

[ "$code" = 0 ] || exit 0
if [ -L "./$base" ]; then
	[ -n "$4" ] || fail "$at/$base is a symbolic link"
elif [ ! -e "./$base" ]; then
	exit 0
elif [ -n "$5" ]; then
	copies=$5 mode=
	open_old
	copy
fi
receipt
rm -f "./$base" || blocked "removing the file failed"
