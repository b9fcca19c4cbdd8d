# Records and answers consist of lines, and some of their text comes from the users of a host: the arguments of a process, or the target
# of a link. That text must never begin a line of its own. So these functions come before every script, and replace the shell's echo.

# one_line sets $one_line to $1, with a space for each line break. It starts no process.
one_line() {
	set -- "$1" '
'
	one_line=
	while :; do
		case $1 in *"$2"*) ;; *) break ;; esac
		one_line="$one_line${1%%"$2"*} "
		set -- "${1#*"$2"}" "$2"
	done
	one_line=$one_line$1
}

# echo prints exactly one line, and has no options. The echo of dash would even turn the two characters \n into a line break.
echo() {
	local IFS=' ' one_line
	one_line "$*"
	printf '%s\n' "$one_line"
}
