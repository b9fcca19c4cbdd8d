# Prints two lines for each file with keys of the user $1: its content, and its path, behind any link that is followed.
# With $2, the step replaces all keys. The content is then "x" for a link that is not followed and for a file of more than 1 MiB.
# It prints only "-" if the user does not exist.

asked=
look() {
	local exclusive file
	if [ "$1" != "$asked" ]; then
		key_files "$1" && known=0 || known=$?
		asked=$1 reason=$why
	fi
	case $known in 1) echo -; return ;; 2) unreadable "$reason"; return ;; esac
	exclusive=$2 IFS='
'
	# shellcheck disable=SC2086 # one argument for each line, and for each match of a wildcard
	set -- $files
	unset IFS
	for file; do
		case $file in *[*?[]*) exists "$file" || continue ;; esac
		case $file in *'
'*) unreadable "the name of $file contains a line break"; return ;; esac
		[ "$file" = "$1" ] || [ -f "$file" ] || [ ! -e "$file" ] || continue # such as /dev/null, which sshd ignores
		! is_alias "$file" "$@" || continue
		! locate "$file" f || file=$at/$base
		if [ -n "$exclusive" ] && is_replaceable "$file"; then echo x; else content "$file" f 1048576; fi
		echo "$file"
	done
}
# is_alias reports whether $1 is a link to one of the other arguments.
is_alias() {
	local one
	[ -L "$1" ] || return 1
	for one; do [ -L "$one" ] || [ ! "$1" -ef "$one" ] || return 0; done
	return 1
}
is_replaceable() {
	locate "$1" || return 1
	if [ -L "./$base" ]; then [ -n "$other" ]; else [ -f "./$base" ] && [ "$(stat -c %s "./$base")" -gt 1048576 ]; fi
}
