# Prints the last line of git/program.sh for the directory $1. If it does not exist, the remote is asked by the user who
# would own it.

look() (
	dest=$1 dir=$1 verb=look user=
	shift
	until enter "$dir"; do
		[ $? = 1 ] || { refused; exit; }
		dir=${dir%/*} verb=resolve
	done
	if [ "$dir" = "$dest" ]; then choose "$4" || { refused; exit; }
	elif [ -z "$public" ] && [ "$(id -u)" = 0 ]; then user=$other
	fi
	if run 120 "$verb" "$@"; then printf '=%s\n' "$(printf '%s\n' "$said" | tail -n 1)"
	else unreadable "$why"
	fi
)
