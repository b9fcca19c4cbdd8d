# Writes a file: it fills a new file beside the old one, checks it, and then replaces the old one. The functions for
# paths are in path.sh, and receipt, saves and keeps in receipt/functions.sh.

set -e
if [ -n "$replaced" ] && saves; then printf '%s\n' "$replaced" >"$backup"; fi
locate_or_create "$path" "$follow" "$directories"
open_old
case $other in 'other users') # as in /tmp, where anybody can make the file first
	[ -z "$old" ] || [ -n "$owner" ] || ! foreign "$(stat -L -c %U "$old")" || fail "$at/$base belongs to another user, who would own the new content; set owner, or remove the file"
	;;
esac
[ -n "$replaced" ] || backup
if [ -z "$mode" ] && [ -n "$old" ]; then
	mode=$(stat -L -c %a "$old")
	[ -z "$owner$group" ] || mode=$(printf %o $((0$mode & 01777))) # as under chown, a new owner gets no setuid program
fi
[ -n "$mode" ] || mode=$fallback
if [ -z "$sum" ]; then
	[ -n "$old" ] || fail "$at/$base was removed in the meantime"
	[ "$(stat -L -c %h "$old")" = 1 ] || fail "the file has other hard links, whose mode and owner would change too"
	receipt
	attributes "$old"
	exit 0
fi
open_new
inherit
fill
if [ -n "$was" ]; then
	is=none
	[ -z "$old" ] || is=$(sha256sum <"$old")
	[ "${is%% *}" = "$was" ] || fail "$at/$base was changed in the meantime, so it was not overwritten"
fi
got=$(sha256sum <"$new")
[ "${got%% *}" = "$sum" ] || fail "the SHA-256 of the new content is ${got%% *}, not $sum; the old file is unchanged"
attributes "$new"
relabel "$new" "$path"
if [ -n "$check" ]; then
	checked=$at/$tmp
	if [ -n "$other" ]; then # another user could replace the file of that name
		read -r self _ </proc/self/stat
		checked=/proc/$self/fd/9
	fi
	said=$(login_environment && TF_HOSTS_NEW=$checked /bin/sh -c "$check" </dev/null 2>&1) || {
		[ -z "$secret" ] || said="its output is hidden, because it could contain the secret"
		fail "validate refused the new file; the old one is unchanged: ${said:-the command printed no reason}"
	}
fi
[ -z "$copies" ] || [ -z "$old" ] || copy
if [ -n "$restores" ] && [ -z "$replaced" ] && keeps; then printf '%s\n' "$sum" >"$backup.ours"; fi
receipt
if [ "$inplace" = i ] && [ -n "$old" ]; then
	cat "$new" >"$old" || blocked "writing the file failed"
	attributes "$old"
	sync "$old" 2>/dev/null || sync
	exit 0
fi
replace
