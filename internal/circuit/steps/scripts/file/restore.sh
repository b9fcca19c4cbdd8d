# Brings back what was at the path before the step.

[ "$code" = 0 ] || { [ -e "$backup.none" ] && exit 0; } || fail "the directory ${1%/*} does not exist any more"
[ ! -L "./$base" ] || fail "$at/$base is a symbolic link"
if [ -e "$backup" ]; then
	open_new
	cp -p "$backup" "$new"
	replace
	is=$(sha256sum <"$backup")
	remains sha256 "${is%% *}"
elif [ -e "$backup.link" ]; then
	link=$(cat "$backup.link")
	relink "${link%?x}"
	[ "$(readlink "./$base" && echo x)" != "$link" ] || verified
elif [ -e "$backup.none" ]; then
	rm -f "./$base"
else
	no_copy
fi
