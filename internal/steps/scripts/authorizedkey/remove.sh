# Removes the key with the type $2 and the data $3 from the authorized_keys of the user $1.

[ -n "$home" ] || exit 0
locate_or_fail "$home/.ssh/authorized_keys" || exit 0
open_old
[ -n "$old" ] || exit 0
open_new
inherit
awk -v kind="$2" -v data="$3" '
	!/^[ \t]*#/ { for (i = 1; i < NF; i++) if ($i == kind && $(i + 1) == data) next }
	{ print }
' "$old" >&9
chmod "$(stat -L -c %a "$old")" "$new"
replace
