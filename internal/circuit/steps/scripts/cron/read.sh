# Prints the file $1, and then its mode and the ID of its owner. cron ignores a file that others can change.

look() {
	content "$1"
	[ ! -f "$1" ] || stat -c %a/%u "$1" || unreadable "stat failed for $1"
}
