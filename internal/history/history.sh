# These functions write and read the history of a host. See package history for its format.

# add_history appends a line to the history $1, with the time. If the line begins an entry and the file has grown to 64 KiB,
# the oldest quarter is dropped first. The line break comes first, so that a line that a full disk has cut off harms no other.
add_history() ( # $1 = file, $2 = ID, $3 = verdict, then to begin an entry: the old system, the new one, JSON
	umask 077
	[ -f "$1" ] || [ ! -e "$1" ] || exit
	[ $# -gt 3 ] || { printf '\n%s %s' "$2" "$3" >>"$1"; exit; }
	if [ -e "$1" ] && [ "$(wc -c <"$1")" -gt 65536 ]; then
		{ tail -c 49152 "$1" | sed 1d >"$1.$$" && mv -f "$1.$$" "$1"; } || rm -f "$1.$$"
	fi
	printf '\n%s %s %s %s %s %s' "$2" "${3:--}" "$(date +%s)" "${4:--}" "${5:--}" "$6" >>"$1"
)

# print_history prints the end of the history $1, with the word "history" before each line.
print_history() { [ ! -f "$1" ] || { tail -c 81920 "$1" | sed 's/^/history /' && echo; } 2>/dev/null; }
