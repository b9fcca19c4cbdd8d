# Writes files with keys of the user $1. Three arguments follow for each file: its path, the SHA-256 that it must still
# have, and its new content in base64. Without a SHA-256, the file replaces what is there.

set -e
user=$1
shift
home=$(entry passwd "$user") || fail "the user $user does not exist; create it in an earlier step"
home=$(printf '%s\n' "$home" | cut -d: -f6)
group=$(id -g "$user")
[ $# -gt 0 ] || fail "sshd reads no file with keys of $user; set AuthorizedKeysFile in an earlier step"
real_home=$home
! enter "$home" || real_home=$at
while [ $# -gt 0 ]; do
	case $1 in "$home"/* | "$real_home"/?*) own=${home#/} ;; *) own= ;; esac
	if [ -n "$own" ] && ! locate_or_fail "$1"; then
		[ -d "$home" ] || fail "the home directory $home, which the SSH keys need, does not exist"
		makedir "${1%/*}" 700
		# Another directory could be there by now. If it belongs to root and is not empty, it stays root's.
		[ ! -O . ] || [ -n "$(ls -A)" ] || chown "$user:$group" .
		entered=
	fi
	locate_or_create "$1"
	open_old
	if [ -n "$2" ]; then
		[ ! -L "./$base" ] || fail "$at/$base is a symbolic link whose target is missing or has changed; repair the link"
		is=$(head -c 1048577 "${old:-/dev/null}" | sha256sum)
		[ "${is%% *}" = "$2" ] || fail "$at/$base was changed in the meantime, so it was not overwritten"
	fi
	receipt
	open_new
	inherit
	printf %s "$3" | base64 -d >&9
	# sshd reads the file as the user, and ignores it if others can write to it.
	if [ -n "$own" ]; then chown "$user:$group" "$new"
	elif [ -n "$old" ]; then chmod "$(printf %o $((0$(stat -L -c %a "$old") & 0755)))" "$new"
	else chmod 644 "$new"
	fi
	replace
	shift 3
done
