# Prints 1 if both configurations have an entry, and 0 otherwise. Each call of firewall-cmd takes up to a second.

runs=y
look() {
	[ -z "$runs" ] || { firewall-cmd --quiet "$@" && firewall-cmd --quiet --permanent "$@"; } 2>/dev/null && has=0 || has=$?
	case $runs,$has in
	,* | *,127 | *,252) runs=; echo "r firewalld is not running; install and start it in an earlier step" ;;
	*,0) echo 1 ;;
	*,1 | *,10[0-9] | *,1[1-4][0-9]) echo 0 ;; # from 100 on, firewalld does not know a name, such as that of the zone
	*) unreadable "firewall-cmd failed with exit code $has; it needs become = true" ;;
	esac
}
