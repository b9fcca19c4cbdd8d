# Writes stdin to the authorized_keys of the user $1, if that file has the SHA-256 $2.

[ -n "$home" ] || fail "the user $1 does not exist; create it in an earlier step"
group=$(id -g "$1")
enter "$home" && code=0 || code=$?
[ "$code" != 1 ] || fail "the home directory $home, which the SSH keys need, does not exist"
[ "$code" = 0 ] || fail "$why"
if ! exists ./.ssh; then
	makedir "$home/.ssh" 700
	# Another directory could be there by now. If it belongs to root and is not empty, it stays root's.
	[ ! -O . ] || [ -n "$(ls -A)" ] || chown "$1:$group" .
	entered=
fi
locate "$home/.ssh/authorized_keys" || fail "$why"
open_old
is=$(if [ -n "$old" ] && [ "$(stat -L -c %s "$old")" -le 1048576 ]; then cat "$old"; fi | sha256sum)
[ "${is%% *}" = "$2" ] || fail "$at/$base was changed in the meantime, so it was not overwritten"
receipt
open_new
cat >&9
chown "$1:$group" "$new"
chmod 600 "$new"
replace
