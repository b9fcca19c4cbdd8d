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
old=
[ -z "$hash$lock" ] || old=$(entry shadow "$name" | cut -d: -f2)
case $lock,$hash,$old in
,*,'!$'*) lock=true ;; # chpasswd would unlock the user
false,,'!' | false,,'!!') hash='*' lock= ;; # no password matches it; usermod refuses to unlock a user without a password
esac
# If the guard has saved this user, it needs the hash that this step leaves. While its file is empty, it replaces any hash.
left=
for file in "$state_dir"/guard/saved/*/"password.$name"; do [ -z "$hash$lock" ] || [ ! -e "$file" ] || left=$file; done
if [ -n "$left" ]; then
	true >"$left"
	sync "$left" 2>/dev/null || sync
fi
[ -z "$hash" ] || printf '%s:%s\n' "$name" "$hash" | chpasswd -e
case $lock in true) usermod -L -- "$name" ;; false) usermod -U -- "$name" ;; esac
[ -z "$left" ] || entry shadow "$name" | cut -d: -f2 >"$left"
