# Prints "GROUP DIRECTORY" for the first directory on the way to the key $2 that its owner $1 cannot enter.

group=$(id -g -- "$1" 2>/dev/null) || exit 0 # the system of the next boot may create the owner
# shellcheck disable=SC2016 # for the shell of the owner
closed=$(setpriv --reuid "$1" --regid "$group" --init-groups /bin/sh -c '
	dir=$1 closed=
	while [ -n "$dir" ] && [ ! -x "$dir" ]; do closed=$dir dir=${dir%/*}; done
	printf %s "$closed"' sh "${2%/*}") || exit
[ -z "$closed" ] || stat -L -c '%G %n' "$closed"
