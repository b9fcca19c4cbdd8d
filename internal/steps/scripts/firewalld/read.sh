# Prints 1 if both configurations have an entry, and 0 otherwise. Each call of firewall-cmd takes up to a second.

runs=y
look() {
	[ -z "$runs" ] || firewall-cmd --quiet "$@" 2>/dev/null && has=0 || has=$?
	case $runs,$has in
	,* | *,127 | *,252) runs=; echo "r firewalld is not running; install and start it in an earlier step" ;;
	*,0) if firewall-cmd --quiet --permanent "$@" 2>/dev/null; then echo 1; else echo 0; fi ;;
	*) echo 0 ;;
	esac
}
