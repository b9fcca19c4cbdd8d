# These functions write and read the history of a host. See package history for its format.

# add_history appends a line to the history $1, with the time. If the line begins an entry and the file has grown to 64 KiB,
# the oldest third is dropped first. The line break comes first, so that a line that a full disk has cut off harms no other.
add_history() ( # $1 = file, $2 = ID, $3 = verdict, then to begin an entry: the old system, the new one, JSON
	umask 022 # a history has no secrets, and reading it must not need sudo
	[ -f "$1" ] || [ ! -e "$1" ] || exit
	[ $# -gt 3 ] || { printf '\n%s %s' "$2" "$3" >>"$1"; exit; }
	if [ -e "$1" ] && [ "$(wc -c <"$1")" -gt 65536 ]; then
		{ trim_history "$1" >"$1.$$" && mv -f "$1.$$" "$1"; } || rm -f "$1.$$"
	fi
	printf '\n%s %s %s %s %s %s' "$2" "${3:--}" "$(date +%s)" "${4:--}" "${5:--}" "$6" >>"$1"
)

# trim_history prints the last 40 KiB of the history $1. Before them, it keeps the last older lines of deploys, whose IDs have a "-", and
# those of steps. Otherwise, many runs of one kind would hide the last run of the other.
trim_history() {
	old=$(($(head -c $(($(wc -c <"$1") - 40960)) "$1" | wc -l) + 1))
	for id in '[^ ]*-[^ ]*' '[^ -]*'; do head -n "$old" "$1" | grep -a "^$id " | tail -n 6 | cut -b 1-2000; done
	tail -n "+$((old + 1))" "$1"
}

# print_history prints the end of the history $1, with the word "history" before each line.
print_history() { [ ! -f "$1" ] || { tail -c 81920 "$1" | sed 's/^/history /' && echo; } 2>/dev/null; }
