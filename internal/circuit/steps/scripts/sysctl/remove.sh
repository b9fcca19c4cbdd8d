# Deletes the file $1. If $2 is set, it first restores the old value of that parameter.

set -e
if [ -n "$2" ]; then
	[ -f "$backup" ] || no_copy
	cat "$backup" >"/proc/sys/$2"
	remains running "$(tr '\n' ' ' <"$backup")"
fi
remains persisted absent
drop "$1"
