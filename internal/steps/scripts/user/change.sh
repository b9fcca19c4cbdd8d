# Creates or updates the user $name; $do is create or update. Its arguments are for useradd or usermod. receipt and
# record_absence are in receipt/functions.sh.

set -e
receipt
case $do in
create)
	record_absence
	# useradd refuses to create a group that exists.
	if [ -z "$group" ] && entry group "$name" >/dev/null; then set -- -g "$name" "$@"; fi
	useradd -m "$@" -- "$name"
	;;
update) [ $# = 0 ] || usermod "$@" -- "$name" ;;
esac
[ -z "$hash" ] || printf '%s:%s\n' "$name" "$hash" | chpasswd -e
case $lock in true) usermod -L -- "$name" ;; false) usermod -U -- "$name" ;; esac
