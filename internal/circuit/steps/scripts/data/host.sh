# Prints one fact per line.

f=/etc/os-release
[ -e "$f" ] || f=/usr/lib/os-release
[ ! -e "$f" ] || { [ -f "$f" ] && [ -r "$f" ]; } || unreadable "$f cannot be read by this login"
arch=$(uname -m) || unreadable "uname failed"
# shellcheck disable=SC1090,SC2034 # eval reads the variables of a file on the host
os() { (ID= ID_LIKE= VERSION_ID=; . "$f" >/dev/null 2>&1; eval "printf '%s\n' \"\$$1\""); }
memory=
while read -r name kb _; do
	[ "$name" != MemTotal: ] || { memory=$((kb / 1024)); break; }
done </proc/meminfo
cpus=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN 2>/dev/null || grep -c ^processor /proc/cpuinfo)
# shellcheck disable=SC2046 # one argument for each word
set -- $(ip -4 route get 1.1.1.1 2>/dev/null) # sends nothing
while [ $# -gt 0 ] && [ "$1" != src ]; do shift; done
printf '%s\n' "$(os ID)" "$(os ID_LIKE)" "$(os VERSION_ID)" "$arch" "$cpus" "$memory" "$2"
