# Defines how scripts look up users and groups.

# entry prints the line of $2 in passwd, group or shadow ($1). It returns 1 if there is none, and 2 if that is not known.
# Not every host has getent. For grep, a dot in a name has to be escaped.
entry() {
	getent "$1" "$2" 2>/dev/null && return
	case $? in
	2 | 127) grep "^$(printf %s "$2" | sed 's/\./\\./g'):" "/etc/$1" && return || [ $? != 1 ] || return 1 ;;
	esac
	return 2
}
# entry_or_report is for scripts that read. It sets $line, or prints "-" or why the entry cannot be read, and returns 1.
# shellcheck disable=SC2034 # not every script calls it
entry_or_report() {
	line=$(entry "$1" "$2") && return
	if [ $? = 1 ]; then echo -; else unreadable "looking up $2 failed; try getent $1 on the host"; fi
	return 1
}
