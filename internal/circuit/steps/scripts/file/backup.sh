# Defines backup, which keeps a copy of what is at ./$base before the first change of a step. If an earlier step has
# left a copy, the copy is kept only if the file is still as that step wrote it. The state was then probably lost.

backup() {
	[ -n "$restores" ] || return 0
	if [ -n "$first" ] && [ -f "$backup.ours" ]; then
		is=none
		[ -z "$old" ] || is=$(sha256sum <"$old")
		[ "${is%% *}" = "$(cat "$backup.ours")" ] || rm -f "$backup" "$backup.link" "$backup.none"
	fi
	[ ! -e "$backup.link" ] && [ ! -e "$backup.none" ] && saves || return 0
	if [ -n "$old" ]; then
		cp -p "$old" "$backup.new" # a partial copy must not look like a complete one
		mv -f "$backup.new" "$backup"
	elif [ -L "./$base" ]; then
		(readlink "./$base" && echo x) >"$backup.new"
		mv -f "$backup.new" "$backup.link"
	else
		: >"$backup.none"
	fi
}
