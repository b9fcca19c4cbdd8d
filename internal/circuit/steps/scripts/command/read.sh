# Prints 1 if all conditions are met, and otherwise 0: the path $1 exists, $2 does not, and the script $3 succeeds. Each can
# be empty.

look() {
	local is
	if [ -n "$1" ] && ! exists "$1"; then presence "$1"
	elif [ -n "$2" ] && ! missing "$2"; then
		is=$(presence "$2")
		case $is in r*) printf '%s\n' "$is" ;; *) echo 0 ;; esac
	elif [ -z "$3" ] || (eval "$3") >/dev/null 2>&1 </dev/null; then echo 1
	else echo 0
	fi
}
