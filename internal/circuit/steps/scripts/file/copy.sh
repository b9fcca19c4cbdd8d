# Defines copy, which keeps the file $old beside ./$base, and of such copies the newest $copies. Programs that read all
# files of a directory, like cron, skip names that end in ~. A copy never has more permissions than $mode, the mode of
# the new file, and never setuid. The new copy stays even if the clock was set back.

copy() (
	name=$base n=0
	time=$(date -u +%Y%m%dT%H%M%SZ)
	while [ -e "./$name.conn3x-$time.$n~" ]; do n=$((n + 1)); done
	base=$name.conn3x-$time.$n~
	open_new .old
	cp -p "$old" "$new"
	chmod "$(printf %o $((0$(stat -L -c %a "$new") & 0${mode:-777} & 0777)))" "$new"
	replace
	[ "$copies" != all ] || exit 0
	set --
	for old in "./$name".conn3x-????????T??????Z.*~; do
		[ "$old" = "./$base" ] || set -- "$@" "$old"
	done
	while [ $# -ge "$copies" ]; do
		rm -f "$1"
		shift
	done
)
